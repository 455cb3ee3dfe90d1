//! Where the machines are, how they are reached, and what is fragile about that.

use std::collections::{BTreeMap, BTreeSet};

use super::words::list;
use super::{Level, Machine, PeerLocation, Remedy, StatusInputs, Trouble, TroubleKind};

/// The status inputs that concern sites.
#[derive(Debug, Clone, Default)]
pub struct SiteInputs {
    /// By machine.
    pub places: BTreeMap<String, PeerLocation>,
    /// A machine without which two others would have no link.
    pub sole_relay: Option<String>,
    /// What is wrong between reachable machines of one site.
    pub links: Vec<skein_wire::BadLink>,
    /// The machines whose address another device has.
    pub duplicates: Vec<super::Duplicate>,
    /// The TCP ports behind the moving addresses that peers cannot connect to, by machine.
    pub closed_ports: BTreeMap<String, BTreeSet<u16>>,
}

impl Machine {
    /// Whether it roams and is absent, which is no trouble.
    #[must_use]
    pub fn is_asleep(&self) -> bool {
        self.place.roams && !self.reachable
    }
}

impl StatusInputs {
    pub(super) fn roams(&self, machine: &str) -> bool {
        self.sites.places.get(machine).is_some_and(|place| place.roams)
    }
}

pub(super) fn troubles(inputs: &StatusInputs) -> impl Iterator<Item = Trouble> {
    let relay = inputs.sites.sole_relay.as_ref().map(|relay| Trouble {
        level: Level::Warning,
        title: format!("{relay} is the only relay between two sites."),
        detail: "If it fails, they carry on apart until it is back.".to_owned(),
        advice: "Let one site dial the other by forwarding its port, 7311/tcp by default, or add a second machine that both can dial."
            .to_owned(),
        remedy: Remedy::ListPeers,
        ..Trouble::new(TroubleKind::SoleRelay, "")
    });
    relay.into_iter()
}

/// The summary's sentence about the machines that sleep, after a space; empty if none does.
pub(super) fn sleepers(machines: &[Machine]) -> String {
    let names: Vec<&str> = machines.iter().filter(|one| one.is_asleep()).map(|one| one.name.as_str()).collect();
    match names.len() {
        0 => String::new(),
        1 => format!(" {} is asleep.", list(&names)),
        _ => format!(" {} are asleep.", list(&names)),
    }
}
