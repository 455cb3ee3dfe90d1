//! Resolves a conflict of a Helm release, so that Helm lists one deployed revision, whose manifest is what runs.
//!
//! 1. One side's last revision is chosen. Its manifest is applied where the other sides' manifests differ, and what only those have is
//!    deleted. Claims stay, and so does what Helm itself would keep.
//! 2. A field that the sides have set concurrently keeps that side's value, and one that was set without Helm stays. The password of
//!    the data may be newer than the manifest.
//! 3. The chosen release becomes a new revision, and all others are superseded.
//! 4. If one side has uninstalled the release and the deletion is accepted, the remaining records are deleted with their objects.
//! 5. `helm uninstall --keep-history` only marks the last revision as uninstalled. If that revision is chosen, the other sides' objects
//!    are deleted, and the new revision is uninstalled too.
//!
//! `skein conflicts keep` chooses the side with the data, or else the side that is in force.

mod manifest;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde_json::{Value, json};
use skein_crdt_state::{LeafPath, ObjectKey, Scalar};
use skein_history::conflicts::{DesiredValues, HelmRevision};
use skein_history::helm::{RECORD, RECORD_PREFIX, STATUS_LABEL, pack};
use skein_history::undo::TargetState;
use skein_history::{FieldValues, History, ObjectName};
use skein_kube::apply::owners::MERGE_MANAGER;
use skein_kube::resource::SECRETS;
use skein_kube::time::rfc3339;
use skein_model::conflicts::elements_of;
use skein_model::session::id_of;

use self::manifest::{ReleaseManifest, ReleaseOwner, flatten};

/// The annotation of the record that a resolution has made, with the fingerprints of the revisions that it has chosen among. By it an
/// interrupted resolution makes no second record, unless another side has added a revision.
const RESOLVED: &str = "skein.dev/resolves-conflict";
const HELM_MANAGER: &str = "helm";
/// The field managers that are skein's or the Helm command's, in lower case. A program that embeds Helm has its own.
const KNOWN_MANAGERS: [&str; 3] = [HELM_MANAGER, MERGE_MANAGER, "skein"];
/// The labels by which Helm notes when it wrote a record.
const TIME_LABELS: [&str; 2] = ["metadata.labels.createdAt", "metadata.labels.modifiedAt"];
const RELEASE_ANNOTATION: &str = "metadata.annotations[\"meta.helm.sh/release-name\"]";
const KEEP_ANNOTATION: &str = "metadata.annotations[\"helm.sh/resource-policy\"]";

/// One revision as one or more sides had it.
struct ReleaseRevision<'a> {
    source: &'a HelmRevision,
    release: &'a Value,
    number: u64,
}

impl ReleaseRevision<'_> {
    fn status(&self) -> &str {
        self.release["info"]["status"].as_str().unwrap_or("")
    }

    fn is_uninstalled(&self) -> bool {
        matches!(self.status(), "uninstalled" | "uninstalling")
    }

    /// Whether it says what its side has, unless a later one does. Helm applies a revision while that is pending.
    fn is_current(&self) -> bool {
        self.status() == "deployed" || self.status().starts_with("pending") || self.is_uninstalled()
    }

    fn rank(&self) -> impl Ord + use<> {
        (self.is_current(), self.number, self.source.is_in_force)
    }

    /// The field manager of the program that has written it, if that embeds Helm.
    fn embedding_manager(&self) -> Option<&str> {
        let manager = self.source.manager.as_str();
        (!manager.is_empty() && !KNOWN_MANAGERS.contains(&manager.to_lowercase().as_str())).then_some(manager)
    }

    /// Identifies its number, manifest and values. Superseding it changes none of them.
    fn fingerprint(&self) -> String {
        id_of(json!([self.number, self.release["manifest"], self.release["config"]]).to_string().as_bytes())
    }

    /// Whether another side has given its number other contents.
    fn is_contested(&self, revisions: &[ReleaseRevision<'_>]) -> bool {
        let differs = |other: &ReleaseRevision<'_>| {
            ["manifest", "config"].iter().any(|item| self.release[item] != other.release[item])
        };
        revisions.iter().any(|other| other.number == self.number && differs(other))
    }
}

