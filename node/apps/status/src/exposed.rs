//! What a machine offers the internet though nobody chose that: it did so before its upgrade, or does not know that it is reached.

use skein_values::json::{elements, text};

use super::words::list;
use super::{Checkup, Level, ObjectRef, Remedy, StatusInputs, Trouble, TroubleKind};

pub(super) fn troubles(inputs: &StatusInputs) -> Vec<Trouble> {
    let exposed = inputs.checkups.iter().filter(|(_, checkup)| checkup.is_exposed);
    let visited = inputs.checkups.iter().filter_map(|(machine, checkup)| visited(inputs, machine, checkup));
    exposed.map(|(machine, _)| trouble(inputs, machine)).chain(visited).collect()
}

/// `None` also if the reader may see none of those Ingresses.
fn visited(inputs: &StatusInputs, machine: &str, checkup: &Checkup) -> Option<Trouble> {
    let is_visited =
        |object: &&ObjectRef| checkup.visited_ingresses.contains(&format!("{}/{}", object.namespace, object.name));
    let titles: Vec<String> =
        inputs.of_kind("Ingress").map(|(object, _)| object).filter(is_visited).map(ObjectRef::title).collect();
    let titles: Vec<&str> = titles.iter().map(String::as_str).collect();
    (!titles.is_empty()).then(|| Trouble {
        level: Level::Warning,
        title: format!("Visitors from the internet reach private names at {machine}."),
        detail: format!("The Ingresses that they have reached: {}.", list(&titles)),
        advice: "Annotate the Ingresses and Services that are meant for them with skein.dev/public=true, then guard the machine. If they are your own network's, the label's value open keeps all as it is.".to_owned(),
        remedy: guard(machine),
        ..Trouble::new(TroubleKind::Visited, machine)
    })
}

fn trouble(inputs: &StatusInputs, machine: &str) -> Trouble {
    let services = inputs.of_kind("Service").filter(|(_, service)| {
        let is_meant = service["metadata"]["annotations"]["skein.dev/public"] == "true";
        matches!(text(&service["spec"]["type"]), "LoadBalancer" | "NodePort") && !is_meant
    });
    let rules = inputs.of_kind("Ingress").flat_map(|(_, ingress)| elements(&ingress["spec"]["rules"]));
    let hosts = rules.map(|rule| rule["host"].as_str().unwrap_or("an Ingress without a host").to_owned());
    let offered: Vec<String> = services.map(|(about, _)| about.title()).chain(hosts).collect();
    let offered: Vec<&str> = std::iter::once("the API").chain(offered.iter().map(String::as_str)).collect();
    Trouble {
        level: Level::Warning,
        title: format!("{machine} offers the internet all that the cluster offers its LAN."),
        detail: format!("Anybody can connect to {}, and to its pods' host ports.", list(&offered)),
        advice: "Annotate the Services that are meant for it with skein.dev/public=true, then guard the machine. The label's value open keeps all as it is.".to_owned(),
        remedy: guard(machine),
        ..Trouble::new(TroubleKind::Exposed, machine)
    }
}

fn guard(machine: &str) -> Remedy {
    Remedy::LabelNode { node: machine.to_owned(), key: "skein.dev/internet".to_owned(), value: "guarded".to_owned() }
}
