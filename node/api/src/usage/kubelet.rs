//! The kubelet's metrics of processor time and memory, at the paths of a node's proxy where Prometheus' charts scrape them.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use axum::http::StatusCode;
use serde_json::Value;
use skein_kube::authorize::Action;
use skein_kube::resource::{NODES, PODS};
use skein_kube::status::Status;
use skein_values::json::elements;

use super::peers;
use crate::access;
use crate::answer::{Answer, bytes_answer};
use crate::backend::{ApiRef, NodeUsage, Used};
use crate::logs::id_of_node;
use crate::shell::{Call, Shell};

/// A page of metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Page {
    /// `metrics/resource`: the node, its pods and their containers.
    Resource,
    /// `metrics/cadvisor`: the containers, with the machine as the container `/`.
    Cadvisor,
}

/// Labels and usage, by the first word of their metrics' names.
type Series = BTreeMap<&'static str, Vec<(String, Used)>>;

/// The node and the page that a path names, if any.
pub(crate) fn route(path: &str) -> Option<(&str, Page)> {
    match path.strip_prefix("/api/v1/nodes/")?.split_once('/')? {
        (node, "proxy/metrics/resource") => Some((node, Page::Resource)),
        (node, "proxy/metrics/cadvisor") => Some((node, Page::Cadvisor)),
        _ => None,
    }
}

/// # Errors
/// 403 without the right to get `nodes/proxy`, 404 for an unknown node, 503 if it does not answer.
pub(crate) async fn serve(shell: &Shell, call: &Call, name: &str, page: Page) -> Result<Answer, Status> {
    let action =
        Action::Resource { verb: "get", group: "", resource: "nodes", subresource: "proxy", namespace: "", name };
    access::permit(shell, &call.caller.user, &action).await?;
    let node = shell.backend.get(ApiRef { kind: NODES.kind(), namespace: "".into(), name: name.into() }).await?;
    let id = node.and_then(|node| id_of_node(&node.value)).ok_or_else(|| Status::not_found(&NODES, name))?;
    let silent = || Status::unavailable(format!("node {name} does not answer; see skein peers"), 5);
    let usage = peers::ask(&*shell.backend, [id].into()).await.remove(&id).ok_or_else(silent)?;
    let pods = shell.backend.list(PODS.kind(), None).await?;
    let pods = pods.iter().map(|pod| &*pod.value).filter(|pod| pod["spec"]["nodeName"] == name);
    Ok(bytes_answer(StatusCode::OK, "text/plain; version=0.0.4", text(&series(page, &usage, pods))))
}

fn series<'a>(page: Page, usage: &NodeUsage, pods: impl Iterator<Item = &'a Value>) -> Series {
    let mut series = Series::new();
    let (whole, labels) = if page == Page::Resource { ("node", "") } else { ("container", r#"id="/""#) };
    series.entry(whole).or_default().extend(usage.machine.map(|used| (labels.to_owned(), used)));
    for pod in pods {
        let metadata = &pod["metadata"];
        let mut own: Vec<_> = usage.containers.iter().filter(|one| metadata["uid"] == one.uid).collect();
        // Of two starts of one container the later one counts.
        own.sort_by_key(|one| one.attempt);
        let own: BTreeMap<&str, Used> = own.into_iter().map(|one| (one.container.as_str(), one.used)).collect();
        let of_pod =
            format!("namespace={},pod={}", quoted(metadata["namespace"].as_str()), quoted(metadata["name"].as_str()));
        for (name, used) in &own {
            let mut labels = format!("container={},{of_pod}", quoted(Some(*name)));
            if page == Page::Cadvisor {
                let lists = ["containers", "initContainers", "ephemeralContainers"];
                let spec =
                    lists.into_iter().flat_map(|list| elements(&pod["spec"][list])).find(|one| one["name"] == *name);
                labels = format!("{labels},image={}", quoted(spec.and_then(|spec| spec["image"].as_str())));
            }
            series.entry("container").or_default().push((labels, *used));
        }
        if let Some(total) = own.into_values().reduce(sum).filter(|_| page == Page::Resource) {
            series.entry("pod").or_default().push((of_pod, total));
        }
    }
    series
}

fn sum(a: Used, b: Used) -> Used {
    Used {
        cpu_nanocores: a.cpu_nanocores.saturating_add(b.cpu_nanocores),
        memory_bytes: a.memory_bytes.saturating_add(b.memory_bytes),
        cpu_total_ns: a.cpu_total_ns.zip(b.cpu_total_ns).map(|(a, b)| a.saturating_add(b)),
    }
}

/// The value of a label. Prometheus knows fewer escapes than JSON.
fn quoted(text: Option<&str>) -> String {
    format!("\"{}\"", text.unwrap_or("").replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

fn text(series: &Series) -> String {
    let mut text = String::new();
    // Writing into memory does not fail.
    for (prefix, rows) in series {
        let _ = writeln!(text, "# TYPE {prefix}_cpu_usage_seconds_total counter");
        for (labels, ns) in rows.iter().filter_map(|(labels, used)| Some((labels, used.cpu_total_ns?))) {
            let (seconds, nanos) = (ns / 1_000_000_000, ns % 1_000_000_000);
            let _ = writeln!(text, "{prefix}_cpu_usage_seconds_total{{{labels}}} {seconds}.{nanos:09}");
        }
        let _ = writeln!(text, "# TYPE {prefix}_memory_working_set_bytes gauge");
        for (labels, used) in rows {
            let _ = writeln!(text, "{prefix}_memory_working_set_bytes{{{labels}}} {}", used.memory_bytes);
        }
    }
    text
}
