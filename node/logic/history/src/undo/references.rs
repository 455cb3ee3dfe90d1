//! Keeps `skein undo` from deleting an object that a remaining object still needs.
//!
//! Undoing an operation, such as one `kubectl apply`, deletes the objects that the operation created. But other objects
//! may have come to depend on them: say that the operation created a Secret, and a Deployment has mounted it since. So
//! the [`UndoPlanner`] first plans all deletions, and then calls [`UndoPlanner::keep_what_is_used`], which cancels those that
//! break one of these rules, and tells the user the reason.
//!
//! 1. A PersistentVolumeClaim is kept while any remaining object refers to it. Running pods would block its deletion,
//!    and could not start again afterwards.
//! 2. Any other object is kept if a remaining object has begun to refer to it since the operation started. An older
//!    reference does not count, because it was already dangling before the operation.
//! 3. If a workload that the operation created remains, so do the Services and NetworkPolicies that select its pods.
//!    Likewise, a ServiceAccount keeps its role bindings.
//! 4. Deleting an owner deletes its dependents too. So the owner is kept if a dependent must be, or if a person created
//!    a dependent.
//! 5. A remaining workload keeps the quotas, limits and NetworkPolicies that `skein user add` created in its namespace.
//!    Otherwise the workload would run without them.
//!
//! [`References`] finds the references of one object. Other parts of the undo, and conflict reports, use it too.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skein_crdt_state::layout;
pub(super) use skein_values::compose::COMPOSE_RECORD;
use skein_values::rank::RestoreRank;
use skein_values::user::USER_LABEL;

use super::{UndoPlan, UndoPlanner, UndoStep};
use crate::compose::record_of;
use crate::fields::{DELETION_TIMESTAMP, FieldValues};
use crate::kinds::{CLAIM, ObjectName, SECRET, is_derived};
use crate::object::{differences, is_visible};
use crate::report::UndoAction;
use crate::stateful::ClaimRules;
use crate::{History, ObjectHistory, Operation};

/// The fields that refer to another object by name, each with the kind of that object.
const REFERENCES: [(&str, &str); 19] = [
    ("claimName", CLAIM),
    ("secretName", SECRET),
    ("secret", SECRET),
    ("secretRef", SECRET),
    ("secretKeyRef", SECRET),
    ("imagePullSecrets", SECRET),
    ("nodePublishSecretRef", SECRET),
    ("nodeStageSecretRef", SECRET),
    ("configMap", "ConfigMap"),
    ("configMapRef", "ConfigMap"),
    ("configMapKeyRef", "ConfigMap"),
    ("serviceAccountName", "ServiceAccount"),
    ("serviceName", "Service"),
    ("service", "Service"),
    ("priorityClassName", "PriorityClass"),
    ("runtimeClassName", "RuntimeClass"),
    ("ingressClassName", "IngressClass"),
    ("storageClassName", "StorageClass"),
    ("volumeName", "PersistentVolume"),
];

/// The references from one object to others.
pub(crate) struct References<'a> {
    /// The object that has the references.
    referrer: &'a ObjectName,
    /// The kind and name of each object that its fields refer to.
    references: BTreeSet<(String, String)>,
    /// For a StatefulSet, which also uses the claims that are made from its `volumeClaimTemplates`.
    claim_rules: Option<ClaimRules>,
    /// The referrer as JSON.
    object: Value,
}

impl<'a> References<'a> {
    pub(crate) fn new(referrer: &'a ObjectName, fields: &FieldValues) -> Self {
        let object = layout::unflatten(fields.iter().filter(|(path, _)| is_visible(path)));
        let mut references = BTreeSet::new();
        collect_references(&object["spec"], &mut references);

        let role = &object["roleRef"];
        if let (Some(kind), Some(name)) = (role["kind"].as_str(), role["name"].as_str()) {
            references.insert((kind.to_owned(), name.to_owned()));
        }
        // The volume that skein has bound a claim to is in a hidden field, not in `spec`.
        if referrer.is_claim()
            && let Some(volume) = fields.get("$volume").and_then(|value| value.as_str())
        {
            references.insert(("PersistentVolume".to_owned(), volume.to_owned()));
        }
        // Every object of a Compose project needs the Secret that records the project.
        if object["metadata"]["labels"][skein_values::compose::PROJECT_LABEL].is_string() {
            references.insert((SECRET.to_owned(), COMPOSE_RECORD.to_owned()));
        }
        References { referrer, references, claim_rules: ClaimRules::from_set(referrer, fields), object }
    }

