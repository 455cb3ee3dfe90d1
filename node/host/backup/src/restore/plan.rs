//! Decides what a restore would change.
//!
//! - A restore leaves unchanged the lists of revoked users and issued credentials, a PersistentVolume's policy
//!   `Retain`, and the lock of a strict account, because an old lock would name an earlier leader.
//! - Until its next rollout, a restored workload runs the image that it ran before, even if the tag has moved. The
//!   image comes from the cluster, a registry or the backup, and the plan warns if none has it. If the tag is taken,
//!   the image gets a name such as `web:ran-0123456789ab`, which `skein image rm` can remove later. Bare pods, a
//!   CronJob's next Job, and workloads that had no pods at the time of the backup get the tag's current image.

pub(super) mod directories;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skein_users::credentials::RECORDS_NAME;
use skein_values::image::{full_name, namespace_of};
use skein_values::kind::{REVOKED_NAME, SYSTEM_NAMESPACE};
use skein_values::rank::{RestoreOrder, quota_has_capacity};
use skein_values::verb::ApiVerb;

use self::directories::PlannedDirectories;
use super::claims::{NodeMapping, class_of, pin, pods_using, volume_of};
use super::selection::RestoreSelection;
use super::{VerifiedBackup, needs};
use crate::cluster::{BackupCluster, VolumeDisplacement};
use crate::error::{Error, Result};
use crate::manifest::{SavedImage, SavedVolume};
use crate::objects::{BackupObject, CLAIM, NAMESPACE, SERVICE, VOLUME, remove};
use crate::size;
use crate::volume::VolumeFormat;

/// The most fields that the line of a replaced object names.
const MAX_FIELDS_NAMED: usize = 6;
/// The ConfigMap whose last write says when the trash was emptied.
const TRASH_NAME: &str = "skein-trash";

/// The changes of one restore, in order.
#[derive(Default)]
pub struct RestorePlan<'a> {
    pub(super) steps: Vec<RestoreStep<'a>>,
    /// By the names that they get.
    pub(super) images: BTreeMap<String, &'a SavedImage>,
    pub(super) lines: Vec<String>,
    /// The claims whose present volumes go to the trash, by namespace and name.
    pub(super) displaced: Vec<(String, String)>,
    pub(super) displaced_uids: BTreeSet<String>,
    displacement: VolumeDisplacement,
    /// In a rollback, how many steps come before any data.
    pub(super) early_steps: usize,
    pub(super) directories: PlannedDirectories<'a>,
    pub(super) homes: NodeMapping,
    /// The namespaces in which a claim starts empty though it had data.
    emptied: BTreeSet<String>,
}

pub(super) struct RestoreStep<'a> {
    /// The object as it should be. Most are the backup's own, which may be too large to have twice.
    pub(super) object: Cow<'a, BackupObject>,
    pub(super) exists: bool,
    /// The data that a claim gets.
    pub(super) data: Option<&'a SavedVolume>,
    /// The name of the node that gets it, if it is a directory.
    pub(super) node: String,
    /// Whether it is a Job that takes the place of the present one, whose template cannot be changed.
    pub(super) replaces_job: bool,
    /// Whether it is a claim that gets its data only after the pods of later templates have ended.
    pub(super) is_late: bool,
}

impl<'a> RestoreStep<'a> {
    fn new(object: Cow<'a, BackupObject>, exists: bool) -> Self {
        RestoreStep { object, exists, data: None, node: String::new(), replaces_job: false, is_late: false }
    }
}

impl<'a> RestorePlan<'a> {
    /// One line for each change, and for each volume that stays as it is.
    pub fn lines(&self) -> &[String] {
        &self.lines
    }

    /// The claims that get data, by namespace and name.
    pub fn filled_claims(&self) -> Vec<(String, String)> {
        self.steps.iter().filter_map(|step| step.data).map(SavedVolume::claim).collect()
    }

    /// What becomes of the present volumes that it replaces.
    pub fn displacement(&self) -> &VolumeDisplacement {
        &self.displacement
    }

