//! What a machine still offers the internet because it did so before its upgrade.

use skein_values::json::elements;

use super::words::{list, text};
use super::{Facts, Level, Trouble};

pub(super) fn troubles(facts: &Facts) -> Vec<Trouble> {
    let exposed = facts.checkups.iter().filter(|(_, checkup)| checkup.is_exposed);
    exposed.map(|(machine, _)| trouble(facts, machine)).collect()
}

fn trouble(facts: &Facts, machine: &str) -> Trouble {
    let services = facts.of_kind("Service").filter(|(_, service)| {
        let is_meant = service["metadata"]["annotations"]["skein.dev/public"] == "true";
        matches!(text(&service["spec"]["type"]), "LoadBalancer" | "NodePort") && !is_meant
    });
    let rules = facts.of_kind("Ingress").flat_map(|(_, ingress)| elements(&ingress["spec"]["rules"]));
    let hosts = rules.map(|rule| rule["host"].as_str().unwrap_or("an Ingress without a host").to_owned());
    let offered: Vec<String> = services.map(|(about, _)| about.title()).chain(hosts).collect();
    let offered: Vec<&str> = std::iter::once("the API").chain(offered.iter().map(String::as_str)).collect();
    Trouble {
        id: format!("exposed {machine}"),
        level: Level::Warning,
        title: format!("{machine} offers the internet all that the cluster offers its LAN."),
        detail: format!("Anybody can connect to {}, and to its pods' host ports.", list(&offered)),
        advice: "Annotate the Services that are meant for it with skein.dev/public=true, then guard the machine. The label's value open keeps all as it is.".to_owned(),
        command: format!("kubectl label node {machine} skein.dev/internet=guarded"),
        ..Trouble::default()
    }
}