/// The revisions that a resolution has to choose among.
fn unresolved<'r, 'a>(revisions: &'r [ReleaseRevision<'a>]) -> impl Iterator<Item = &'r ReleaseRevision<'a>> {
    revisions.iter().filter(|revision| revision.status() == "deployed" || revision.is_contested(revisions))
}

/// Whether `last`, with this value of [`RESOLVED`], was chosen among all the other revisions.
fn is_resolved_by(revisions: &[ReleaseRevision<'_>], last: &ReleaseRevision<'_>, annotation: &str) -> bool {
    let is_known =
        |revision: &ReleaseRevision<'_>| annotation.split(',').any(|fingerprint| fingerprint == revision.fingerprint());
    (last.status() == "deployed" || last.is_uninstalled())
        && unresolved(revisions).all(|revision| std::ptr::eq(revision, last) || is_known(revision))
}

/// The records of one release.
pub(super) struct HelmRelease<'a> {
    history: &'a History,
    revisions: Vec<ReleaseRevision<'a>>,
}

impl<'a> HelmRelease<'a> {
    /// Fails with the sentence about a record that cannot be read.
    pub(super) fn from_history(history: &'a History, revisions: &'a [HelmRevision]) -> Result<Self, String> {
        let read = |source: &'a HelmRevision| {
            let revision = source.release.as_ref().and_then(|release| Some((release, release["version"].as_u64()?)));
            let unreadable =
                || format!("{} has not arrived yet, or is no record of Helm's", ObjectName::from_key(&source.record));
            revision.map(|(release, number)| ReleaseRevision { source, release, number }).ok_or_else(unreadable)
        };
        Ok(HelmRelease { history, revisions: revisions.iter().map(read).collect::<Result<_, _>>()? })
    }

    /// Whether its records disagree with each other, or with the objects that a side gets back.
    pub(super) fn needs_resolution(&self, desired: &DesiredValues) -> bool {
        let deployed = self.revisions.iter().filter(|release_revision| release_revision.status() == "deployed").count();
        let is_overruled = |revision: &ReleaseRevision<'_>| self.is_concurrent(revision) && revision.is_uninstalled();
        let restores = desired.targets.keys().any(|name| self.history.current(name).is_none());
        self.first_contested().is_some()
            || deployed > 1
            || self.revisions.iter().any(is_overruled)
            // Helm goes by the last revision, and would not list the deployed one.
            || ((restores || deployed > 0) && self.last().is_some_and(ReleaseRevision::is_uninstalled))
    }

    /// Whether another side has written or deleted its record meanwhile.
    fn is_concurrent(&self, revision: &ReleaseRevision<'_>) -> bool {
        revision.source.was_deleted || self.revisions.iter().filter(|other| other.number == revision.number).count() > 1
    }

    fn last(&self) -> Option<&ReleaseRevision<'a>> {
        self.revisions.iter().max_by_key(|revision| (revision.number, revision.source.is_in_force))
    }

    fn last_of(&self, side: usize) -> Option<&ReleaseRevision<'a>> {
        self.revisions
            .iter()
            .filter(|revision| revision.source.sides.contains(&side))
            .max_by_key(|revision| revision.rank())
    }

    /// The revision that a side has marked as uninstalled, if the side has ended with that. A rollback leaves such a mark in the
    /// history, where no other side touches it.
    fn uninstalled_by(&self, side: usize) -> Option<&ReleaseRevision<'a>> {
        let is_last = |revision: &ReleaseRevision<'_>| self.last().is_some_and(|last| last.number == revision.number);
        self.last_of(side).filter(|release_revision| {
            release_revision.is_uninstalled() && (self.is_concurrent(release_revision) || is_last(release_revision))
        })
    }

    fn manifest(&self, revision: &ReleaseRevision<'_>) -> ReleaseManifest {
        // A record that skein has written says nothing about the program.
        let is_by_skein = revision.source.manager == MERGE_MANAGER;
        let of_any = || self.revisions.iter().filter(|_| is_by_skein).find_map(ReleaseRevision::embedding_manager);
        let manager = revision.embedding_manager().or_else(of_any).unwrap_or(HELM_MANAGER);
        let namespace = revision.source.record.namespace().unwrap_or("");
        ReleaseManifest::from_owner(&ReleaseOwner { release: revision.release, namespace, manager })
    }

    /// Whether a field manager is neither Helm, nor a program that has written a record, nor skein with its repairs.
    fn is_persons_tool(&self, manager: &str) -> bool {
        !KNOWN_MANAGERS.contains(&manager) && self.revisions.iter().all(|revision| revision.source.manager != manager)
    }

    /// Whether the objects of an uninstalled revision are gone. Those of another side's installation outlive the uninstallation.
    fn is_gone(&self, revision: &ReleaseRevision<'_>) -> bool {
        let is_left = |name: &ObjectName| {
            self.history.current(name).is_some_and(|object| !is_never_deleted(name, &object.fields))
        };
        !self.manifest(revision).objects.keys().any(is_left)
    }

    /// The sides of all revisions, if the release's objects are gone and no record says so. Pruning has then deleted the records by
    /// which the other side's uninstallation would be known.
    pub(super) fn sides_without_objects(&self) -> BTreeSet<usize> {
        let sides: BTreeSet<usize> =
            self.revisions.iter().flat_map(|release_revision| &release_revision.source.sides).copied().collect();
        let has_deletable_objects = |revision: &ReleaseRevision<'_>| {
            self.manifest(revision).objects.iter().any(|(name, fields)| !is_never_deleted(name, fields))
        };
        let is_removed = self.last().is_some_and(|last| has_deletable_objects(last) && self.is_gone(last));
        let is_recorded = sides.iter().any(|side| self.uninstalled_by(*side).is_some());
        if is_removed && !is_recorded { sides } else { BTreeSet::new() }
    }

    /// The lowest revision that the sides have given different manifests or values.
    fn first_contested(&self) -> Option<u64> {
        self.revisions
            .iter()
            .filter(|revision| revision.is_contested(&self.revisions))
            .map(|revision| revision.number)
            .min()
    }

    /// The side whose revision `keep` chooses: one whose uninstallation is in force, or else the preferred among those that have a
    /// revision, or among equals that with the highest.
    pub(super) fn side_to_keep<P: Ord>(
        &self,
        preference: impl Fn(usize) -> P,
        excluded: &BTreeSet<usize>,
    ) -> Option<usize> {
        let candidates = self.revisions.iter().filter(|revision| revision.source.sides.is_disjoint(excluded));
        let sides: BTreeSet<usize> = candidates.flat_map(|candidate| &candidate.source.sides).copied().collect();
        if let Some(side) =
            sides.iter().find(|side| self.uninstalled_by(**side).is_some_and(|revision| self.is_gone(revision)))
        {
            return Some(*side);
        }
        let installed = sides.into_iter().filter_map(|side| Some((side, self.last_of(side)?)));
        let installed = installed.filter(|(_, last)| !last.is_uninstalled() && last.status() != "superseded");
        installed.max_by_key(|(side, last)| (preference(*side), last.rank())).map(|(side, _)| side)
    }

    /// Adds the targets of the release. `excluded` are the sides whose release the other side has uninstalled.
    pub(super) fn resolve(
        &self,
        side: Option<usize>,
        excluded: &BTreeSet<usize>,
        now_ms: u64,
        desired: &mut DesiredValues,
    ) {
        desired.targets.retain(|name, _| !name.name.starts_with(RECORD_PREFIX) || self.history.current(name).is_none());
        let Some(last) = self.last() else { return };
        let annotation = format!("metadata.annotations[\"{RESOLVED}\"]");
        let record = self.history.current(&ObjectName::from_key(&last.source.record));
        let resolved = record.and_then(|object| object.fields.get(annotation.as_str())?.as_str());
        if resolved.is_some_and(|resolved| is_resolved_by(&self.revisions, last, resolved)) {
            return self.supersede(last.number, desired);
        }
        let uninstalled = side.and_then(|side| self.uninstalled_by(side));
        let last_of_side =
            side.and_then(|side| self.last_of(side)).filter(|revision| revision.source.sides.is_disjoint(excluded));
        let is_installed = |revision: &&ReleaseRevision<'_>| revision.is_current() && !revision.is_uninstalled();
        let chosen = if uninstalled.is_some() {
            self.apply_revision(None, 0, desired);
            uninstalled
        } else if side.is_some() && last.is_uninstalled() && last_of_side.filter(is_installed).is_none() {
            // The side has not run Helm, and gets its objects back as they were.
            self.revisions.iter().min_by_key(|revision| {
                (self.manifest(revision).distance_to(&desired.targets), Reverse(revision.number))
            })
        } else {
            let candidates = self.revisions.iter().filter(|revision| revision.source.sides.is_disjoint(excluded));
            let deployed = candidates
                .filter(|candidate| candidate.status() == "deployed")
                .max_by_key(|candidate| candidate.rank());
            let chosen = last_of_side.filter(|revision| !revision.is_uninstalled()).or(deployed);
            // Only an uninstallation leaves no revision.
            let chosen = chosen.or(excluded.is_empty().then_some(last));
            let since = if excluded.is_empty() { self.first_contested().unwrap_or(0) } else { 0 };
            self.apply_revision(chosen, since, desired);
            chosen
        };
        let Some(chosen) = chosen else {
            return desired.targets.extend(
                self.revisions
                    .iter()
                    .map(|revision| (ObjectName::from_key(&revision.source.record), TargetState::Absent)),
            );
        };
        let status = if uninstalled.is_some() { "uninstalled" } else { "deployed" };
        self.supersede(last.number + 1, desired);
        desired.targets.extend(new_record(chosen, &self.revisions, (last.number + 1, status), now_ms));
    }

    /// Applies a revision, or none, in place of the others from `since` on.
    fn apply_revision(&self, chosen: Option<&ReleaseRevision<'_>>, since: u64, desired: &mut DesiredValues) {
        let Some(any) = self.last() else { return };
        let is_replaced = |other: &&ReleaseRevision<'_>| {
            let Some(chosen) = chosen else { return true };
            let is_own_history =
                other.status() == "superseded" && !other.source.sides.is_disjoint(&chosen.source.sides);
            let is_removed = other.source.sides.iter().any(|side| self.uninstalled_by(*side).is_some());
            other.number >= since && !std::ptr::eq(chosen, *other) && !is_own_history && !is_removed
        };
        let others: Vec<ReleaseManifest> =
            self.revisions.iter().filter(is_replaced).map(|revision| self.manifest(revision)).collect();
        let manifest = chosen.map_or_else(ReleaseManifest::default, |chosen| self.manifest(chosen));
        desired.missing.extend(
            others.iter().chain([&manifest]).flat_map(|release_manifest| release_manifest.errors.iter().cloned()),
        );
        self.apply(&manifest, &others, any, desired);
    }

    /// Applies the `chosen` manifest to `desired` where the other sides' manifests differ (rules 1 and 2).
    fn apply(
        &self,
        chosen: &ReleaseManifest,
        others: &[ReleaseManifest],
        any: &ReleaseRevision<'_>,
        desired: &mut DesiredValues,
    ) {
        for (name, fields) in &chosen.objects {
            let present = match desired.targets.get(name) {
                Some(TargetState::Present { key, fields, .. }) => Some((key.clone(), fields.clone())),
                _ => self.history.current(name).map(|object| (object.key.clone(), object.fields.clone())),
            };
            let (key, mut target) = match present {
                Some(_) if name.is_claim() => continue,
                Some(present) => present,
                None if name.is_claim() => {
                    desired.missing.push(format!("{name} was deleted; skein trash says how to bring it back first"));
                    continue;
                }
                None => (key_beside(&any.source.record, name), fields.clone()),
            };
            let current = self.history.current(name);
            let stays = |path: &LeafPath| {
                let is_foreign =
                    current.and_then(|object| object.manager_of(path)).is_some_and(|item| self.is_persons_tool(item));
                is_foreign || desired.chosen.contains(&(name.clone(), path.clone()))
            };
            for other in others.iter().filter_map(|other| other.objects.get(name)) {
                apply_difference(other, fields, &mut target, stays);
            }
            desired.targets.insert(name.clone(), TargetState::Present { key, fields: target });
        }
        let surplus =
            others.iter().flat_map(|other| other.objects.keys()).filter(|item| !chosen.objects.contains_key(item));
        for object in surplus.collect::<BTreeSet<_>>().into_iter().filter_map(|name| self.history.current(name)) {
            let name = object.name.clone();
            // An earlier revision may name an object that has since become another release's.
            let is_of_release =
                object.fields.get(RELEASE_ANNOTATION).and_then(Scalar::as_str) == any.release["name"].as_str();
            if is_never_deleted(&name, &object.fields) || !is_of_release {
                desired.notes.push(format!("{name} is not in the chosen release, and is not deleted"));
            } else {
                desired.targets.insert(name, TargetState::Absent);
            }
        }
        let custom = others.iter().flat_map(|other| &other.custom).chain(&chosen.custom);
        let is_everywhere =
            |item: &&(String, String)| chosen.custom.contains(item) && others.iter().all(|o| o.custom.contains(item));
        let differing: BTreeSet<&String> = custom.filter(|item| !is_everywhere(item)).map(|(title, _)| title).collect();
        desired
            .notes
            .extend(differing.into_iter().map(|item| format!("{item} differs between the sides, and stays as it is")));
    }

    /// Supersedes the revisions below this one.
    fn supersede(&self, below: u64, desired: &mut DesiredValues) {
        for revision in self
            .revisions
            .iter()
            .filter(|release_revision| release_revision.source.is_in_force && release_revision.number < below)
        {
            let name = ObjectName::from_key(&revision.source.record);
            let Some(record) = self.history.current(&name) else { continue };
            let status = if revision.status() == "failed" { "failed" } else { "superseded" };
            let mut fields = record.fields.clone();
            fields.insert(STATUS_LABEL.into(), Scalar::str(status));
            if revision.status() != status {
                let mut release = revision.release.clone();
                release["info"]["status"] = status.into();
                fields.extend(pack(&release).map(|text| (RECORD.into(), Scalar::External(text.into()))));
            }
            desired.targets.insert(name, TargetState::Present { key: record.key.clone(), fields });
        }
    }
}