    /// The data that claims and directories get.
    pub(super) fn volumes(&self) -> impl Iterator<Item = &'a SavedVolume> {
        self.steps.iter().filter_map(|step| step.data).chain(self.directories.data())
    }

    /// How many objects, directories and images would change.
    pub fn changes(&self) -> usize {
        self.steps.len() + self.directories.data().count() + self.images.len()
    }

    /// Plans the images that the cluster lacks: all, or those that these objects name. One that it has may be newer, and stays.
    async fn add_images(
        &mut self,
        restore: &'a VerifiedBackup,
        cluster: &dyn BackupCluster,
        of: Option<&[&BackupObject]>,
    ) -> Result<()> {
        let mut images: Vec<&SavedImage> = restore.manifest.notes.images.iter().collect();
        // An alias returns only for a workload that needs it.
        images.retain(|image| restore.state.objects.iter().all(|object| !object.builds.contains_key(&image.name)));
        if let Some(objects) = of {
            let mut used = BTreeSet::new();
            for object in objects {
                for name in object.image_references().filter_map(|reference| cluster.image_name(reference)) {
                    used.extend([full_name(object.namespace(), &name), name]);
                }
            }
            let is_whole = |namespace: &str| {
                objects
                    .iter()
                    .any(|backup_object| backup_object.kind() == NAMESPACE && backup_object.name() == namespace)
            };
            images.retain(|image| used.contains(&image.name) || namespace_of(&image.name).is_some_and(is_whole));
        }
        if images.is_empty() {
            return Ok(());
        }
        let there = cluster.own_images(images.iter().map(|image| image.name.clone()).collect()).await?;
        for image in images.into_iter().filter(|image| there.get(&image.name) != Some(&true)) {
            self.add_image(image.name.clone(), image);
        }
        Ok(())
    }

    /// Plans the builds that restored workloads ran, if their names stand for others now. Warns of those that are gone.
    async fn add_images_that_ran(&mut self, restore: &'a VerifiedBackup, cluster: &dyn BackupCluster) -> Result<()> {
        let workloads = self.steps.iter().map(|step| &*step.object).filter(|object| object.ran.is_some());
        for workload in Vec::from_iter(workloads.cloned()) {
            let Some(ran) = workload.ran.clone() else { continue };
            for (alias, name) in cluster.lacking_images(ran).await? {
                let saved_as = workload.builds.get(&alias);
                match restore.manifest.notes.images.iter().find(|image| Some(&image.name) == saved_as) {
                    Some(image) if self.images.values().any(|planned| planned.name == image.name) => {}
                    Some(image) => self.add_image(alias, image),
                    None => self.lines.push(format!(
                        "warning {} ran an image {name} that neither the cluster nor the backup has; it gets what that \
                         name stands for now",
                        workload.title()
                    )),
                }
            }
        }
        Ok(())
    }

    fn add_image(&mut self, name: String, image: &'a SavedImage) {
        self.lines.push(format!("create  image {name} ({})", size(image.bytes)));
        self.images.insert(name, image);
    }

    /// With the backup's policy, the next deletion of its claim would take data that someone has since chosen to keep.
    fn keep_retained(&mut self, volume: &mut BackupObject) {
        if let Some(policy) =
            volume.value.pointer_mut("/spec/persistentVolumeReclaimPolicy").filter(|item| **item != "Retain")
        {
            *policy = "Retain".into();
            self.lines.push(format!("keep    the policy Retain of {}", volume.title()));
        }
    }

    /// Plans an object that the cluster lacks.
    fn add_new(&mut self, mut object: Cow<'a, BackupObject>) {
        // What it did to the data is gone with the data.
        let runs_again = self.emptied.contains(object.namespace());
        let detail = match (object.is_complete, runs_again) {
            (false, _) => "",
            (true, false) => " (it had completed, and does not run again)",
            (true, true) => " (it runs again, since a volume starts empty)",
        };
        if object.is_complete && runs_again {
            object.to_mut().is_complete = false;
        }
        self.add(object, false, detail);
    }

    fn add(&mut self, object: Cow<'a, BackupObject>, exists: bool, detail: &str) {
        self.push(RestoreStep::new(object, exists), detail);
    }

    fn push(&mut self, step: RestoreStep<'a>, detail: &str) {
        let is_displaced = step.data.is_some() && self.displaced.contains(&step.object.id());
        let verb = match (step.exists, step.object.kind()) {
            _ if is_displaced || step.replaces_job => "replace",
            (false, _) => "create",
            (true, CLAIM) => "fill",
            (true, _) => "replace",
        };
        self.lines.push(format!("{verb:<8}{}{detail}", step.object.title()));
        self.steps.push(step);
    }

    /// Plans a claim. One that has data is replaced only in a rollback.
    async fn add_claim(
        &mut self,
        restore: &'a VerifiedBackup,
        cluster: &dyn BackupCluster,
        mut claim: BackupObject,
        live: Option<&BackupObject>,
    ) -> Result<()> {
        let (saved, data, title) = (&restore.state.objects, restore.data.get(&claim.id()), claim.title());
        let bound = volume_of(saved, &claim).filter(|_| data.is_none());
        pin(&mut claim, bound);
        let is_in_way = live.is_some_and(|live| live.is_bound || class_of(live) != class_of(&claim));
        match (live, data) {
            // An interrupted restore has deleted it.
            (Some(live), _)
                if live.is_deleted && !restore.settings.replaced_uids.iter().any(|uids| uids.contains(&live.uid)) =>
            {
                let next = "stop the pods that use it, and restore again";
                return Err(Error::Other(format!("{title} is still being deleted; {next}")));
            }
            (Some(live), _) if live.is_bound && live.is_restoring => {
                self.add(Cow::Owned(claim), true, " (its data has arrived; its pods still wait)");
            }
            (Some(live), Some(_)) if is_in_way && !restore.replaces(live) => {
                let reason = if live.is_bound { "it has data" } else { "its class differs" };
                self.lines.push(format!("keep    {title} ({reason}; to roll it back, use --replace-data)"));
            }
            (Some(live), None) if live.is_bound && restore.replaces(live) => {
                if claim.had_data == Some(true) {
                    return Err(lacks_data(&claim));
                }
                self.lines.push(format!("keep    {title} (no backup here has data for it)"));
            }
            (Some(live), None) if live.is_bound => {}
            (Some(live), None) if live.is_lost => {
                self.lines.push(format!("keep    {title} (its volume is lost, and no backup here has its data)"));
            }
            (Some(_), None) => restore.reject_empty(&claim)?,
            (None, None) => {
                restore.reject_empty(&claim)?;
                if claim.had_data == Some(true) {
                    self.emptied.insert(claim.namespace().to_owned());
                }
                let detail = match bound {
                    Some(volume) => format!(" (bound to {})", volume.title()),
                    None => " (no backup has data for it: it starts empty)".to_owned(),
                };
                self.add(Cow::Owned(claim), false, &detail);
            }
            (live, Some((backup, volume))) => {
                remove(&mut claim.value, "/spec", &["dataSource", "dataSourceRef", "volumeName"]);
                let (mut detail, mut node) = (format!(" with its data ({})", size(volume.data_bytes())), String::new());
                if *backup != restore.summary().name {
                    detail.push_str(&format!(" from backup {backup}"));
                }
                if volume.form != VolumeFormat::Image {
                    let pods: Vec<Value> = saved.iter().filter_map(|of| pods_using(of, &claim)).cloned().collect();
                    let nodes = cluster.candidates(pods).await?;
                    let chosen = self.homes.choose(claim.node.as_deref(), &nodes);
                    let (name, note) = chosen.map_err(|error| error.context(&title))?;
                    detail.push_str(&format!(" on {name}"));
                    detail.extend(note.map(|note| format!(" (warning: {note})")));
                    node = name;
                }
                self.displaced.extend(is_in_way.then(|| claim.id()));
                self.displaced_uids.extend(live.filter(|_| is_in_way).map(|live| live.uid.clone()));
                let step = RestoreStep::new(Cow::Owned(claim), live.is_some() && !is_in_way);
                self.push(RestoreStep { data: Some(volume), node, ..step }, &detail);
            }
        }
        Ok(())
    }
}

