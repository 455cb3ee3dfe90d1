//! Is all well, and if not, what to do: the answer of `/skein/v1/status`, made from the objects that a user may see.

mod accounts;
mod admission;
mod backups;
mod capacity;
mod causes;
mod checkup;
mod claims;
mod clones;
mod credentials;
mod custom;
mod disk_users;
mod disks;
pub mod drill;
mod endpoint_checks;
mod engine_network;
pub mod entry_points;
mod exposed;
mod failed_releases;
pub mod guards;
pub mod health;
mod held;
mod ingresses;
mod isolation;
mod issue;
mod issues;
mod links;
mod log_files;
pub mod membership;
mod merge;
mod nodes;
mod notifications;
pub mod notify;
pub mod operations;
mod originals;
mod outdated;
mod pod;
pub mod releases;
mod remedy;
mod restarts;
pub mod rollout;
pub mod server_errors;
mod services;
mod shares;
mod sites;
mod stale_files;
#[cfg(test)]
mod tests;
mod unfinished;
pub mod votes;
mod words;
mod workloads;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skein_values::volume_replicas::VolumeRemedy;
pub use skein_wire::{BadLink, Carrier, PeerLocation};

pub use self::accounts::StrictAccount;
pub use self::admission::UnadmittedWorkload;
pub use self::backups::{BackupStatus, RestoreStatus};
pub use self::causes::ReplicaPlacement;
pub use self::checkup::{
    AddressState, ClockOffset, ClosedPort, DeadEnd, DeadServer, DiskUsage, NodeCheckup, Quarantined, SecondDir,
};
pub use self::claims::ClaimStatus;
pub use self::clones::RejectedClone;
pub use self::credentials::ExpiringCredential;
pub use self::disk_users::{DiskUser, DiskUserKind};
pub use self::held::TerminatingObject;
pub use self::ingresses::{BackendStatus, IngressStatus};
pub use self::issue::{Issue, IssueKind};
pub use self::links::{DuplicateAddress, explain_links};
pub use self::merge::{ApplicationConflict, FieldConflict, MergedValue};
pub use self::nodes::FailedPart;
pub use self::notifications::FailingTarget;
pub use self::originals::{StaleFinding, StaleUse};
pub use self::remedy::Remedy;
pub use self::services::{EndpointCount, ServiceStatus};
pub use self::sites::SiteInputs;
pub use self::stale_files::{StaleFile, StaleFileCause};
use self::words::count;
pub use self::workloads::is_workload;

/// The most issues in an answer; the headline counts all that no other causes. Those come first: of machines, then the worst.
pub const MAX_ISSUES: usize = 100;
/// The most names in [`ClusterStatus::uncopied_images`]. Further ones are listed as these get their replicas.
pub const MAX_UNCOPIED_IMAGES: usize = 10;

/// A reference to an object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRef {
    /// Its kind, such as `Deployment`.
    pub kind: String,
    /// Its namespace; empty if it has none.
    pub namespace: String,
    pub name: String,
    /// Its path in the API.
    pub path: String,
}

/// Something that keeps an Ingress from working as written.
#[derive(Debug, Clone)]
pub struct IngressProblem {
    /// The reason of its event.
    pub reason: &'static str,
    /// Part of a sentence.
    pub message: String,
    /// Whether the Ingress answers 503 on purpose.
    pub is_withheld: bool,
}