    /// The kind and name of each object that the fields refer to.
    pub(crate) fn named(&self) -> impl Iterator<Item = (&str, &str)> {
        self.references.iter().map(|(kind, name)| (kind.as_str(), name.as_str()))
    }

    /// Whether the object refers to `other`.
    pub(crate) fn names(&self, other: &ObjectName) -> bool {
        let is_cluster_scoped = other.namespace.is_empty();
        if !is_cluster_scoped && other.namespace != self.referrer.namespace {
            return false;
        }
        if self.references.contains(&(other.short_kind().to_owned(), other.name.clone())) {
            return true;
        }
        other.is_claim() && self.is_claim_of_current_pod(other)
    }

    /// Whether the object is a StatefulSet, and `claim` belongs to one of the pods that it should have now.
    fn is_claim_of_current_pod(&self, claim: &ObjectName) -> bool {
        let Some(rules) = &self.claim_rules else { return false };
        rules.ordinal_of(self.referrer, claim).is_some_and(|ordinal| rules.ordinals().contains(&ordinal))
    }

    /// Rule 3: whether `other` selects the object's pods, or binds a role to the object.
    fn is_served_by(&self, other: &ObjectHistory) -> bool {
        let kind = other.name.short_kind();
        if !matches!(kind, "Service" | "NetworkPolicy" | "RoleBinding" | "ClusterRoleBinding") {
            return false;
        }
        let other_json = layout::unflatten(other.fields.iter());
        if self.referrer.short_kind() == "ServiceAccount" {
            return self.is_subject_of(&other_json, &other.name.namespace);
        }
        other.name.namespace == self.referrer.namespace && self.is_selected_by(kind, &other_json)
    }

    /// Whether the object, a ServiceAccount, is among the subjects of a role binding.
    fn is_subject_of(&self, binding: &Value, binding_namespace: &str) -> bool {
        skein_values::json::elements(&binding["subjects"]).any(|subject| {
            let namespace = subject["namespace"].as_str().unwrap_or(binding_namespace);
            subject["kind"] == "ServiceAccount"
                && subject["name"] == *self.referrer.name
                && namespace == self.referrer.namespace
        })
    }

    /// Whether `other`, a Service or a NetworkPolicy in the same namespace, selects the object's pods.
    pub(crate) fn is_selected_by(&self, kind: &str, other: &Value) -> bool {
        let pod = if self.referrer.short_kind() == "Pod" { &self.object } else { &self.object["spec"]["template"] };
        let selector = match kind {
            "Service" => &other["spec"]["selector"],
            _ => &other["spec"]["podSelector"]["matchLabels"],
        };
        let Some(selector) = selector.as_object() else { return false };
        pod.is_object() && selector.iter().all(|(key, value)| pod["metadata"]["labels"][key] == *value)
    }
}

/// Whether `skein user add` has made the object with these fields.
pub(super) fn is_of_user(fields: &FieldValues) -> bool {
    fields.contains_key(format!("metadata.labels[\"{USER_LABEL}\"]").as_str())
}

/// Adds the references that are anywhere within `value`.
fn collect_references(value: &Value, references: &mut BTreeSet<(String, String)>) {
    match value {
        Value::Array(elements) => {
            for element in elements {
                collect_references(element, references);
            }
        }
        Value::Object(fields) => {
            for (field, value) in fields {
                if let Some((_, kind)) = REFERENCES.iter().find(|(name, _)| name == field) {
                    references.extend(referenced_names(value).map(|name| ((*kind).to_owned(), name.to_owned())));
                }
                collect_references(value, references);
            }
        }
        _ => {}
    }
}

/// The names in a reference field, whose value is `"x"`, `{"name": "x"}`, or a list of either.
fn referenced_names(value: &Value) -> impl Iterator<Item = &str> {
    let elements = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    elements.iter().filter_map(|element| element.as_str().or(element["name"].as_str()))
}

impl History {
    /// Adjusts a plan after one of its steps was rejected. That step's object remains as it is, so the objects that it
    /// refers to must not be deleted. Nor may they be restored from a snapshot, since it would migrate their data
    /// again.
    pub fn spare_for(&self, rejected: &UndoStep, plan: &mut UndoPlan) {
        let Some(object) = self.current(&rejected.name) else { return };
        let uses = References::new(&object.name, &object.fields);
        let cancelled = plan.steps.extract_if(.., |step| {
            (step.action == UndoAction::Delete || step.brings_snapshot()) && uses.names(&step.name)
        });
        for step in cancelled {
            let message = format!("{} stays as it is: {} stays, and uses it", step.name, object.name);
            plan.left_alone.push(super::LeftAlone { name: Some(step.name), message });
        }
    }
}