/// Gives an object the chosen manifest's fields where another manifest differs from that.
fn apply_difference(
    other: &FieldValues,
    chosen: &FieldValues,
    target: &mut FieldValues,
    stays: impl Fn(&LeafPath) -> bool,
) {
    for path in other.keys().chain(chosen.keys()).filter(|path| other.get(*path) != chosen.get(*path)) {
        match chosen.get(path) {
            Some(_) if stays(path) => {}
            Some(value) => drop(target.insert(path.clone(), value.clone())),
            None if elements_of(path).last() == Some(path) => {
                target.retain(|within, _| !skein_model::conflicts::is_within(within, path));
            }
            None => drop(target.remove(path)),
        }
    }
}

/// Whether an uninstallation leaves an object alone, or skein does.
fn is_never_deleted(name: &ObjectName, fields: &FieldValues) -> bool {
    name.is_claim() || fields.contains_key(KEEP_ANNOTATION) || name.short_kind() == "Namespace"
}

/// A key for an object that is to be created. Only its name counts.
fn key_beside(record: &ObjectKey, name: &ObjectName) -> ObjectKey {
    match record.owner().filter(|_| !name.namespace.is_empty()) {
        Some(parent) if parent.name() == name.namespace => parent.child(&name.kind, &name.name, 1),
        Some(parent) => ObjectKey::root(parent.kind(), &name.namespace, 1).child(&name.kind, &name.name, 1),
        None => ObjectKey::root(&name.kind, &name.name, 1),
    }
}

