//! Computes the project's [`ProjectRecord`] as an `up` leaves it.
//!
//! Docker Compose names a project after its directory, which is unique on one computer but not in a cluster. So the record lists the
//! *places*, each a computer and a directory, from which `up` has run. An `up` from another place needs `--adopt`, so that it cannot
//! replace an unrelated project of the same name by accident.
//!
//! That cannot happen if an explicit name or the credential identifies the project. Then any other place deploys as a *checkout*, as a CI
//! runner does. The record keeps only the latest checkout, and no checkout takes host paths with data away from the project's directory.

use std::path::Path;

use super::UpRequest;
use crate::address::AddressChoice;
use crate::cluster::{ClusterState, ProjectRecord, name_of};
use crate::files::ProjectFiles;
use crate::json::JsonExt as _;
use crate::legacy;
use crate::plan::reach;
use crate::problem::Problem;
use crate::project::Project;
use crate::source::ProjectSource;

/// The most places that a record lists. Beyond that the oldest goes, and needs `--adopt` again. The home's always stays.
const MAX_PLACES: usize = 32;

/// The record as this `up` leaves it.
///
/// # Errors
/// When the project is somebody else's, a checkout would move its data, or `--home` names no node.
pub fn record(
    project: &Project,
    files: &dyn ProjectFiles,
    cluster: &ClusterState,
    request: &UpRequest,
) -> Result<ProjectRecord, Problem> {
    let place = ProjectRecord::place(request.node.as_ref().unwrap_or(&request.hostname), &project.dir);
    let mut record = stored_or_new(project, files, cluster, request, &place)?;
    check_home_exists(cluster, request)?;
    let is_checkout = is_checkout(&record, request, &place);
    let guarded = (is_checkout && !has_moved(&record, files, request)).then(|| record.clone());
    update_home(&mut record, project, files, request, &place);
    if let Some(old) = guarded {
        check_data_stays(&old, &record, cluster)?;
    }
    if !request.is_from_stored_source {
        note_place(&mut record, place, is_checkout);
    }
    record.source = request.source.clone().or(record.source).filter(ProjectSource::is_storable);
    if !request.is_for_run {
        record.update = project.typed_model.extension.update();
    }
    record.replicated |= request.replicated;
    record.address = request.address.map_or(record.address, AddressChoice::address);
    record.ignore.extend(request.ignore.iter().cloned());
    record.images.extend(request.images.clone());
    record.declared.extend(request.declared.clone());
    record.shared.extend(request.shared.iter().map(|path| crate::files::join(&project.dir, path)));
    record.note_pulls(&request.pulled);
    note_networks(&mut record, request);
    record.restrictions.note(&request.home_networks);
    record.bridge_address = request.home_networks.bridge_address().or(record.bridge_address);
    note_docker_proxy(&mut record, cluster, request);
    for (name, content_id) in &request.programs {
        record.note_content_id(name, content_id.as_ref());
    }
    forget_unused_images(&mut record, project, cluster);
    record.release(&request.renewed_images);
    record.review_holds(project, cluster, &project.select(&request.services, !request.no_deps));
    legacy::keep_hostnames(&mut record, cluster);
    note_recreated(&mut record, project, cluster, request);
    Ok(record)
}

/// How many images a record may name before it forgets those that nothing uses. A CI job adds one with each commit.
const MAX_NOTED_IMAGES: usize = 128;

fn forget_unused_images(record: &mut ProjectRecord, project: &Project, cluster: &ClusterState) {
    if record.programs.len().max(record.images.len()) <= MAX_NOTED_IMAGES {
        return;
    }
    let named = project.services().into_iter().map(|service| crate::familiar(&project.image(&service)));
    let used = Vec::from_iter(named.chain(cluster.version().images.into_keys()));
    record.images.retain(|name, _| used.contains(name));
    record.programs.retain(|name, _| used.contains(name));
    record.pulled.retain(|name, _| used.contains(name));
}

fn stored_or_new(
    project: &Project,
    files: &dyn ProjectFiles,
    cluster: &ClusterState,
    request: &UpRequest,
    place: &String,
) -> Result<ProjectRecord, Problem> {
    if let Some(record) = cluster.record(&project.name)? {
        if record.places.contains(place)
            || request.adopt
            || request.is_identified
            || request.is_from_stored_source
            || has_moved(&record, files, request)
        {
            return Ok(record);
        }
        // A record without objects is all that remains of a deleted project, and does not reserve the name.
        if cluster.own_objects().next().is_some() {
            return Err(name_conflict(&record, cluster));
        }
    }
    Ok(ProjectRecord {
        project: project.name.clone(),
        dir: project.dir.clone(),
        owner: request.user.clone(),
        since_s: request.now_s,
        salt: request.random.clone(),
        is_exclusive: !request.is_migrating,
        ..ProjectRecord::default()
    })
}

fn is_checkout(record: &ProjectRecord, request: &UpRequest, place: &String) -> bool {
    let is_foreign = !record.places.is_empty() && !record.places.contains(place);
    let is_admitted_by_name = (request.is_identified && is_foreign) || record.checkout.as_ref() == Some(place);
    is_admitted_by_name && !request.adopt && !request.is_from_stored_source
}