/// The inputs from which a status is computed.
#[derive(Debug, Default)]
pub struct StatusInputs {
    /// The time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The machine that answers.
    pub node: String,
    /// The user who asks.
    pub user: String,
    /// Whether that user has only some namespaces, and so can repair nothing beyond them.
    pub is_confined: bool,
    /// The namespaces that `skein user add` has made.
    pub user_namespaces: BTreeSet<String>,
    /// The leader that it follows.
    pub leader: Option<LeaderStatus>,
    /// Each machine's API address, by name.
    pub addresses: BTreeMap<String, String>,
    pub nodes: Vec<Arc<Value>>,
    /// The first part that has failed on each machine that has one, by the machine's name.
    pub failed_parts: BTreeMap<String, FailedPart>,
    /// The pods, workloads, claims, Services, webhooks and Ingresses that the user may list. Only Ingresses that skein serves count.
    pub objects: Vec<(ObjectRef, Arc<Value>)>,
    /// The other Ingresses that the user may list.
    pub foreign_ingresses: Vec<(ObjectRef, Arc<Value>)>,
    /// The namespaces whose Services are not among `objects`, because the user may not see them or what they select.
    pub hidden_service_namespaces: BTreeSet<String>,
    /// The applications in conflict.
    pub conflicts: Vec<ApplicationConflict>,
    /// Their fields with concurrent values.
    pub merges: Vec<FieldConflict>,
    /// For each custom kind with objects that no definition serves: the name of the definition that would, and their number.
    pub dormant: Vec<(String, usize)>,
    /// For each custom kind with objects whose content has not arrived: the first, and their number.
    pub missing: Vec<(ObjectRef, usize)>,
    /// What is wrong with Ingresses on every machine alike.
    pub ingress_problems: Vec<(ObjectRef, IngressProblem)>,
    /// What helps each replicated claim that is lost or has a problem, by namespace and name.
    pub remedies: BTreeMap<(String, String), VolumeRemedy>,
    /// Where the replicas of each replicated claim are, by namespace and name.
    pub replicas: BTreeMap<(String, String), ReplicaPlacement>,
    /// Why each claim has got no snapshot before a recent update, by its namespace and name.
    pub failed_snapshots: BTreeMap<(String, String), String>,
    /// The node of each PersistentVolume that only one node can mount, by the volume's name.
    pub volume_nodes: BTreeMap<String, String>,
    /// The message of each pod's latest failed probe, by the pod's uid.
    pub probe_failures: BTreeMap<String, String>,
    /// How many endpoints each Service has, by namespace and name.
    pub endpoint_counts: BTreeMap<(String, String), EndpointCount>,
    /// The Services that have endpoints, ready or not, by namespace and name.
    pub with_endpoints: BTreeSet<(String, String)>,
    /// The Services that have ready endpoints, by namespace and name.
    pub with_ready_endpoints: BTreeSet<(String, String)>,
    /// The findings of the reachable machines, by name.
    pub checkups: BTreeMap<String, NodeCheckup>,
    /// The events that say that a controller's write was rejected, each with the object concerned.
    pub rejected_writes: Vec<(ObjectRef, Arc<Value>)>,
    /// `None`: there are no backups, or the user may not know of them.
    pub backups: Option<BackupStatus>,
    /// The targets of notifications that keep failing, if the user may know of them.
    pub failing_targets: Vec<FailingTarget>,
    /// The kubeconfigs in use that end soon, as far as the user may know of them.
    pub expiring_credentials: Vec<ExpiringCredential>,
    /// Where the machines are.
    pub sites: SiteInputs,
    /// The ServiceAccounts that need a majority.
    pub strict_accounts: Vec<StrictAccount>,
    /// Whether the machine that answers rejects them now.
    pub lacks_majority: bool,
    /// For how long each announced restart of a daemon is still waited for, by its machine.
    pub restarts: BTreeMap<String, std::time::Duration>,
    /// The workloads and pods that await admission, or would be rejected now.
    pub unadmitted: Vec<UnadmittedWorkload>,
    /// The objects of any kind that finalizers hold.
    pub held: Vec<TerminatingObject>,
    /// The latest operation of each project and machine that the user may see.
    pub operations: Vec<operations::OperationStatus>,
    /// The recent releases of each project that the user may see.
    pub releases: Vec<releases::ProjectReleases>,
    /// The names of the unreachable members, by id.
    pub unreachable_members: std::collections::BTreeMap<String, String>,
    /// The voters and the witness.
    pub votes: votes::VoterStatus,
    /// What the reachable machines report about their firewalls, by name.
    pub firewalls: BTreeMap<String, guards::HostFirewall>,
    /// What firewalls mean for the ports of the Compose services that the user may see.
    pub port_findings: Vec<guards::PortFinding>,
}