/// An existing object, with the references that may keep other objects from being deleted.
struct Dependent<'a> {
    object: &'a ObjectHistory,
    /// Its references once the undo has been carried out.
    after_undo: References<'a>,
    /// The references in `after_undo` that the object already had before the operation.
    before_operation: References<'a>,
    /// Whether the operation created it, and the undo would not put an earlier definition in its place.
    is_created_by_operation: bool,
}

impl Dependent<'_> {
    /// Whether `other` must be kept if this object remains.
    fn needs(&self, other: &ObjectHistory) -> bool {
        if self.object.key == other.key {
            return false;
        }
        // Rules 1 and 2.
        if self.after_undo.names(&other.name) && (other.name.is_claim() || !self.before_operation.names(&other.name)) {
            return true;
        }
        // Rules 5 and 3.
        self.is_restricted_by(other) || (self.is_created_by_operation && self.after_undo.is_served_by(other))
    }

    /// Whether this is a workload, and `other` is one of the restrictions that `skein user add` put on its namespace.
    fn is_restricted_by(&self, other: &ObjectHistory) -> bool {
        let name = &self.object.name;
        matches!(other.name.short_kind(), "LimitRange" | "NetworkPolicy" | "ResourceQuota")
            && name.rank() == RestoreRank::Workload
            && name.namespace == other.name.namespace
            && is_of_user(&other.fields)
    }
}

impl<'a> UndoPlanner<'a> {
    /// Cancels the deletions that the rules forbid.
    pub(super) fn keep_what_is_used(&mut self) {
        let deleted = self.names(UndoAction::Delete);
        // References do not cross namespaces, except to a cluster-scoped object, whose namespace is empty.
        let namespaces: BTreeSet<&str> = deleted.iter().map(|name| &*name.namespace).collect();
        let users: Vec<Dependent> = self
            .live_objects()
            .filter(|object| namespaces.contains("") || namespaces.contains(&*object.name.namespace))
            .map(|object| self.user(object))
            .collect();

        // One at a time, because an object that is kept may need others in turn.
        while let Some((name, reason)) = self.next_to_keep(&users) {
            self.plan.steps.retain(|step| step.name != name);
            self.plan.leave(&name, format!("{name} is not deleted: {reason}"));
        }
    }

    /// Finds a planned deletion that the rules forbid. Returns the object's name and the reason.
    fn next_to_keep(&self, users: &[Dependent<'_>]) -> Option<(ObjectName, String)> {
        let doomed = self.going();
        let deleted = self.names(UndoAction::Delete);
        let doomed_keys: BTreeSet<_> = doomed.values().map(|object| &object.key).collect();
        let remaining: Vec<&Dependent> = users.iter().filter(|user| !doomed_keys.contains(&user.object.key)).collect();

        for object in doomed.values().copied() {
            let needed_by = remaining.iter().find(|user| user.needs(object));
            if deleted.contains(&object.name) {
                if let Some(user) = needed_by {
                    return Some((object.name.clone(), format!("{} stays, and uses it", user.object.name)));
                }
                continue;
            }

            // Rule 4: the object would only be deleted as a dependent, so the deletion to cancel is its owner's.
            let is_created_by_person = object.writes.iter().any(|write| write.is_creation && write.session.is_some());
            if needed_by.is_none() && !is_created_by_person {
                continue;
            }
            if let Some(owner) = owner_chain(object, &doomed).find(|owner| deleted.contains(&owner.name)) {
                return Some((owner.name.clone(), format!("it would take {} along", object.name)));
            }
        }
        None
    }

    /// The objects that the plan deletes, and the dependents that garbage collection would delete with them, by uid.
    pub(super) fn going(&self) -> BTreeMap<String, &'a ObjectHistory> {
        let mut doomed = BTreeMap::new();
        for name in self.names(UndoAction::Delete) {
            if let Some(object) = self.history.current(&name) {
                doomed.insert(self.uid_string(object), object);
            }
        }
        if doomed.is_empty() {
            return doomed;
        }

        // As in Kubernetes, a dependent is deleted once all of its owners are.
        let mut dependents: Vec<_> = self.live_objects().map(|object| (object, object.owners())).collect();
        dependents.retain(|(_, owners)| !owners.is_empty());
        while let Some(index) =
            dependents.iter().position(|(_, owners)| owners.iter().all(|owner| doomed.contains_key(owner)))
        {
            let (object, _) = dependents.swap_remove(index);
            doomed.insert(self.uid_string(object), object);
        }
        doomed
    }