pub(super) async fn plan<'a>(
    restore: &'a VerifiedBackup,
    cluster: &dyn BackupCluster,
    selection: &RestoreSelection,
) -> Result<RestorePlan<'a>> {
    let now = cluster.state().await?;
    let live: BTreeMap<String, &BackupObject> = now.objects.iter().map(|object| (object.path(), object)).collect();
    let mut plan = RestorePlan::default();
    let objects = selected(restore, selection, &now.objects)?;
    Box::pin(plan.add_directories(restore, cluster, (selection, &objects), &now)).await?;
    for mut object in objects.iter().copied().map(Cow::Borrowed) {
        let live = live.get(&object.path()).copied();
        plan.directories.follow(cluster, &mut object);
        if object.kind() == CLAIM {
            plan.add_claim(restore, cluster, object.into_owned(), live).await?;
            continue;
        }
        if object.kind() == VOLUME && now.retained.contains(object.name()) {
            plan.keep_retained(object.to_mut());
        }
        let Some(live) = live else {
            plan.add_new(object);
            continue;
        };
        keep_addresses(&mut object, live);
        let fields = differences(&object.value, &live.whole().value);
        if fields.is_empty() || lists_credentials(&object) || restore.settings.renaming.is_some() {
            continue;
        } else if now.locks.contains(&live.uid) {
            let reason =
                "a program keeps its lock there, and would get an earlier leader; to restore it, delete it first";
            plan.lines.push(format!("keep    {} ({reason})", object.title()));
            continue;
        }
        let tried =
            cluster.call(ApiVerb::Replace, format!("{}?dryRun=All", object.path()), without_owners(&object)).await;
        if restore.replaces_data() && object.kind() == "Job" && tried.as_ref().is_err_and(|error| error.code == 422) {
            plan.push(RestoreStep { replaces_job: true, ..RestoreStep::new(object, false) }, &format!(" ({fields})"));
            continue;
        }
        let next = "delete it and restore again";
        tried
            .map_err(|rejection| Error::Other(format!("{} cannot be replaced: {rejection}; {next}", object.title())))?;
        plan.add(object, true, &format!(" ({fields})"));
    }
    plan.add_images(restore, cluster, (*selection != RestoreSelection::All).then_some(objects.as_slice())).await?;
    plan.add_images_that_ran(restore, cluster).await?;
    Box::pin(plan.check_directories(restore, cluster)).await?;
    for step in &plan.steps {
        if let Some(volume) = step.data {
            cluster.can_keep(volume.form).await.map_err(|error| error.context(volume.title()))?;
        }
    }
    if restore.replaces_data() {
        if restore.settings.renaming.is_none() {
            plan.name_additions(selection, &objects, &now.objects);
        }
        plan.order_for_rollback();
    }
    if !plan.displaced.is_empty() {
        let advice = "To get the backup's data now, restore it under another name (--as)";
        let displacement = cluster.displace(plan.displaced.clone(), true).await;
        plan.displacement = displacement.map_err(|error| Error::Other(format!("{error}. {advice}")))?;
    }
    Ok(plan)
}

