//! Replicated volumes as tests and measurements see them: claims and their pods in the namespace `default`, where the replicas
//! are, and the processes that serve them.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::cluster::Cluster;
pub use crate::cluster::all_vote;
use crate::failure::{LabError, LabResult, ensure};
use crate::lab::{Host, output};
use crate::leftovers;
use crate::manifests::core;
use crate::wait::eventually;

/// The annotation that chooses the nodes of a claim's replicas.
pub const REPLICAS_ON: &str = "skein.dev/copies-on";
/// The verb of the process that keeps a held volume's device open.
pub const KEEPER: &str = "__volume-keeper";
/// The verb of the process that serves a held volume.
pub const WORKER: &str = "__volume-worker";
/// The verb of the process that writes a node's replicas of volumes held elsewhere.
pub const RECEIVER: &str = "__volume-receiver";
/// How long anything may take that has no promised time: several leases, on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(90);

/// Where a volume is, as one member sees it. Nodes are given by the numbers of their hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumePlacement {
    /// The claim's uid.
    pub uid: String,
    /// Who holds it.
    pub primary: usize,
    /// Who has every flushed write, in ascending order.
    pub in_sync: Vec<usize>,
    /// Whether its claim has the condition `Replicated`, and not `Moving`.
    pub is_settled: bool,
}

impl VolumePlacement {
    /// Asks the member `at`.
    ///
    /// # Errors
    /// When it does not answer, or the claim has no volume yet.
    pub fn new(cluster: &Cluster, at: usize, name: &str) -> LabResult<Self> {
        let claim = cluster.api(at).get(&claim_path(name))?;
        let uid = claim["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
        let volume = cluster.api(at).get(&format!("/api/v1/persistentvolumes/pvc-{uid}"))?;
        let attribute = |key: &str| volume["spec"]["csi"]["volumeAttributes"][key].as_str().unwrap_or_default();
        let mut in_sync = attribute("whole").split(',').map(host_of).collect::<LabResult<Vec<usize>>>()?;
        in_sync.sort_unstable();
        let is_settled = has_condition(&claim, "Replicated") && !has_condition(&claim, "Moving");
        Ok(Self { uid, primary: host_of(attribute("holder"))?, in_sync, is_settled })
    }

    /// Waits until the member `at` shows exactly two in-sync replicas that stay where they are.
    ///
    /// # Errors
    /// When it does not in time.
    pub fn settled(cluster: &Cluster, at: usize, name: &str) -> LabResult<Self> {
        let check = || {
            let placement = Self::new(cluster, at, name)?;
            ensure(placement.is_settled && placement.in_sync.len() == 2, || format!("{placement:?}"))?;
            Ok(placement)
        };
        Ok(eventually(&format!("two whole copies of {name}"), PATIENCE, check)?.0)
    }

    /// A host with an in-sync replica that is not the primary.
    ///
    /// # Errors
    /// When there is none.
    pub fn other(&self) -> LabResult<usize> {
        let other = self.in_sync.iter().copied().find(|number| *number != self.primary);
        other.ok_or_else(|| LabError::new(format!("only the holder has a whole copy: {self:?}")))
    }

    /// Where a host has its replica, if it has one.
    pub fn image(&self, host: &Host) -> PathBuf {
        host.copies_directory().join(&self.uid).join("data")
    }
}

/// The number that a node's name ends with.
///
/// # Errors
/// When it ends with none.
pub fn host_of(node: &str) -> LabResult<usize> {
    let digits = node.trim_start_matches(|letter: char| !letter.is_ascii_digit());
    digits.parse().map_err(|_| LabError::new(format!("{node:?} is no node of the lab")))
}

/// Whether a condition of an object is true.
pub fn has_condition(object: &Value, kind: &str) -> bool {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == kind && condition["status"] == "True")
}

/// Where the API has a claim.
pub fn claim_path(name: &str) -> String {
    core("default", &format!("persistentvolumeclaims/{name}"))
}

