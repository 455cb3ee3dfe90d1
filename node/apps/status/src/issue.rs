//! An issue and its kinds.
//!
//! To add a kind, give it a row in `kinds!`, build it with [`Issue::new`] in a module of its own, and list that module in
//! [`ClusterStatus::from_inputs`](crate::ClusterStatus::from_inputs). If a failed machine can cause it, add a rule to `causes.rs`.

use serde::{Deserialize, Serialize};

use super::{ObjectRef, Remedy, Severity};
use crate::NodeSummary;

macro_rules! kinds {
    ($($kind:ident => $prefix:literal,)*) => {
        /// What sort of issue it is.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "camelCase")]
        pub enum IssueKind {
            $($kind,)*
            /// A kind that only a later release knows.
            #[default]
            #[serde(other)]
            Unknown,
        }

        impl IssueKind {
            /// How its ids begin. Records of sent alerts have the ids, so a prefix never changes.
            const fn prefix(self) -> &'static str {
                match self {
                    $(Self::$kind => $prefix,)*
                    Self::Unknown => "unknown",
                }
            }
        }
    };
}

kinds! {
    Membership => "membership",
    NoMajority => "majority",
    Unreachable => "unreachable",
    Clone => "clone",
    DaemonRestart => "restart",
    MachineFault => "machine",
    DiskFull => "disk",
    DiskRepairs => "repairs",
    SetAside => "set aside",
    Trash => "trash",
    SecondFolders => "second folders",
    Clock => "clock",
    Firewall => "dns",
    NoEngine => "engine",
    MemoryLimitsIgnored => "memory",
    SlowStarts => "gate",
    Freezer => "freezer",
    LogFiles => "log files",
    Graphs => "graphs",
    Images => "images",
    StateLimit => "state limit",
    StateMemory => "memory for state",
    DockerTwin => "twin",
    StaleMount => "stale mount",
    ChangedOriginal => "changed original",
    StaleCopy => "stale copy",
    TwoWriters => "two writers",
    Witness => "witness",
    Link => "link",
    DuplicateAddress => "duplicate",
    SoleRelay => "relay",
    Upgrade => "upgrade",
    FileServer => "server",
    EngineNetwork => "engine network",
    Workload => "workload",
    Operation => "operation",
    Release => "release",
    Lease => "lease",
    VolumeReplicas => "claim",
    VolumeProblem => "problem",
    VolumeFull => "full",
    VolumeDeleted => "deleted",
    Snapshot => "snapshot",
    WriteRefused => "refused",
    Conflict => "conflict",
    Finalizers => "held",
    StrictAccount => "strict",
    LocalReads => "reads",
    Admission => "admission",
    Webhook => "webhook",
    DormantObjects => "dormant",
    MissingContent => "missing",
    UserNamespace => "users",
    Credential => "credential",
    Service => "service",
    NetworkPolicy => "policy",
    Ingress => "ingress",
    ServerErrors => "server errors",
    Port => "port",
    PortsTakenOver => "ports taken over",
    Address => "address",
    NoPodNetwork => "network",
    Exposed => "exposed",
    Visited => "visited",
    MissingGuard => "guard",
    NoRelay => "no relay",
    ClosedProxyPort => "closed proxy port",
    Backups => "backups",
    Notifications => "notify",
}

impl IssueKind {
    /// The id of the issue of this kind about `subject`, which is empty if there is only one.
    pub fn id(self, subject: &str) -> String {
        if subject.is_empty() { self.prefix().to_owned() } else { format!("{} {subject}", self.prefix()) }
    }
}

/// Something that needs somebody. Texts that do not apply are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issue {
    /// Identifies the issue, and does not change while the issue lasts.
    pub id: String,
    pub kind: IssueKind,
    /// How bad it is.
    pub level: Severity,
    /// The object, if it is about one.
    #[serde(rename = "about")]
    pub object_ref: Option<ObjectRef>,
    /// The pod that shows it.
    pub pod: Option<String>,
    /// The names of the nodes that it is about, if it has no single object.
    #[serde(rename = "machines", default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// What is wrong.
    pub title: String,
    /// Why.
    pub detail: String,
    /// The output of the pod's failed probe. An application wrote it, so alerts leave it out.
    #[serde(rename = "probeOutput", default, skip_serializing_if = "Option::is_none")]
    pub probe_output: Option<String>,
    /// What to do.
    pub advice: String,
    /// The next step.
    pub remedy: Remedy,
    /// The remedy as a shell command. [`ClusterStatus::from_inputs`](crate::ClusterStatus::from_inputs) fills it in.
    pub command: String,
    /// For a Service's issue, the names of the Ingresses that route to the Service.
    pub ingresses: Vec<String>,
    /// The id of the issue that causes this one, and below which it is shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// How many issues it causes, including those beyond [`MAX_ISSUES`](crate::MAX_ISSUES).
    pub effects: usize,
}

impl Issue {
    /// An issue without a level or texts. See [`IssueKind::id`] for `subject`.
    pub fn new(kind: IssueKind, subject: &str) -> Self {
        Issue { id: kind.id(subject), kind, ..Issue::default() }
    }

    pub(super) fn is_in_namespace(&self) -> bool {
        self.object_ref.as_ref().is_some_and(|object_ref| !object_ref.namespace.is_empty())
    }

    /// Takes away advice that its reader could not follow.
    pub(super) fn leave_to_administrator(&mut self) {
        "Ask the cluster's administrator to fix this.".clone_into(&mut self.advice);
        self.remedy = Remedy::None;
    }
}

/// The object that an issue of this machine is about.
pub(super) fn object_ref(node: &NodeSummary) -> ObjectRef {
    let name = node.name.clone();
    ObjectRef { kind: "Node".to_owned(), namespace: String::new(), path: format!("/api/v1/nodes/{name}"), name }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kinds_and_remedies_of_a_later_release_are_read() {
        let issue = json!({
            "id": "a", "kind": "later", "level": "error", "title": "", "detail": "", "advice": "", "command": "skein later",
            "remedy": {"action": "later", "argument": 1}, "ingresses": [], "effects": 0,
        });
        let issue: Issue = serde_json::from_value(issue).expect("it is readable");
        assert_eq!((issue.kind, issue.remedy), (IssueKind::Unknown, Remedy::None));
    }
}