/// The selected objects in the order of their creation. One object brings its namespace along if that is gone.
pub(super) fn selected<'a>(
    restore: &'a VerifiedBackup,
    selection: &RestoreSelection,
    live: &[BackupObject],
) -> Result<Vec<&'a BackupObject>> {
    let is_namespace = |object: &BackupObject, name: &str| object.kind() == NAMESPACE && object.name() == name;
    let is_selected = |object: &&BackupObject| match selection {
        RestoreSelection::All => true,
        RestoreSelection::Namespace(name) => object.namespace() == name || is_namespace(object, name),
        RestoreSelection::Object { kind, namespace, name } => {
            let is_of_kind = if kind.is_empty() { object.is_workload() } else { object.kind() == kind };
            is_of_kind && object.namespace() == namespace && object.name() == name
        }
    };
    let saved = &restore.state.objects;
    let mut objects: Vec<&BackupObject> = saved.iter().filter(is_selected).collect();
    // Writing it again would empty the trash again.
    objects.retain(|object| !is_note(object, TRASH_NAME));
    let lacks = |description: String| {
        let backup = &restore.summary().name;
        Err(Error::Other(format!(
            "backup {backup} has no {description}; check the name, or choose another with --backup"
        )))
    };
    match selection {
        RestoreSelection::Namespace(name) if objects.is_empty() => return lacks(format!("namespace {name}")),
        RestoreSelection::Object { kind, namespace, name } if objects.is_empty() => {
            let kind = if kind.is_empty() { "workload" } else { kind };
            return lacks(format!("{kind} {}", format!("{namespace}/{name}").trim_start_matches('/')));
        }
        RestoreSelection::Object { name, .. } if objects.len() > 1 => {
            let all: Vec<String> =
                objects.iter().map(|backup_object| format!("{}/{name}", backup_object.kind().to_lowercase())).collect();
            return Err(Error::Other(format!("several things are called {name}; name one: {}", all.join(", "))));
        }
        RestoreSelection::Object { namespace, .. } if !live.iter().any(|object| is_namespace(object, namespace)) => {
            objects.extend(saved.iter().find(|object| is_namespace(object, namespace)));
        }
        _ => {}
    }
    if *selection != RestoreSelection::All {
        needs::add(saved, live, &mut objects);
        add_storage(restore, live, &mut objects);
    }
    sort(&mut objects);
    Ok(objects)
}

/// Puts objects in the order in which they return.
fn sort(objects: &mut [&BackupObject]) {
    let mut counts: BTreeMap<(String, String), usize> = BTreeMap::new();
    for object in &*objects {
        *counts.entry((object.namespace().to_owned(), object.kind().to_owned())).or_default() += 1;
    }
    objects.sort_by_cached_key(|object| {
        let hard = |entry: &str| object.value["spec"]["hard"][entry].as_str();
        let count = |kind: &str| counts.get(&(object.namespace().to_owned(), kind.to_owned())).copied().unwrap_or(0);
        if object.kind() == "ResourceQuota" && quota_has_capacity(hard, count) {
            RestoreOrder::EARLY_QUOTA
        } else {
            RestoreOrder::new(object.rank(), object.kind())
        }
    });
}