/// Helm's record of the new revision that the chosen release becomes (rule 3).
fn new_record(
    chosen: &ReleaseRevision<'_>,
    revisions: &[ReleaseRevision<'_>],
    (number, status): (u64, &str),
    now_ms: u64,
) -> Option<(ObjectName, TargetState)> {
    let mut release = chosen.release.clone();
    release["version"] = number.into();
    release["info"]["status"] = status.into();
    if status == "deployed" {
        release["info"].as_object_mut()?.remove("deleted");
    }
    release["info"]["last_deployed"] = rfc3339(now_ms).into();
    release["info"]["description"] = format!("Revision {}, chosen by skein conflicts", chosen.number).into();
    let name = release["name"].as_str()?;
    let labels = json!({"name": name, "owner": "helm", "status": status, "version": number.to_string()});
    let fingerprints: Vec<String> = unresolved(revisions).map(ReleaseRevision::fingerprint).collect();
    let metadata = json!({"labels": labels, "annotations": {RESOLVED: fingerprints.join(",")}});
    let secret = json!({"metadata": metadata, "type": "helm.sh/release.v1", "data": {"release": pack(&release)?}});
    let key = chosen.source.record.owner()?.child(&SECRETS.kind(), &format!("{RECORD_PREFIX}v1.{name}.v{number}"), 1);
    let mut fields = chosen.source.labels.clone();
    fields.retain(|path, _| !TIME_LABELS.contains(&&**path));
    fields.extend(flatten(&SECRETS.kind(), &secret)?);
    Some((ObjectName::from_key(&key), TargetState::Present { fields, key }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the last of these revisions, which a resolution has made among the ports 81 and 82 of revision 2, needs no successor.
    fn is_resolved(revisions: &[(u64, &str, u16)]) -> bool {
        let record = ObjectKey::root(&SECRETS.kind(), "record", 1);
        let source = HelmRevision {
            record,
            release: None,
            sides: BTreeSet::new(),
            is_in_force: true,
            was_deleted: false,
            manager: String::new(),
            labels: FieldValues::new(),
        };
        let all = [(2, "deployed", 81), (2, "deployed", 82)].iter().chain(revisions);
        let release = |(number, status, port): &(u64, &str, u16)| {
            (*number, json!({"info": {"status": status}, "config": {"port": port}}))
        };
        let releases: Vec<(u64, Value)> = all.map(release).collect();
        let all: Vec<ReleaseRevision<'_>> = releases
            .iter()
            .map(|(number, release)| ReleaseRevision { source: &source, release, number: *number })
            .collect();
        let (before, after) = all.split_at(2);
        let fingerprints: Vec<String> = unresolved(before).map(ReleaseRevision::fingerprint).collect();
        is_resolved_by(after, &after[after.len() - 1], &fingerprints.join(","))
    }

    #[test]
    fn an_interrupted_resolution_makes_no_second_record() {
        assert!(is_resolved(&[(1, "superseded", 80), (2, "deployed", 81), (2, "deployed", 82), (3, "deployed", 81)]));
        assert!(is_resolved(&[(2, "superseded", 82), (3, "deployed", 81)]));
    }

    #[test]
    fn a_resolution_does_not_cover_what_another_side_did_meanwhile() {
        assert!(!is_resolved(&[(2, "superseded", 82), (3, "deployed", 81), (3, "deployed", 82)]));
        assert!(!is_resolved(&[(2, "superseded", 82), (3, "deployed", 83), (3, "deployed", 81)]));
    }
}
