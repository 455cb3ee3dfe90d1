//! `why`: the daemon's explanation of an object, and what only the status knows of it.

use std::collections::BTreeSet;

use serde_json::Value;
use skein_status::{ObjectRef, Status, Trouble, Workload};
use skein_wire::ended::Which;

use super::{ended, status};
use crate::args::look::WhyFlags;
use crate::client::{Client, ClientError, encode, read};
use crate::failure::Failure;
use crate::screen::{Screen, printable};

/// The kinds that are tried for a name which the status does not have.
const UNLISTED_KINDS: [&str; 4] = ["pod", "pvc", "service", "ingress"];
/// The most workloads that one name stands for.
const MAX_EXPLAINED: usize = 32;

/// Explains an object's state, or why a pod cannot reach a destination.
///
/// # Errors
/// When the daemon is unreachable, or there is no such object.
pub(crate) async fn why(client: Client, flags: WhyFlags) -> Result<(), Failure> {
    let typed = Object { namespace: client.namespace(flags.namespace.as_deref()), name: flags.object };
    let answer = client.get(&typed.path(flags.to.as_deref())).await;
    if flags.to.is_some() {
        return Screen::stdout().print_lines(read::<Vec<String>>(answer?["lines"].take())?);
    }
    // A user who may not ask for the status learns no more than the daemon has said.
    let status = status::read(&client).await.ok();
    let meant = match (&answer, &status) {
        (Err(ClientError::Refused { code: 403 | 422, .. }), Some(status)) => {
            find(&client, status, &typed, flags.namespace.is_none()).await
        }
        _ => Vec::new(),
    };
    if meant.is_empty() {
        return Screen::stdout().print_lines(explain(&client, status.as_ref(), &typed, answer).await?);
    }
    let mut lines = Vec::new();
    for object in &meant {
        if meant.len() > 1 || (object.namespace != typed.namespace && !typed.name.contains('/')) {
            lines.extend((!lines.is_empty()).then(String::new));
            lines.push(printable(&format!("{} in {}:", object.name, object.namespace)));
        }
        lines.extend(explain(&client, status.as_ref(), object, client.get(&object.path(None)).await).await?);
    }
    Screen::stdout().print_lines(lines)
}

/// What is explained.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Object {
    namespace: String,
    /// `KIND/NAME`, or as it was typed.
    name: String,
}

impl Object {
    fn of(object: &ObjectRef) -> Self {
        Object { namespace: object.namespace.clone(), name: format!("{}/{}", object.kind.to_lowercase(), object.name) }
    }

    fn path(&self, to: Option<&str>) -> String {
        let to = to.map_or_else(String::new, |to| format!("&to={}", encode(to)));
        format!("/skein/v1/why?object={}&namespace={}{to}", encode(&self.name), encode(&self.namespace))
    }

    /// The namespace and the name, if it is as the status prints them: `NAMESPACE/NAME`, or a bare name.
    fn as_title(&self) -> (&str, &str) {
        self.name.split_once('/').unwrap_or((&self.namespace, &self.name))
    }
}

async fn explain(
    client: &Client,
    status: Option<&Status>,
    object: &Object,
    answer: Result<Value, ClientError>,
) -> Result<Vec<String>, Failure> {
    let Object { namespace, name } = object;
    if matches!(answer, Err(ClientError::Refused { code: 422, .. })) {
        let (lines, is_found) = ended::explain(client, (namespace, name), Which::Last).await;
        if is_found {
            return Ok(["It no longer exists.".to_owned()].into_iter().chain(lines).collect());
        }
        lines.iter().for_each(|line| _ = Failure::new(line).tell());
    }
    let mut lines: Vec<String> = read(answer?["lines"].take())?;
    lines.extend(ended::explain(client, (namespace, name), Which::Failed).await.0);
    let (Some(status), Some((kind, name))) = (status, name.split_once('/')) else { return Ok(lines) };
    if let Some(kind) = visited_kind(kind) {
        let troubles = status.troubles.iter().filter(|trouble| stops_visitors(trouble, kind, namespace, name));
        lines.extend(troubles.flat_map(status::paragraph).map(|line| printable(&line)));
    } else if ["node", "nodes", "no"].contains(&kind) {
        let places = status::places(status).filter(|(machine, _)| *machine == name).map(|(_, line)| line);
        let is_its_own =
            |trouble: &&Trouble| trouble.about.as_ref().is_some_and(|it| it.kind == "Node" && it.name == name);
        let of_sites = Vec::from_iter(status::about_sites(status));
        let own = status.troubles.iter().filter(is_its_own).filter(|trouble| !of_sites.contains(trouble));
        let troubles = of_sites.iter().copied().chain(own).flat_map(status::paragraph);
        lines.extend(places.chain(troubles).map(|line| printable(&line)));
    }
    Ok(lines)
}