/// Whether an object is the list of issued or of revoked credentials. Neither is ever replaced: an older list would make revoked
/// credentials valid again, or hide newer ones from `skein user ls`.
fn lists_credentials(object: &BackupObject) -> bool {
    is_note(object, REVOKED_NAME) || is_note(object, RECORDS_NAME)
}

/// Whether it is skein's own ConfigMap of this name.
fn is_note(object: &BackupObject, name: &str) -> bool {
    (object.kind(), object.namespace(), object.name()) == ("ConfigMap", SYSTEM_NAMESPACE, name)
}

/// Adds the claims of these workloads, and the PersistentVolumes and classes of all claims if the cluster lacks them.
fn add_storage<'a>(restore: &'a VerifiedBackup, live: &[BackupObject], objects: &mut Vec<&'a BackupObject>) {
    let saved = &restore.state.objects;
    let mut chosen: BTreeSet<String> = objects.iter().map(|object| object.path()).collect();
    for claim in saved.iter().filter(|object| object.kind() == CLAIM) {
        if !chosen.contains(&claim.path()) {
            if objects.iter().all(|workload| pods_using(workload, claim).is_none()) {
                continue;
            }
            objects.push(claim);
        }
        let volume = volume_of(saved, claim).filter(|_| !restore.data.contains_key(&claim.id()));
        let class = saved.iter().find(|object| object.kind() == "StorageClass" && object.name() == class_of(claim));
        for needed in volume.into_iter().chain(class) {
            let exists = live.iter().any(|object| object.kind() == needed.kind() && object.name() == needed.name());
            if !exists && chosen.insert(needed.path()) {
                objects.push(needed);
            }
        }
    }
}

/// A Service that exists keeps its address, which cannot change.
fn keep_addresses(object: &mut Cow<'_, BackupObject>, live: &BackupObject) {
    for field in ["clusterIP", "clusterIPs"] {
        if let (SERVICE, Some(address)) = (live.kind(), live.value["spec"].get(field))
            && let Some(own) = object.to_mut().value.pointer_mut(&format!("/spec/{field}"))
        {
            *own = address.clone();
        }
    }
}

/// The fields that differ, two levels deep and without values, which may be secret. Empty if none does.
fn differences(saved: &Value, live: &Value) -> String {
    let differing = |a: &Value, b: &Value| -> BTreeSet<String> {
        let fields = [a, b].into_iter().filter_map(Value::as_object).flat_map(|map| map.keys());
        fields.filter(|field| a[*field] != b[*field]).cloned().collect()
    };
    let mut paths = Vec::new();
    for field in differing(saved, live) {
        let inner = differing(&saved[&field], &live[&field]);
        paths.extend(inner.iter().map(|inner| format!("{field}.{inner}")));
        paths.extend(inner.is_empty().then_some(field));
    }
    if paths.len() > MAX_FIELDS_NAMED {
        paths.truncate(MAX_FIELDS_NAMED);
        paths.push("...".to_owned());
    }
    paths.join(", ")
}

/// An object as it is first written. Its owners may not exist yet.
pub(super) fn without_owners(object: &BackupObject) -> Value {
    let mut value = object.value.clone();
    remove(&mut value, "/metadata", &["ownerReferences"]);
    value
}

/// Rule 5.
pub(super) fn lacks_data(claim: &BackupObject) -> Error {
    let (namespace, name) = claim.id();
    Error::Other(format!(
        "no backup here has data of {namespace}/{name}, so nothing was changed; use a repository that has it, or roll the other \
         volumes back one by one: skein restore pvc/NAME -n {namespace} --replace-data"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_returns_between_pods_and_workloads_unless_it_would_refuse_one() {
        let order = |most: &str| {
            let object = |kind: &str| {
                let metadata = serde_json::json!({"name": "a", "namespace": "shop", "uid": kind});
                let spec = serde_json::json!({"hard": {"count/deployments.apps": most}});
                let value = serde_json::json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec});
                BackupObject::new("any", value.clone(), &value)
            };
            let objects =
                Vec::from_iter(["LimitRange", "ResourceQuota", "Deployment", "Pod"].into_iter().filter_map(object));
            let mut objects = Vec::from_iter(&objects);
            sort(&mut objects);
            Vec::from_iter(objects.iter().map(|object| object.kind().to_owned()))
        };
        assert_eq!(order("1"), ["Pod", "ResourceQuota", "Deployment", "LimitRange"]);
        assert_eq!(order("0"), ["Pod", "Deployment", "LimitRange", "ResourceQuota"]);
    }
}