    /// Warns of workloads whose pods have read a Secret or ConfigMap that the plan reverts. Unless the plan changes the
    /// workload too, nothing restarts those pods.
    pub(super) fn warn_of_running_pods(&mut self) {
        let reverted: Vec<ObjectName> =
            self.plan.steps.iter().filter(|step| needs_pod_restart(step)).map(|step| step.name.clone()).collect();
        if reverted.is_empty() {
            return;
        }
        for workload in self.live_objects() {
            let is_workload = matches!(workload.name.short_kind(), "Deployment" | "StatefulSet" | "DaemonSet");
            if !is_workload || self.plan.steps.iter().any(|step| step.key == workload.key) {
                continue;
            }
            let uses = References::new(&workload.name, &workload.fields);
            // A Compose service refers to its project's record, but no pod reads that Secret.
            let record = record_of(workload);
            for source in reverted.iter().filter(|source| uses.names(source) && record.as_ref() != Some(source)) {
                let workload = &workload.name;
                self.plan.warnings.push(format!(
                    "the pods of {workload} keep what they have read from {source} until they are restarted"
                ));
            }
        }
    }

    /// Works out an object's references, as they will be after the undo and as they were before the operation.
    fn user(&self, object: &'a ObjectHistory) -> Dependent<'a> {
        let step = self.plan.steps.iter().find(|step| {
            step.replaces.as_ref() == Some(&object.key) || (step.action == UndoAction::Change && step.key == object.key)
        });
        let fields_after_undo = step.map_or(&object.fields, |step| &step.desired);

        // Leave out each field that was last written by the operation or later.
        let later_writes: BTreeSet<_> =
            object.writes.iter().filter(|write| write.stamp >= self.operation.stamp).map(|write| write.id).collect();
        let mut older_fields = fields_after_undo.clone();
        older_fields.retain(|path, _| object.authors.get(path).is_none_or(|write| !later_writes.contains(write)));

        let was_created =
            object.writes.iter().any(|write| write.is_creation && Operation::from_write(write).id == self.operation.id);
        let is_replaced = step.is_some_and(|step| step.replaces.as_ref() == Some(&object.key));
        Dependent {
            object,
            after_undo: References::new(&object.name, fields_after_undo),
            before_operation: References::new(&object.name, &older_fields),
            is_created_by_operation: was_created && !is_replaced && !self.redefined.contains(&object.name),
        }
    }

    /// The objects that exist and are not being deleted, except those that controllers derive from others.
    fn live_objects(&self) -> impl Iterator<Item = &'a ObjectHistory> + use<'a> {
        self.history.objects.iter().filter(|object| {
            object.deleted_ms.is_none() && !object.fields.contains_key(DELETION_TIMESTAMP) && !is_derived(&object.key)
        })
    }

    fn uid_string(&self, object: &ObjectHistory) -> String {
        object.key.uid(&self.history.context.cluster).to_string()
    }
}

/// An object, its first owner, that owner's first owner and so on, as far as they are among `objects`.
fn owner_chain<'a>(
    object: &'a ObjectHistory,
    objects: &BTreeMap<String, &'a ObjectHistory>,
) -> impl Iterator<Item = &'a ObjectHistory> {
    // Owner references can form a cycle, hence the limit.
    std::iter::successors(Some(object), |dependent| objects.get(dependent.owners().first()?).copied())
        .take(objects.len())
}

/// Whether a step changes data of a Secret or ConfigMap that running pods will not pick up.
fn needs_pod_restart(step: &UndoStep) -> bool {
    step.action == UndoAction::Change
        && matches!(step.name.short_kind(), SECRET | "ConfigMap")
        && differences(&step.found, &step.desired).iter().any(|edit| edit.path.starts_with("data"))
        // The files that are copied into a Compose service are updated in the running container.
        && !step.desired.keys().any(|path| path.contains(skein_values::copied_files::VERSION_ANNOTATION))
}
