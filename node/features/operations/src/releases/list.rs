//! Lists a project's releases, for whoever may see its pods.

use std::collections::BTreeMap;

use skein_api::access::{self, visible::ListPermissions};
use skein_api::delegate::DelegatedClient;
use skein_api::state::{BufferedRequest, now_ms};
use skein_compose_executor::protocol::{ReleaseItem, ReleaseList};
use skein_compose_executor::read;
use skein_kube::query::Query;
use skein_kube::resource::PODS;
use skein_kube::status::Status;
use skein_status::operations::OperationTarget;
use skein_status::releases::{ProjectReleases, ProjectVersion, Release};
use skein_values::time::rfc3339;

use super::log::ReleaseLog;
use super::updates;
use crate::OperationService;
use crate::delegated::{DelegatedApi, status_of};
use crate::routes::namespace_of;

/// `GET` [`RELEASES_PATH`](skein_compose_executor::protocol::RELEASES_PATH). With `operation`, it lists only the release of that operation.
pub(crate) async fn list(service: &OperationService, call: &BufferedRequest) -> Result<ReleaseList, Status> {
    let (api, query) = (&service.handle.api, Query::parse(call.uri.query())?);
    let project = query.get("project").ok_or_else(|| Status::bad_request("project: its name is needed"))?;
    let namespace = namespace_of(&OperationTarget::Project(project.to_owned()))?;
    access::authorize(api, &call.caller.user, &access::on(&PODS, "list", &namespace, "", None)).await?;
    let log = ReleaseLog { service, namespace: &namespace };
    let known = log.read().await?;
    let operation = query.get("operation");
    let releases = known.releases.iter().filter(|release| operation.is_none_or(|id| release.operation == id));
    let mut list =
        ReleaseList { items: releases.map(|release| item_of(&known, release)).collect(), ..ReleaseList::default() };
    let rbac = api.rbac_cache.now(&*api.backend).await?;
    {
        // The scheduler's reasons may name the objects of other namespaces.
        let mut rights = ListPermissions::from_policy(&rbac.policy, &call.caller.user);
        for reason in list.items.iter_mut().flat_map(|item| [&mut item.reason, &mut item.rollback_error]).flatten() {
            *reason = rights.see_text(reason);
        }
    }
    if query.flag("brief")? || operation.is_some() {
        return Ok(list);
    }
    for (item, release) in list.items.iter_mut().zip(&known.releases) {
        item.is_restorable = log.has_objects(&release.operation).await?;
    }
    let api = DelegatedApi(DelegatedClient::for_request(api, call));
    let cluster = read::visible(api.unwatched(), project).await.map_err(status_of)?;
    let live = cluster.version();
    let current = known.current(&live).filter(|_| !cluster.is_empty());
    list.current = current.map(|release| release.number);
    let outdated = cluster.outdated_workloads().join(", ");
    list.summary.push(match current {
        Some(release) if !outdated.is_empty() => {
            format!("Release {} has not replaced all containers of {outdated}.", release.number)
        }
        Some(release) if release.is_rollback() => {
            format!("All services are on release {}, the {}.", release.number, release.description())
        }
        Some(release) => format!("All services are on release {}.", release.number),
        None if cluster.is_empty() => "The project has no services.".to_owned(),
        None if known.releases.is_empty() => "The next deploy makes the first release.".to_owned(),
        None => mixture(&known, &live),
    });
    if !cluster.is_empty() {
        list.summary.extend(updates::describe(&known, now_ms()));
    }
    Ok(list)
}

pub(super) fn item_of(known: &ProjectReleases, release: &Release) -> ReleaseItem {
    let failure = release.failure.as_ref();
    ReleaseItem {
        number: release.number,
        id: release.request.id.clone(),
        history_id: release.history_id.clone(),
        time: rfc3339(release.started_ms),
        time_ms: release.started_ms,
        user: release.user.clone(),
        message: release.description(),
        images: release.version.images.keys().cloned().collect(),
        changed_images: known.changed_images(release).into_iter().map(str::to_owned).collect(),
        outcome: release.outcome,
        is_final: release.outcome.is_final(),
        is_atomic: release.request.is_atomic,
        reason: failure.map(|failure| failure.reason.clone()),
        is_rollback_due: failure.is_some_and(|failure| failure.is_rollback_due) && known.latest() == Some(release),
        rollback_error: failure.and_then(|failure| failure.rollback_error.clone()),
        is_automatic_rollback: release.is_automatic_rollback(),
        is_restorable: false,
    }
}

/// Says which service is on which release.
fn mixture(known: &ProjectReleases, live: &ProjectVersion) -> String {
    let mut by_release = BTreeMap::<Option<u32>, Vec<&str>>::new();
    for workload in live.templates.keys() {
        by_release.entry(known.origin_of(workload, live).map(|release| release.number)).or_default().push(workload);
    }
    let part = |(number, workloads): (Option<u32>, Vec<&str>)| match number {
        Some(number) => format!("{} on release {number}", workloads.join(", ")),
        None => format!("{} on none", workloads.join(", ")),
    };
    format!("No release has exactly these services: {}.", Vec::from_iter(by_release.into_iter().map(part)).join("; "))
}
