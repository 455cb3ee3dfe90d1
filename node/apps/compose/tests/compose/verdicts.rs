//! Whether a client would still get an answer: the drill's verdict, and the project's address.

use serde_json::json;
use skein_compose::address::{self, Choice};
use skein_compose::{progress, survival, verdict};

use crate::Folder;
use crate::world::World;

const FILE: &str = "services:
  web: {image: a, restart: always, ports: ['8080:80'], volumes: ['data:/data']}
  mqtt: {image: a, restart: always, ports: ['1883:1883']}
volumes: {data: {x-skein: {class: copies}}}";

fn running() -> (Folder, World) {
    let folder = Folder::with(&[("compose.yaml", FILE)]);
    let mut world = World::default();
    world.up(&folder);
    world.give_pod("web", "web-1", "attic");
    world.give_pod("mqtt", "mqtt-1", "attic");
    (folder, world)
}

#[test]
fn the_drill_decides() {
    let (_folder, world) = running();
    assert_eq!(world.verdict(&[]), ["Would survive the loss of a machine: mqtt, web."]);
    let stopping = ["Would survive the loss of a machine: mqtt.", "Without attic, web would stop: of this. Do that."];
    assert_eq!(world.verdict(&[("web", false)]), stopping);
    assert!(world.verdict(&[("web", true)])[1].starts_with("web would not survive yet: of this."));
    assert_eq!([true, false].map(|it| verdict::is_pending(&world.drilled(&[("web", it)]))), [true, false]);
    assert!(verdict::lines(&world.cluster())[0].starts_with("It is not known"));
}

#[test]
fn ties_decide_for_what_is_down() {
    let file = "services: {db: {image: a, restart: always, volumes: ['data:/data']}}\nvolumes: {data: }";
    let mut world = World::default();
    world.up(&Folder::with(&[("compose.yaml", file)]));
    world.give_pod("db", "db-1", "attic");
    world.get("Pod", "db-1")["status"]["phase"] = "Failed".into();
    assert!(world.verdict(&[])[0].starts_with("db is tied to attic"));
    world.get("Pod", "db-1")["status"]["phase"] = "Running".into();
    world.get("Node", "attic")["status"]["conditions"] = json!([]);
    assert!(world.verdict(&[])[0].starts_with("db is tied to attic"));
}

#[test]
fn what_is_down_is_not_said_to_survive() {
    let file = "services:
      db: {image: a, restart: always}
      api: {image: a, restart: always, depends_on: [db]}
      web: {image: a, restart: always, depends_on: [api]}
      mqtt: {image: a, restart: always}";
    let mut world = World::default();
    world.up(&Folder::with(&[("compose.yaml", file)]));
    for name in ["api", "web", "mqtt"] {
        world.give_pod(name, &format!("{name}-1"), "attic");
    }
    let expected = [
        "Would survive the loss of a machine: mqtt.",
        "It is not known whether api would survive: it needs db, which is not running.",
        "It is not known whether db would survive: it is not running.",
        "It is not known whether web would survive: it needs db, which is not running.",
    ];
    assert_eq!(world.verdict(&[]), expected);
    world.give_pod("db", "db-1", "attic");
    assert_eq!(world.verdict(&[]), ["Would survive the loss of a machine: api, db, mqtt, web."]);
}

#[test]
fn a_plan_knows_what_the_other_machines_lack() {
    let (_folder, mut world) = running();
    let mut cluster = world.drilled(&[]);
    cluster.forecasts.as_mut().unwrap()[0].majority_remains = false;
    let outlooks = survival::outlooks(&cluster);
    assert!(outlooks["mqtt"].survives && outlooks["web"].ties[0].contains("lack a majority without attic"));
    world.get("Node", "cellar")["spec"]["unschedulable"] = true.into();
    assert!(survival::outlooks(&world.cluster())["mqtt"].survives);
    world.get("Node", "shed")["status"]["conditions"] = json!([]);
    assert!(survival::outlooks(&world.cluster())["mqtt"].ties[0].ends_with("(cellar is cordoned, shed is away)"));
}

#[test]
fn an_address_is_for_all_ports_and_printed_once_it_is_given() {
    let (folder, mut world) = running();
    assert!(address::caveat(&world.cluster()).is_some());
    world.request.address = "192.168.1.240".parse().ok();
    assert_eq!(world.up(&folder), ["apply Secret compose", "apply Service mqtt--ports", "apply Service web--ports"]);
    world.request.address = None;
    assert_eq!(world.up(&folder), [""; 0]);
    let shown = |world: &World| progress::addresses(&world.cluster(), "attic").concat();
    assert!(address::is_pending(&world.cluster()) && !shown(&world).concat().contains(".240"));
    for name in ["mqtt--ports", "web--ports"] {
        world.get("Service", name)["metadata"]["annotations"]["skein.dev/lan-address"] = "192.168.1.240".into();
    }
    assert_eq!(shown(&world)[3], "http://192.168.1.240:8080 (moves with the project)");
    assert!(!address::is_pending(&world.cluster()) && address::caveat(&world.cluster()).is_none());
    world.request.address = Some(Choice::None);
    world.up(&folder);
    assert!(world.get("Service", "web--ports")["spec"]["loadBalancerIP"].is_null());
}
