//! Names the Compose releases among the operations of a history.

use std::collections::BTreeSet;

use skein_handle::{NodeHandle, releases};
use skein_history::ObjectName;
use skein_history::report::HistoryItem;
use skein_kube::resource::PODS;
use skein_kube::status::Status;
use skein_status::releases::{ProjectReleases, Release};

use crate::history::CallerRights;

/// Otherwise a release would have the tool of its first write, which may be the push of an image.
const RELEASE_TOOL: &str = "skein-compose";

/// Gives each operation that has made a release that release as its summary, if the caller may list the project's releases.
pub(crate) async fn describe(
    handle: &NodeHandle,
    rights: &CallerRights,
    items: &mut [HistoryItem],
) -> Result<(), Status> {
    let pods = ObjectName { kind: PODS.kind(), namespace: String::new(), name: String::new() };
    let changes = items.iter().flat_map(|item| &item.changes);
    let mut namespaces = BTreeSet::from_iter(changes.map(|change| change.object_ref.namespace.clone()));
    namespaces.retain(|namespace| !namespace.is_empty() && rights.allows("list", &pods, namespace));
    let projects = handle.query(move |node, _| {
        Vec::from_iter(namespaces.iter().map(|namespace| releases::read(node.store(), namespace, usize::MAX)))
    });
    for project in projects.await? {
        for release in &project.releases {
            if let Some(item) = items.iter_mut().find(|item| release.history_id.as_ref() == Some(&item.id)) {
                (item.summary, item.tool) = (summary(&project, release, item), RELEASE_TOOL.to_owned());
            }
        }
    }
    Ok(())
}

/// Such as `shop, release 7: fix the cart; shop:1.4; failed`. A release without a message or a new image names its services instead.
fn summary(project: &ProjectReleases, release: &Release, item: &HistoryItem) -> String {
    let mut parts = vec![release.description(), project.changed_images(release).join(", ")];
    parts.retain(|part| !part.is_empty());
    if parts.is_empty() {
        parts.extend(item.project.as_ref().map(|change| change.description.clone()));
    }
    parts.push(release.outcome.word().to_owned());
    format!("{}, release {}: {}", release.project, release.number, parts.join("; "))
}