impl StatusInputs {
    /// During an election, the last leader's majority is assumed to last.
    fn has_majority(&self) -> bool {
        self.leader.as_ref().is_none_or(|leader| leader.quorate)
    }

    fn for_kind(&self, kind: &'static str) -> impl Iterator<Item = (&ObjectRef, &Value)> {
        self.objects
            .iter()
            .filter(move |(object_ref, _)| object_ref.kind == kind)
            .map(|(object_ref, object)| (object_ref, &**object))
    }
}

/// How bad something is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something does not run.
    Error,
    /// It runs, and wants a look.
    Warning,
    /// Nothing is wrong.
    #[default]
    Ok,
}

/// How a pod or a workload is, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HealthState {
    /// It needs somebody.
    Bad,
    /// Its machine is unreachable.
    Gone,
    /// It starts or stops.
    Busy,
    /// It is ready.
    Ok,
    /// It is not meant to run now.
    Done,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderStatus {
    pub name: String,
    /// Whether a majority of the voters backs it.
    pub quorate: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSummary {
    pub name: String,
    /// `member` or `observer`.
    pub role: String,
    /// Whether the machine that answers reaches it.
    pub reachable: bool,
    /// Whether it can run pods.
    pub ready: bool,
    /// Whether it takes no new pods.
    pub cordoned: bool,
    /// What the above amounts to. A node of 0.6 reports none.
    #[serde(default)]
    pub state: Option<HealthState>,
    /// The `state` in a few words, such as `asleep`.
    #[serde(default)]
    pub word: String,
    /// Since when it is unreachable, in RFC 3339.
    pub since: Option<String>,
    /// Its API's address and port; empty if unknown.
    pub api: String,
    /// Its daemon's version.
    pub version: String,
    /// Its architecture, such as `arm64`; empty if unknown.
    pub architecture: String,
    /// How many of the visible pods are on it and have not ended.
    pub pods: usize,
    /// The disk of its data directory, if it is reachable and has measured it.
    pub disk: Option<DiskUsage>,
    /// Where it is.
    #[serde(flatten)]
    pub place: PeerLocation,
}

/// A replicated volume that is mounted. Other volumes share a machine's disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeStatus {
    /// Its claim.
    #[serde(rename = "about")]
    pub object_ref: ObjectRef,
    /// How full it is.
    pub fill: DiskUsage,
}

/// What a user created to run pods, or a pod without an owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadStatus {
    /// Which.
    #[serde(rename = "about")]
    pub object_ref: ObjectRef,
    /// How many pods are ready; of a Job, have succeeded.
    pub ready: u64,
    /// How many should be.
    #[serde(rename = "wanted")]
    pub desired: u64,
    /// The workload's health.
    pub state: HealthState,
    /// The workload's `state` in a few words, such as `starting`.
    pub word: String,
    /// Its first container's image.
    pub image: String,
    /// Its pods, the worst first.
    pub pods: Vec<PodSummary>,
    /// The Compose project of which it is a service, by its namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}

/// A pod of a workload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodSummary {
    pub name: String,
    /// Its machine; empty while it has none.
    #[serde(rename = "machine")]
    pub node: String,
    /// The pod's health.
    pub state: HealthState,
    /// The pod's `state` in a few words, such as `finished`.
    pub word: String,
    /// How often its containers were restarted.
    pub restarts: u64,
    /// The output of the probe that keeps it from being ready.
    #[serde(rename = "probeOutput", default, skip_serializing_if = "Option::is_none")]
    pub probe_output: Option<String>,
}

