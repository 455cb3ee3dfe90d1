//! Keeps a Compose service's port closed where the firewall of its project's home would no longer guard it.
//!
//! 1. The owner of a project has written its rules on the project's home. A pod on a node that lacks the home's [`PortGuard`] gets no
//!    clients from outside the cluster, through any node, unless its Service is annotated as [public](crate::public::ANNOTATION).
//! 2. The home is often dead or removed when that matters, and only a node itself stores its report. So each node that has rules also
//!    writes them to a *record* in the cluster's state. The record has the node's name, as a project's home has, and outlives the node.
//! 3. The previous release reports no rules. Its projects and its pods are served as that release serves them.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::json;
use skein_crdt_state::{Kind, LeafEdit, NameKey, ObjectKey, ObjectState, Scalar, Store};
use skein_model::objects::NAMESPACE_KIND;
use skein_model::objects::source::{SourceData, SourceKind};
use skein_values::compose::COMPOSE_RECORD;

use crate::guard::{FirewallRuleset, FirewallStatus, PortGuard, PublishedPort};

/// The kind of the records of rule 2. The API does not serve it.
const RECORD_KIND: &str = "Firewall.skein.dev";
/// The ruleset as JSON. It is outside of `spec`, so that a large one becomes an external value.
const RULESET_LEAF: &str = "ruleset";
/// The key of a project's Secret that has its [`ProjectRecord`].
const PROJECT_RECORD_KEY: &str = "record";

/// The part of a Compose project's record that the network needs.
#[derive(Deserialize)]
struct ProjectRecord {
    home: Option<String>,
}

/// A project's home, with the rules that it has recorded last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuardedHome {
    pub node: Arc<str>,
    pub ruleset: Arc<FirewallRuleset>,
}

impl GuardedHome {
    /// The home's guard of a port, if another node lacks it.
    pub fn guard_missing_on(
        &self,
        node: &str,
        firewall: &FirewallStatus,
        port: PublishedPort,
    ) -> Option<PortGuard<'_>> {
        // The home's own record may lag behind its report.
        let guard = PortGuard::from_ruleset(&self.ruleset, port).filter(|_| *self.node != *node)?;
        (!guard.is_covered_by(PortGuard::from_ruleset(&firewall.ruleset, port).as_ref())).then_some(guard)
    }
}

/// The homes that have rules, by the namespaces of their projects.
pub type GuardedHomes = BTreeMap<Arc<str>, GuardedHome>;

/// Reads the records of the nodes and of the projects. A cluster without rules decrypts no Secret for that.
pub fn guarded_homes(store: &Store) -> GuardedHomes {
    let kind = Kind::new(RECORD_KIND);
    let records = store.live(&kind).filter_map(|record| Some((record.key().name(), ruleset_in(store, record)?)));
    let rulesets: BTreeMap<&str, Arc<FirewallRuleset>> = records
        .filter(|(_, ruleset)| !ruleset.chains.is_empty())
        .map(|(node, rules)| (node, Arc::new(rules)))
        .collect();
    let mut homes = GuardedHomes::new();
    for namespace in store.live(&Kind::new(NAMESPACE_KIND)).filter(|_| !rulesets.is_empty()) {
        let Some(node) = home_of(store, namespace.key()) else { continue };
        let Some(ruleset) = rulesets.get(node.as_str()).cloned() else { continue };
        homes.insert(namespace.key().name().into(), GuardedHome { node: node.into(), ruleset });
    }
    homes
}

/// Whether [`guarded_homes`] depends on an object.
pub fn affects_homes(key: &ObjectKey) -> bool {
    let kind = key.kind().as_str();
    [RECORD_KIND, NAMESPACE_KIND].contains(&kind)
        || (kind == SourceKind::Secret.as_str() && key.name() == COMPOSE_RECORD)
}

/// The write that brings a node's record up to date. `None`: it is, or the node has never had rules.
pub fn record_update(store: &Store, node: &str, ruleset: &FirewallRuleset) -> Option<(ObjectKey, LeafEdit)> {
    let name = NameKey::root(&Kind::new(RECORD_KIND), node);
    let key = store.current_incarnation(&name);
    let is_current = match key.as_ref().and_then(|key| store.object(key)) {
        Some(record) => ruleset_in(store, record).as_ref() == Some(ruleset),
        None => ruleset.chains.is_empty(),
    };
    (!is_current).then(|| {
        let edit = LeafEdit::set(RULESET_LEAF, Scalar::str(&json!(ruleset).to_string()));
        (key.unwrap_or_else(|| store.next_incarnation(&name)), edit)
    })
}

/// `None`: the value has not arrived yet, or is no ruleset.
fn ruleset_in(store: &Store, record: &ObjectState) -> Option<FirewallRuleset> {
    match store.resolve(record.key(), record.get(RULESET_LEAF)?) {
        Scalar::Str(text) | Scalar::External(text) => serde_json::from_str(&text).ok(),
        _ => None,
    }
}

/// `None`: the namespace has no project, or the project has no home.
fn home_of(store: &Store, namespace: &ObjectKey) -> Option<String> {
    let name = namespace.name_of_child(&Kind::new(SourceKind::Secret.as_str()), COMPOSE_RECORD);
    let secret = store.object(&store.current_incarnation(&name)?)?;
    let source = SourceData::from_kind(SourceKind::Secret, &store.json_of(secret));
    serde_json::from_slice::<ProjectRecord>(source.data.get(PROJECT_RECORD_KEY)?).ok()?.home
}