/// Fails if the project's directory has changed although its services write there.
fn check_data_stays(old: &ProjectRecord, new: &ProjectRecord, cluster: &ClusterState) -> Result<(), Problem> {
    let (Some(from), Some(to)) = (old.home_place(), new.home_place()) else { return Ok(()) };
    // The record has no paths of inactive profiles, and none if an earlier release has written it.
    let of_workloads = cluster.workloads().flat_map(|workload| old.data_paths_of(workload.template()));
    match old.data_paths.iter().cloned().chain(of_workloads).next() {
        Some(path) if from != to => Err(Problem::plain(format!(
            "the project {} writes to {}, and this would move its folder from {from} to {to}; if its data is there now, add --adopt",
            old.project,
            path.display()
        ))),
        _ => Ok(()),
    }
}

fn note_place(record: &mut ProjectRecord, place: String, is_checkout: bool) {
    let home = record.home_place();
    let former = record.checkout.take_if(|former| is_checkout || *former == place);
    record.places.retain(|other| *other == place || Some(other) != former.as_ref() || Some(other) == home.as_ref());
    if is_checkout && home.as_ref() != Some(&place) {
        record.checkout = Some(place.clone());
    }
    if !record.places.contains(&place) {
        record.places.push(place);
    }
    let surplus = record.places.len().saturating_sub(MAX_PLACES);
    let dropped = Vec::from_iter(record.places.iter().filter(|old| Some(*old) != home.as_ref()).take(surplus).cloned());
    record.places.retain(|old| !dropped.contains(old));
}

fn name_conflict(record: &ProjectRecord, cluster: &ClusterState) -> Problem {
    let ProjectRecord { project, owner, .. } = record;
    let places = record.main_places().join(" and ");
    Problem::plain(match cluster.user() {
        None => format!(
            "the project {project} is {owner}'s, from {places}; choose another name with -p, or if it is the same, add --adopt"
        ),
        Some(_) => format!(
            "a namespace holds one project, and {project} has the one from {places}; if it is the same, add --adopt; \
                     to delete it with its volumes: skein compose -p {project} down -v"
        ),
    })
}

/// Whether the user's own project was only ever in directories of this computer that no longer exist.
fn has_moved(record: &ProjectRecord, files: &dyn ProjectFiles, request: &UpRequest) -> bool {
    let here = ProjectRecord::place(request.node.as_ref().unwrap_or(&request.hostname), Path::new(""));
    let is_gone = |place: &String| place.strip_prefix(&here).is_some_and(|item| files.entry(Path::new(item)).is_none());
    record.owner == request.user && !record.places.is_empty() && record.places.iter().all(is_gone)
}

fn check_home_exists(cluster: &ClusterState, request: &UpRequest) -> Result<(), Problem> {
    let Some(home) = &request.home else { return Ok(()) };
    let all = Vec::from_iter(cluster.all("Node").map(name_of)).join(", ");
    // A user who may not list the nodes sees none.
    if all.is_empty() || cluster.find("Node", home).is_some() {
        return Ok(());
    }
    Err(Problem::plain(format!("--home: there is no machine {home}; the cluster has: {all}")))
}

/// The home is the node of `--home`, or else the first node on which `up` ran.
fn update_home(
    record: &mut ProjectRecord,
    project: &Project,
    files: &dyn ProjectFiles,
    request: &UpRequest,
    place: &str,
) {
    let old_home = record.home.clone();
    record.home = request.home.clone().or(old_home.clone()).or(request.node.clone());
    let Some(node) = &request.node else { return };
    if record.home != request.node {
        return;
    }
    if old_home != record.home || request.adopt || files.entry(&record.dir).is_none() {
        // A later `up` in the directory that the project has left must not lead back to stale data.
        let left = ProjectRecord::place(node, &record.dir);
        record.places.retain(|existing| existing == place || *existing != left);
        record.dir.clone_from(&project.dir);
    }
}

/// A new value for a service changes its pod template, which replaces its pods.
fn note_recreated(record: &mut ProjectRecord, project: &Project, cluster: &ClusterState, request: &UpRequest) {
    let named = project.select(&request.services, false);
    let selected = Vec::from_iter(project.select(&request.services, !request.no_deps));
    let home = request.node_to_return_to(record);
    let returning = home.map(|home| reach::homeward_without_claims(cluster, &selected, home)).unwrap_or_default();
    for service in selected {
        let is_recreated = if named.contains(&service) {
            request.force_recreate || request.renew_unnamed
        } else {
            request.recreate_deps
        };
        if is_recreated || returning.contains(&service) {
            record.recreated.insert(service, crate::names::hash(&request.random));
        }
    }
}

/// Notes what the Docker of the project's home says of its external networks. The note outlasts Docker's network, and serves an `up`
/// that is typed elsewhere.
fn note_networks(record: &mut ProjectRecord, request: &UpRequest) {
    if let Some((_, networks)) = request.docker_at_home(record) {
        record.networks.retain(|name, _| !networks.contains_key(name));
        let on_lan = networks.iter().filter(|(_, network)| network.has_lan_driver());
        record.networks.extend(on_lan.map(|(name, network)| (name.clone(), network.clone())));
    }
}

/// Rule 4 of [`crate::proxy`]. An Ingress that already serves the project stays.
fn note_docker_proxy(record: &mut ProjectRecord, cluster: &ClusterState, request: &UpRequest) {
    if let Some((containers, _)) = request.docker_at_home(record) {
        let mut others = containers.iter().filter(|container| container.project.as_ref() != Some(&record.project));
        record.is_behind_docker = others.any(|container| container.is_running && container.is_proxy())
            && cluster.own_objects().all(|item| item["kind"] != "Ingress");
    }
}
