//! `status -n`: the part of the status that concerns one namespace, so that a deploy does not fail for another's problem.

use std::collections::BTreeSet;

use skein_status::{ClusterStatus, HealthState, Issue, IssueKind, MAX_ISSUES, ObjectRef, Severity};

use crate::client::{Client, encode};
use crate::failure::CommandError;

/// Fails for a namespace that is missing or hidden from the user. Its status would be empty, and so pass for a good one.
pub(super) async fn check(client: &Client, namespace: &str) -> Result<(), CommandError> {
    if namespace.is_empty() || super::is_namespace_missing(client, namespace).await? {
        return Err(CommandError::new(format!("there is no namespace \"{namespace}\""))
            .next("to list them, run `skein get namespaces`"));
    }
    client.get(&format!("/api/v1/namespaces/{}/pods?limit=1", encode(namespace))).await?;
    Ok(())
}

/// Keeps the namespace's workloads and issues, and the issues that cause those.
pub(super) fn restrict(status: &mut ClusterStatus, namespace: &str) {
    let is_inside = |object: &ObjectRef| object.namespace == namespace;
    status.workloads.retain(|workload| is_inside(&workload.object_ref));
    status.volumes.retain(|volume| is_inside(&volume.object_ref));
    status.claims.retain(|claim| is_inside(&claim.object_ref));
    status.services.retain(|service| is_inside(&service.object_ref));
    status.ingresses.retain(|ingress| is_inside(&ingress.object_ref));
    status.merges.retain(|merge| is_inside(&merge.object_ref));
    let images = Vec::from_iter(status.workloads.iter().map(|workload| skein_compose::familiar(&workload.image)));
    // The name of a namespace's own image has a prefix.
    status.uncopied_images.retain(|name| images.iter().any(|image| name.ends_with(image)));
    status.backup.clear();
    status.guarded_ports.clear();
    (status.would_stop, status.two_nodes) = (None, None);

    let is_truncated = status.issues.len() >= MAX_ISSUES;
    let is_own = |issue: &Issue| issue.object_ref.as_ref().is_some_and(is_inside);
    let own = status.issues.iter().filter(|issue| is_own(issue));
    let causes = Vec::from_iter(own.filter_map(|issue| issue.cause.clone()));
    // A node that is no member any more knows nothing of the namespace.
    status.issues.retain(|issue| is_own(issue) || causes.contains(&issue.id) || issue.kind == IssueKind::Membership);
    for issue in &mut status.issues {
        issue.effects = causes.iter().filter(|cause| **cause == issue.id).count();
    }
    if is_truncated {
        add_unlisted_issues(status);
    }
    status.level = status.issues.iter().map(|issue| issue.level).min().unwrap_or_default();
    status.headline = match status.issues.iter().filter(|issue| issue.cause.is_none()).count() {
        0 => format!("All is well in {namespace}."),
        1 => format!("1 thing needs a look in {namespace}."),
        many => format!("{many} things need a look in {namespace}."),
    };
}

/// Other namespaces may have filled the list of issues, but the list of workloads is complete.
fn add_unlisted_issues(status: &mut ClusterStatus) {
    let listed = status.issues.iter().filter_map(|issue| Some(issue.object_ref.as_ref()?.path.clone()));
    let listed = BTreeSet::from_iter(listed);
    for workload in &status.workloads {
        let object = &workload.object_ref;
        if matches!(workload.state, HealthState::Bad | HealthState::Gone) && !listed.contains(&object.path) {
            status.issues.push(Issue {
                level: Severity::Error,
                title: format!("{}/{}: {}.", object.namespace, object.name, workload.word),
                object_ref: Some(object.clone()),
                ..Issue::new(IssueKind::Workload, &object.path)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use skein_status::{StatusInputs, WorkloadStatus};

    use super::*;

    fn object(namespace: &str) -> ObjectRef {
        ObjectRef { namespace: namespace.into(), name: "web".into(), path: namespace.into(), ..ObjectRef::default() }
    }

    fn issue(namespace: &str) -> Issue {
        Issue { object_ref: Some(object(namespace)), level: Severity::Error, ..Issue::default() }
    }

    fn restricted(issues: Vec<Issue>, state: HealthState) -> ClusterStatus {
        let mut status = ClusterStatus::from_inputs(StatusInputs::default());
        let (word, image, pods) = ("keeps crashing".to_owned(), String::new(), Vec::new());
        let object_ref = object("prod");
        status.workloads =
            vec![WorkloadStatus { object_ref, ready: 0, desired: 1, state, word, image, pods, project: None }];
        status.issues = issues;
        restrict(&mut status, "prod");
        status
    }

    #[test]
    fn only_the_issues_of_the_namespace_and_their_causes_count() {
        let node = Issue { id: "h2".into(), effects: 7, level: Severity::Error, ..Issue::default() };
        let well = restricted(vec![node.clone(), issue("staging")], HealthState::Ok);
        assert_eq!((well.level, well.headline.as_str()), (Severity::Ok, "All is well in prod."));
        let hit = restricted(vec![node, Issue { cause: Some("h2".into()), ..issue("prod") }], HealthState::Gone);
        assert_eq!((hit.level, hit.headline.as_str()), (Severity::Error, "1 thing needs a look in prod."));
        assert_eq!((hit.issues.len(), hit.issues[0].effects), (2, 1));
    }

    #[test]
    fn a_full_list_of_issues_hides_no_failing_workload() {
        let status = restricted(vec![issue("staging"); MAX_ISSUES], HealthState::Bad);
        assert_eq!((status.level, status.issues[0].title.as_str()), (Severity::Error, "prod/web: keeps crashing."));
    }
}