/// What a name means that is no pod's, and has no kind in front of it. With `is_anywhere` a bare one may be in any namespace.
async fn find(client: &Client, status: &Status, typed: &Object, is_anywhere: bool) -> Vec<Object> {
    let found = called(status, typed);
    if !found.is_empty() {
        return found;
    }
    let (namespace, name) = typed.as_title();
    // The status lists none of these while they are well. It calls a claim a volume.
    let is_volume = ["volume", "volumes"].contains(&namespace.to_lowercase().as_str());
    let guesses = UNLISTED_KINDS.map(|kind| (namespace, kind)).into_iter();
    for (namespace, kind) in guesses.chain(is_volume.then_some((typed.namespace.as_str(), "pvc"))) {
        let object = Object { namespace: namespace.to_owned(), name: format!("{kind}/{name}") };
        if client.get(&object.path(None)).await.is_ok() {
            return vec![object];
        }
    }
    if is_anywhere && !typed.name.contains('/') { elsewhere(status, name) } else { Vec::new() }
}

/// What the status has under this name: workloads, machines, and whatever has a trouble.
fn called(status: &Status, typed: &Object) -> Vec<Object> {
    let (namespace, name) = typed.as_title();
    let is_bare = !typed.name.contains('/');
    let workloads = status.workloads.iter().map(|workload| &workload.about);
    let all = workloads.chain(status.troubles.iter().filter_map(|trouble| trouble.about.as_ref()));
    let named = all.filter(|it| it.name == name && (it.namespace == namespace || (is_bare && it.namespace.is_empty())));
    let mut found: BTreeSet<Object> = named.map(Object::of).collect();
    if is_bare && status.machines.iter().any(|machine| machine.name == name) {
        found.insert(Object { namespace: String::new(), name: format!("node/{name}") });
    }
    let in_place = |object: Object| {
        if object.namespace.is_empty() { Object { namespace: typed.namespace.clone(), ..object } } else { object }
    };
    found.into_iter().map(in_place).collect()
}

/// The services of a Compose project of this name, or else the workloads of that name in other namespaces.
fn elsewhere(status: &Status, name: &str) -> Vec<Object> {
    let those = |is_meant: &dyn Fn(&Workload) -> bool| {
        let meant = status.workloads.iter().filter(|workload| is_meant(workload));
        Vec::from_iter(meant.take(MAX_EXPLAINED).map(|workload| Object::of(&workload.about)))
    };
    let services = those(&|workload| workload.project.as_deref() == Some(name));
    if services.is_empty() { those(&|workload| workload.about.name == name) } else { services }
}

/// The kind, if it is one that visitors come to. What stops them is known to all machines together, and so only to the status.
fn visited_kind(typed: &str) -> Option<&'static str> {
    match typed.to_lowercase().as_str() {
        "ingress" | "ingresses" | "ing" => Some("Ingress"),
        "service" | "services" | "svc" => Some("Service"),
        _ => None,
    }
}

/// The daemon's own answer already has what is wrong with an Ingress as written.
fn stops_visitors(trouble: &Trouble, kind: &str, namespace: &str, name: &str) -> bool {
    let Some(about) = trouble.about.as_ref().filter(|about| about.namespace == namespace) else { return false };
    let is_its_own = about.kind == kind && about.name == name && !trouble.id.starts_with("ingress ");
    is_its_own || (kind == "Ingress" && trouble.ingresses.iter().any(|ingress| ingress == name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_name_may_be_as_the_status_prints_it() {
        let about = json!({"kind": "Deployment", "namespace": "shop", "name": "web", "path": ""});
        let workload =
            json!({"about": about, "ready": 0, "wanted": 0, "state": "done", "word": "", "image": "", "pods": []});
        let machine = json!({
            "name": "h1", "role": "", "reachable": true, "ready": true, "cordoned": false, "api": "", "version": "", "pods": 0,
        });
        let volume = json!({"kind": "PersistentVolumeClaim", "namespace": "wiki", "name": "photos", "path": ""});
        let trouble = json!({"id": "", "level": "error", "about": volume, "title": "", "detail": "", "advice": "", "command": ""});
        // As a daemon of an earlier release answers.
        let status = json!({
            "machine": "h1", "user": "", "level": "ok", "headline": "", "summary": "",
            "machines": [machine], "workloads": [workload], "troubles": [trouble], "merges": [],
        });
        let status: Status = serde_json::from_value(status).expect("new fields have defaults");
        let shown = |all: Vec<Object>| Vec::from_iter(all.iter().map(|it| format!("{} {}", it.namespace, it.name)));
        let called = |namespace: &str, name: &str| {
            shown(called(&status, &Object { namespace: namespace.into(), name: name.into() }))
        };
        assert_eq!([called("shop", "web"), called("shop", "h1")], [["shop deployment/web"], ["shop node/h1"]]);
        assert_eq!(called("default", "shop/web"), ["shop deployment/web"]);
        assert_eq!(called("default", "wiki/photos"), ["wiki persistentvolumeclaim/photos"]);
        assert!(called("default", "web").is_empty() && called("default", "shop/h1").is_empty());
        assert_eq!(shown(elsewhere(&status, "web")), ["shop deployment/web"]);
    }
}