/// The cluster as one machine sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The name of the node whose view this is.
    #[serde(rename = "machine")]
    pub node: String,
    /// The user who asked.
    pub user: String,
    /// The level of the worst issue.
    pub level: Severity,
    /// Whether all is well, in a sentence.
    pub headline: String,
    /// What runs, and who leads.
    pub summary: String,
    /// The leader; `None` during an election.
    pub leader: Option<LeaderStatus>,
    /// The machines, by name.
    #[serde(rename = "machines")]
    pub nodes: Vec<NodeSummary>,
    /// The links within a site that are not sound.
    pub links: Vec<BadLink>,
    /// The workloads, by namespace and name.
    pub workloads: Vec<WorkloadStatus>,
    /// See [`MAX_ISSUES`].
    #[serde(rename = "troubles")]
    pub issues: Vec<Issue>,
    /// The merges among the issues.
    pub merges: Vec<FieldConflict>,
    /// How full volumes are, by namespace and name.
    pub volumes: Vec<VolumeStatus>,
    /// The health of each claim.
    #[serde(default)]
    pub claims: Vec<ClaimStatus>,
    /// Whether pods are ready behind each Service.
    #[serde(default)]
    pub services: Vec<ServiceStatus>,
    /// Whether each Ingress's routes lead anywhere.
    #[serde(default)]
    pub ingresses: Vec<IngressStatus>,
    /// How old the last good backup is, and which volumes no backup covers; empty if there are no backups.
    pub backup: String,
    /// The first thing that would stop if one machine or site were lost, in a sentence. It is no issue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub would_stop: Option<String>,
    /// The images that no registry has, and that wait for their second replica. That is no issue unless it fails.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uncopied_images: Vec<String>,
    /// Which of two machines may be lost, in a sentence or two. It is no issue.
    #[serde(rename = "two_machines", default, skip_serializing_if = "Option::is_none")]
    pub two_nodes: Option<String>,
    /// The ports that firewall rules keep some machines from serving, each in sentences. They are no issues.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guarded_ports: Vec<String>,
    /// The voters and how the witness answers each, if there is a witness.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub votes: Option<votes::VoterStatus>,
}

