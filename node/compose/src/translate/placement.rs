//! Where a pod may run.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::mounts::{add_volume, claim_volume};
use super::{Pod, Translator, at};
use crate::json::Json as _;
use crate::names::HOSTNAME;
use crate::problem::below;

const ARCHITECTURE: &str = "kubernetes.io/arch";

impl Translator<'_> {
    /// `platform` and `deploy.placement.constraints`.
    pub(super) fn constrain(&mut self, pod: &mut Pod, name: &str) {
        let service = self.service(name);
        if let Some(wanted) = service["platform"].text().split('/').nth(1) {
            require(pod, ARCHITECTURE, true, architecture(wanted));
        }
        for (index, constraint) in service["deploy"]["placement"]["constraints"].texts().enumerate() {
            let path = at(name, format!("deploy.placement.constraints.{index}"));
            let (key, value) = constraint.split_once("==").or(constraint.split_once("!=")).unwrap_or(("", ""));
            let (key, value, is_equal) = (key.trim(), value.trim(), constraint.contains("=="));
            match (key, key.strip_prefix("node.labels.")) {
                (_, Some(label)) => require(pod, label, is_equal, value),
                ("node.hostname", _) => require(pod, HOSTNAME, is_equal, value),
                ("node.platform.os", _) => require(pod, "kubernetes.io/os", is_equal, value),
                ("node.platform.arch", _) => require(pod, ARCHITECTURE, is_equal, architecture(value)),
                ("node.role", _) => self.warn(&path, "no effect: all machines are equal"),
                _ => self.refuse(&path, "it takes node.hostname, node.labels.NAME or node.platform, with == or !="),
            }
        }
    }

    /// Gives all pods that are connected by claims the same claims, and the same machine if one of them needs one.
    pub(super) fn place(&mut self, pods: &mut [Pod]) {
        let mut placed = BTreeSet::new();
        for first in 0..pods.len() {
            let (mut group, mut claims) = (Vec::from_iter(placed.insert(first).then_some(first)), BTreeSet::new());
            let mut next = 0;
            while let Some(&member) = group.get(next) {
                claims.extend(pods[member].claims.clone());
                group.extend(
                    (0..pods.len()).filter(|&other| !pods[other].claims.is_disjoint(&claims) && placed.insert(other)),
                );
                next += 1;
            }
            let tied = group.iter().map(|&member| &pods[member]).find(|pod| !pod.ties.is_empty());
            let reason = tied.map(|pod| format!("a volume that it shares with {}", pod.services[0]));
            let machine = self.machine(&Vec::from_iter(group.iter().map(|&member| &pods[member])));
            for &member in &group {
                let pod = &mut pods[member];
                claims.iter().for_each(|claim| drop(add_volume(pod, claim_volume(claim))));
                // A service for every machine means each machine's own paths.
                if self.service(&pod.services[0])["deploy"]["mode"] == "global" && claims.is_empty() {
                    pod.ties.clear();
                } else if let Some(reason) = &reason {
                    pod.ties.extend(pod.ties.is_empty().then(|| (reason.clone(), None)));
                    pod.spec["nodeSelector"] = json!({HOSTNAME: machine});
                }
            }
        }
    }

    fn machine(&mut self, group: &[&Pod]) -> Option<String> {
        let mut found: Option<String> = None;
        for pod in group {
            let path = below("services", &pod.services[0]);
            for (reason, machine) in &pod.ties {
                match (machine.as_ref().or(self.setting.record.home.as_ref()), &found) {
                    (None, _) => {
                        self.error(&path, format!("{reason} must be on one machine; say which with --home MACHINE"));
                    }
                    (Some(one), Some(other)) if one != other => {
                        self.error(&path, format!("{reason} is on {one}, but it must run on {other} too; change one"));
                    }
                    (Some(one), _) => found = Some(one.clone()),
                }
            }
        }
        found
    }
}

fn architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn require(pod: &mut Pod, key: &str, is_equal: bool, value: &str) {
    let required: &mut Value =
        &mut pod.spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    required.default_to("nodeSelectorTerms", json!([{}]));
    let operator = if is_equal { "In" } else { "NotIn" };
    required["nodeSelectorTerms"][0]["matchExpressions"]
        .push(json!({"key": key, "operator": operator, "values": [value]}));
}
