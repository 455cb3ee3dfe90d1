//! Pods that run on their container engine's network although their machine has the pod network. They began before it had, and are not
//! restarted for that.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde_json::Value;
use skein_values::json::text;

use super::words::{condition, list};
use super::{Level, StatusInputs, Trouble, TroubleKind};

pub(super) fn troubles(inputs: &StatusInputs) -> Vec<Trouble> {
    let subnets: BTreeMap<&str, Subnet> =
        inputs.nodes.iter().filter_map(|node| Some((text(&node["metadata"]["name"]), subnet_of(node)?))).collect();
    let mut outside: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (about, pod) in inputs.of_kind("Pod") {
        let machine = text(&pod["spec"]["nodeName"]);
        let Some((subnet, address)) = subnets.get(machine).zip(address_of(pod)) else { continue };
        if *subnet != Subnet::of(address) {
            outside.entry(machine).or_default().push(about.title());
        }
    }
    outside.into_iter().map(|(machine, pods)| trouble(machine, &pods)).collect()
}

/// A machine's subnet, which has 24 bits.
#[derive(PartialEq, Eq)]
struct Subnet(u32);

impl Subnet {
    fn of(address: Ipv4Addr) -> Self {
        Subnet(address.to_bits() >> 8)
    }
}

/// `None` if the machine has no pod network or is not ready, which are troubles of their own.
fn subnet_of(node: &Value) -> Option<Subnet> {
    if condition(node, "NetworkUnavailable")["status"] != "False" || condition(node, "Ready")["status"] != "True" {
        return None;
    }
    let (first, _) = text(&node["spec"]["podCIDR"]).split_once('/')?;
    first.parse().ok().map(Subnet::of)
}

/// `None` unless the pod is ready and has an address of its own. One that is starting again may still show its last one.
fn address_of(pod: &Value) -> Option<Ipv4Addr> {
    let is_stopping = pod["metadata"]["deletionTimestamp"].is_string();
    if is_stopping || pod["spec"]["hostNetwork"] == true || condition(pod, "Ready")["status"] != "True" {
        return None;
    }
    text(&pod["status"]["podIP"]).parse().ok()
}

fn trouble(machine: &str, pods: &[String]) -> Trouble {
    let pods: Vec<&str> = pods.iter().map(String::as_str).collect();
    Trouble {
        level: Level::Warning,
        title: format!("{machine} has pods outside the pod network."),
        detail: format!("Services, NetworkPolicies and other machines do not reach {}.", list(&pods)),
        advice: "A pod that began before its machine had the pod network stays on the engine's. Replace such pods."
            .to_owned(),
        ..Trouble::new(TroubleKind::EngineNetwork, machine)
    }
}
