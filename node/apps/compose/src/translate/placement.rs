//! Decides on which nodes a pod may run: from its placement constraints, its [ties](super), and the claims that it shares with other pods.

use std::collections::BTreeSet;

use serde_json::Value;

use super::manifest::{NodeRequirement, NodeSelectorTerm, PodVolume, PreferredTerm, SelectorOperator};
use super::{PodBuilder, Translator, at};
use crate::address::is_ingress;
use crate::cluster::owner_of;
use crate::names::HOSTNAME;
use crate::problem::below;

const ARCHITECTURE: &str = "kubernetes.io/arch";

impl Translator<'_> {
    /// `platform` and `deploy.placement.constraints`.
    pub(super) fn constrain(&mut self, pod: &mut PodBuilder, name: &str) {
        let service = self.service(name);
        if let Some(desired) = service.platform.split('/').nth(1) {
            require(pod, ARCHITECTURE, true, architecture(desired));
        }
        for (index, constraint) in service.deploy.placement.constraints.iter().enumerate() {
            let path = at(name, format!("deploy.placement.constraints.{index}"));
            let (key, value) = constraint.split_once("==").or(constraint.split_once("!=")).unwrap_or(("", ""));
            let (key, value, is_equal) = (key.trim(), value.trim(), constraint.contains("=="));
            match (key, key.strip_prefix("node.labels.")) {
                (_, Some(label)) => require(pod, label, is_equal, value),
                ("node.hostname", _) => require(pod, HOSTNAME, is_equal, value),
                ("node.platform.os", _) => require(pod, "kubernetes.io/os", is_equal, value),
                ("node.platform.arch", _) => require(pod, ARCHITECTURE, is_equal, architecture(value)),
                ("node.role", _) => self.warn(&path, "no effect: all machines are equal"),
                _ => self.reject(&path, "it takes node.hostname, node.labels.NAME or node.platform, with == or !="),
            }
        }
    }

    /// Gives all pods that are connected by claims the same claims, and the same machine if one of them needs one.
    ///
    /// Volumes that cannot move keep their pods together by themselves once they exist. Then no service is replaced because another's
    /// volume without a name is renewed, or because a profile is active this time.
    pub(super) fn place(&mut self, pods: &mut [PodBuilder]) {
        let may_move =
            !self.moved.is_empty() || self.objects.iter().any(|object| object["spec"]["storageClassName"].is_string());
        let is_usual = |pod: &PodBuilder| may_move || self.service(&pod.services[0]).profiles.is_empty();
        let (usual, others): (Vec<usize>, Vec<usize>) = (0..pods.len()).partition(|&index| is_usual(&pods[index]));
        let all = Vec::from_iter(0..pods.len());
        for (among, placed) in [(&usual, &usual), (&all, &others)] {
            for group in connected(pods, among) {
                let members = Vec::from_iter(group.iter().map(|&member| &pods[member]));
                let claims = members.iter().flat_map(|pod| &pod.claims).filter(|name| may_move || !name.contains("--"));
                let claims = BTreeSet::from_iter(claims.cloned());
                let tied = members.iter().find(|pod| !pod.ties.is_empty());
                let reason = tied.map(|pod| format!("a volume that it shares with {}", pod.services[0]));
                let node = self.node(&members);
                for member in group.into_iter().filter(|member| placed.contains(member)) {
                    self.place_one(&mut pods[member], &claims, reason.as_deref(), node.as_deref());
                }
            }
        }
    }

    fn place_one(
        &self,
        pod: &mut PodBuilder,
        claims: &BTreeSet<String>,
        reason: Option<&str>,
        node_name: Option<&str>,
    ) {
        for claim in claims {
            pod.add_volume(PodVolume::for_claim(claim));
        }
        // A service for every machine means each machine's own paths.
        if self.service(&pod.services[0]).is_global() && pod.claims.is_empty() {
            pod.ties.clear();
        } else if let Some(reason) = reason {
            pod.ties.extend(pod.ties.is_empty().then(|| (reason.to_owned(), None)));
            pod.spec.node_selector =
                Some(node_name.iter().map(|node| (HOSTNAME.to_owned(), (*node).to_owned())).collect());
        } else if !pod.claims.is_empty() || self.has_clients(pod) {
            self.prefer_home(pod);
        }
    }

    fn has_clients(&self, pod: &PodBuilder) -> bool {
        let is_its_ingress = |object: &Value| is_ingress(object) && owner_of(object) == Some(&pod.name);
        self.published.iter().any(|port| port.workload == pod.name) || self.objects.iter().any(is_its_ingress)
    }

    /// A volume that begins at home can later be mounted beside a path, and the home has the firewall rules for the project's clients.
    fn prefer_home(&self, pod: &mut PodBuilder) {
        let Some(home) = &self.setting.record.home else { return };
        let at_home =
            NodeRequirement { key: HOSTNAME.to_owned(), operator: SelectorOperator::In, values: [home.clone()] };
        let preference = NodeSelectorTerm { match_expressions: vec![at_home] };
        pod.spec.affinity.node_affinity.preferred = vec![PreferredTerm { weight: 100, preference }];
    }

    fn node(&mut self, group: &[&PodBuilder]) -> Option<String> {
        let mut found: Option<String> = None;
        for pod in group {
            let path = below("services", &pod.services[0]);
            for (reason, node) in &pod.ties {
                match (node.as_ref().or(self.setting.record.home.as_ref()), &found) {
                    (None, _) => {
                        // Only the dashboard deploys a project that has no home from its stored source.
                        let advice = if self.files.is_stored_source() {
                            "choose it under “Machine for bind mounts”"
                        } else {
                            "say which with --home MACHINE"
                        };
                        self.error(&path, format!("{reason} must be on one machine; {advice}"));
                    }
                    (Some(one), Some(other)) if one != other => {
                        self.error(&path, format!("{reason} is on {one}, but it must run on {other} too; change one"));
                    }
                    (Some(one), _) => found = Some(one.clone()),
                }
            }
        }
        found
    }
}

/// The groups of these pods that claims connect.
fn connected(pods: &[PodBuilder], among: &[usize]) -> Vec<Vec<usize>> {
    let mut seen = BTreeSet::new();
    let mut groups = Vec::new();
    for &first in among {
        let mut group = Vec::from_iter(seen.insert(first).then_some(first));
        let mut next = 0;
        while let Some(&member) = group.get(next) {
            let shares = |other: &usize| !pods[*other].claims.is_disjoint(&pods[member].claims);
            group.extend(among.iter().copied().filter(shares).filter(|other| seen.insert(*other)));
            next += 1;
        }
        groups.push(group);
    }
    groups
}

fn architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn require(pod: &mut PodBuilder, key: &str, is_equal: bool, value: &str) {
    let operator = if is_equal { SelectorOperator::In } else { SelectorOperator::NotIn };
    let [term] = &mut pod.spec.affinity.node_affinity.required.get_or_insert_default().node_selector_terms;
    term.match_expressions.push(NodeRequirement { key: key.to_owned(), operator, values: [value.to_owned()] });
}
