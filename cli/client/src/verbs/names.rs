//! Finds the workload that a bare name stands for, so that `web` does wherever `deployment/web` does.

use std::collections::BTreeSet;

use skein_history::report::{List, ObjectRef, Trashed};
use skein_status::Status;

use super::{history, status};
use crate::client::{Client, encode};
use crate::failure::Failure;

/// The workloads of this name, as `KIND/NAME`.
pub(super) fn workloads(status: &Status, namespace: &str, name: &str) -> Vec<String> {
    let all = status.workloads.iter().map(|workload| &workload.about);
    let named = all.filter(|about| about.namespace == namespace && about.name == name);
    named.map(|about| format!("{}/{name}", about.kind.to_lowercase())).collect()
}

/// The one thing that is called `name`, if there is any.
///
/// # Errors
/// When there are several.
pub(super) fn only(mut found: Vec<String>, name: &str) -> Result<Option<String>, Failure> {
    if found.len() > 1 {
        let failure = Failure::usage(format!("several things are called {name}"));
        return Err(failure.next(format!("name one: {}", found.join(", "))));
    }
    Ok(found.pop())
}

/// `KIND/NAME` for what the user typed. A workload that was deleted counts if none of the name exists.
///
/// # Errors
/// When no workload has the name, or several have it.
pub(super) async fn object(client: &Client, namespace: &str, typed: &str) -> Result<String, Failure> {
    if typed.contains('/') {
        return Ok(typed.to_owned());
    }
    let status = status::read(client).await?;
    let mut found = workloads(&status, namespace, typed);
    if found.is_empty() {
        let trash = client.get(&format!("/skein/v1/trash?namespace={}", encode(namespace))).await;
        let trash: List<Trashed> = history::read(trash.map_err(history::failure)?)?;
        found = deleted(trash.items.into_iter().map(|item| item.about), typed);
    }
    only(found, typed)?.ok_or_else(|| {
        let next = match status.workloads.iter().find(|workload| workload.about.name == typed) {
            Some(other) => format!("there is one in another: add -n {}", other.about.namespace),
            None => format!("skein ps lists them; name any other object with its kind, such as configmap/{typed}"),
        };
        Failure::new(format!("there is no workload {typed} in namespace {namespace}")).next(next)
    })
}

fn deleted(trash: impl IntoIterator<Item = ObjectRef>, name: &str) -> Vec<String> {
    let named = trash.into_iter().filter(|about| about.name == name && skein_status::is_workload(&about.kind));
    // The trash may have several incarnations of one name.
    let found: BTreeSet<String> = named.map(|about| format!("{}/{name}", about.kind.to_lowercase())).collect();
    found.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_workload_is_found_beside_its_service_and_never_guessed() {
        let item = |kind: &str| ObjectRef { kind: kind.into(), namespace: "shop".into(), name: "web".into() };
        let found = deleted(["Service", "Deployment", "Deployment"].map(item), "web");
        assert_eq!(only(found, "web"), Ok(Some("deployment/web".to_owned())));
        let several = Failure::usage("several things are called web").next("name one: deployment/web, job/web");
        assert_eq!(only(deleted(["Job", "Deployment"].map(item), "web"), "web"), Err(several));
    }
}