impl ClusterStatus {
    /// Takes time in proportion to the objects.
    pub fn from_inputs(mut inputs: StatusInputs) -> Self {
        let machines = nodes::from_inputs(&inputs);
        let (mut troubles, mut others) = (nodes::issues(&inputs, &machines), Vec::new());
        troubles.extend(inputs.votes.issue());
        troubles.extend(clones::issues(&inputs, &machines));
        troubles.extend(outdated::issue(&inputs));
        troubles.extend(outdated::unfinished_upgrade(&inputs));
        troubles.extend(links::issues(&inputs));
        troubles.extend(sites::issues(&inputs));
        troubles.extend(shares::issues(&inputs));
        troubles.extend(guards::issues(&inputs));
        troubles.extend(engine_network::issues(&inputs));
        let workloads = workloads::from_inputs(&inputs, &mut others);
        let volumes = issues::volumes(&inputs);
        others.extend(issues::for_others(&inputs, &volumes));
        others.extend(held::issues(&inputs, &others));
        others.extend(unfinished::issues(&inputs));
        others.extend(failed_releases::issues(&inputs));
        others.extend(accounts::issues(&inputs, &machines));
        others.extend(admission::issues(&inputs));
        others.extend(admission::dead_webhooks(&inputs));
        others.extend(custom::issues(&inputs));
        others.extend(endpoint_checks::issues(&inputs));
        others.extend(server_errors::issues(&inputs));
        others.extend(isolation::issues(&inputs));
        others.extend(writers::issues(&inputs));
        others.extend(inputs.backups.as_ref().and_then(|backups| backups.issue(inputs.now_ms)));
        others.extend(inputs.expiring_credentials.iter().map(|credential| credential.issue(inputs.now_ms)));
        others.extend(inputs.failing_targets.iter().map(FailingTarget::issue));
        troubles.sort_by_key(|issue| issue.level);
        others.sort_by_key(|issue| issue.level);
        troubles.append(&mut others);
        causes::link(&inputs, &machines, &mut troubles);
        troubles.sort_by_key(|issue| issue.cause.is_some());
        for issue in &mut troubles {
            if inputs.is_confined && !issue.is_in_namespace() {
                issue.leave_to_administrator();
            }
            issue.command = issue.remedy.command();
        }
        let level = troubles.iter().map(|issue| issue.level).min().unwrap_or_default();
        let headline = match troubles.iter().filter(|issue| issue.cause.is_none()).count() {
            0 => "All is well.".to_owned(),
            1 => "1 thing needs a look.".to_owned(),
            many => format!("{many} things need a look."),
        };
        let services = services::from_inputs(&inputs, &troubles);
        let ingresses = ingresses::from_inputs(&inputs, &services, &troubles);
        troubles.truncate(MAX_ISSUES);
        inputs.merges.retain(|merge| troubles.iter().any(|issue| issue.id == merge.id));
        ClusterStatus {
            level,
            guarded_ports: guards::notes(&inputs),
            claims: claims::from_inputs(&inputs, &machines),
            services,
            ingresses,
            summary: summary(&inputs, &machines) + &issues::single_replica_note(&inputs),
            backup: inputs.backups.as_ref().map_or_else(String::new, |backups| backups.summary(inputs.now_ms)),
            node: inputs.node,
            user: inputs.user,
            leader: inputs.leader,
            merges: inputs.merges,
            links: inputs.sites.links,
            headline,
            nodes: machines,
            workloads,
            volumes,
            issues: troubles,
            would_stop: None,
            uncopied_images: Vec::new(),
            two_nodes: inputs.votes.two_node_advice().filter(|_| inputs.votes.has_majority && !inputs.is_confined),
            votes: inputs.votes.witness.is_some().then_some(inputs.votes),
        }
    }

    /// The issues that `cause` causes, as far as they are listed.
    pub fn effects_of<'a>(&'a self, cause: &'a Issue) -> impl Iterator<Item = &'a Issue> {
        self.issues.iter().filter(|issue| issue.cause.as_ref() == Some(&cause.id))
    }

    /// Takes the images that wait for their second replica, up to [`MAX_UNCOPIED_IMAGES`].
    pub fn set_uncopied_images(&mut self, names: impl IntoIterator<Item = String>) {
        self.uncopied_images = names.into_iter().take(MAX_UNCOPIED_IMAGES).collect();
    }

    /// Whether all is well and nothing starts, on more than one machine. Only then is it of interest what a loss would stop.
    pub fn is_at_rest(&self) -> bool {
        let is_busy = self.workloads.iter().any(|workload| workload.state == HealthState::Busy);
        self.level == Severity::Ok && self.nodes.len() > 1 && !is_busy
    }
}

fn summary(inputs: &StatusInputs, nodes: &[NodeSummary]) -> String {
    let reached: Vec<&NodeSummary> = nodes.iter().filter(|node| node.reachable).collect();
    let pods = count(reached.iter().map(|node| node.pods).sum(), "pod");
    let awake = nodes.iter().filter(|node| !node.is_asleep()).count();
    let runs = match (reached.len(), awake) {
        (1, 1) => format!("1 machine runs {pods}."),
        (some, all) if some == all => format!("{all} machines run {pods}."),
        (some, all) => format!("{} reaches {some} of {all} machines, with {pods}.", inputs.node),
    };
    let sleepers = sites::sleepers(nodes);
    match &inputs.leader {
        Some(leader) => format!("{runs}{sleepers} {} leads.", leader.name),
        None => format!("{runs}{sleepers} A leader is being elected."),
    }
}