/// A claim of the class `copies`, on the nodes that `on` names if it is not empty.
pub fn claim(name: &str, size: &str, on: &str) -> Value {
    let annotations = if on.is_empty() { json!({}) } else { json!({REPLICAS_ON: on}) };
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name, "annotations": annotations},
        "spec": {"storageClassName": "copies", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}},
    })
}

/// A pod's volume that is called as its claim.
pub fn volume(claim: &str) -> Value {
    json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}})
}

/// A container that runs a shell script, with `volume` at /data.
pub fn container(name: &str, image: &str, script: &str, volume: &str) -> Value {
    json!({
        "name": name, "image": image, "imagePullPolicy": "IfNotPresent", "command": ["sh", "-c", script],
        "volumeMounts": [{"name": volume, "mountPath": "/data"}],
    })
}

/// A StatefulSet of one pod, which runs on one of `nodes`.
pub fn stateful_set(name: &str, containers: &[Value], volumes: &[Value], nodes: &[&str]) -> Value {
    let among = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": nodes}]});
    let pod = json!({
        "containers": containers, "volumes": volumes, "terminationGracePeriodSeconds": 5,
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [among]}}},
    });
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod});
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name},
        "spec": {"serviceName": name, "replicas": 1, "selector": {"matchLabels": {"app": name}}, "template": template},
    })
}

/// Applies an object with kubectl at the member `at`.
///
/// # Errors
/// When it is rejected: what kubectl said.
pub fn apply(cluster: &Cluster, at: usize, object: &Value) -> LabResult<()> {
    cluster.kubectl_output(at, &["apply", "-f", "-"], &object.to_string()).map(drop)
}

/// Runs a shell script in the container `name` of a StatefulSet's pod, and returns what it printed.
///
/// # Errors
/// When it fails, or has not ended after five minutes.
pub fn exec(cluster: &Cluster, at: usize, (set, name): (&str, &str), script: &str) -> LabResult<String> {
    let kubectl = cluster.kubectl(at)?;
    // No signal ends a process that waits for a stalled volume, so the limit is on kubectl.
    let mut command = Command::new("timeout");
    command.args(["--signal=KILL", "300"]).arg(kubectl.get_program()).args(kubectl.get_args());
    command.envs(kubectl.get_envs().filter_map(|(key, value)| Some((key, value?))));
    command.arg("exec").arg(format!("{set}-0")).args(["-c", name, "--", "sh", "-c", script]);
    printed(&mut command).map_err(|failure| failure.while_doing(format!("in {set}-0, `{script}`")))
}

/// Runs a command that must succeed, and returns what it printed.
///
/// # Errors
/// On a non-zero exit, with its output.
pub fn printed(command: &mut Command) -> LabResult<String> {
    let ended = output(command.stdin(Stdio::null()))?;
    let text = String::from_utf8_lossy(&ended.stdout).trim().to_owned();
    ensure(ended.status.success(), || format!("{}: {text} {}", ended.status, String::from_utf8_lossy(&ended.stderr)))?;
    Ok(text)
}

/// The processes of a host that skein started with one of `verbs`.
pub fn processes(host: &Host, verbs: &[&str]) -> Vec<Pid> {
    let has_verb = |pid: &Pid| {
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split('\0').nth(1).is_some_and(|verb| verbs.contains(&verb))
    };
    leftovers::living_in(&host.netns).into_iter().filter(has_verb).collect()
}

/// Diagnostics for a failed test: [`Cluster::evidence`], what each member says of `claims`, and the logs of the volumes.
pub fn evidence(cluster: &mut Cluster, claims: &[&str]) -> String {
    let mut parts = vec![cluster.evidence()];
    for number in cluster.members() {
        for claim in claims {
            let error = cluster.daemon(number).start().skein_output(&["why", &format!("pvc/{claim}")]);
            parts.push(format!("   h{number}, of {claim}: {}", error.unwrap_or_else(|failure| failure.to_string())));
        }
        parts.push(format!("   the volumes' logs of h{number}:\n{}", cluster.lab().host(number).volume_logs()));
    }
    parts.join("\n")
}
