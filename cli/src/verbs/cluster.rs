//! Subcommands that query or change the cluster through the daemon and print the result.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use skein_api::backend::{LeaderInfo, PeerInfo, Removal, Rotated, TokenInfo};
use skein_web::status::{Place, Status, Trouble};

use super::{names, status};
use crate::args::look::{Output, WhyFlags};
use crate::args::{KubeconfigFlags, RemoveFlags, TokenVerb};
use crate::client::{Client, ClientError, encode};
use crate::failure::Failure;
use crate::screen::{Screen, print, print_items, printable};
use crate::table::Table;
use crate::{progress, units};

/// Prints the leader, name first.
///
/// # Errors
/// When no leader is known, or the daemon is unreachable.
pub(crate) async fn leader(client: Client) -> Result<(), Failure> {
    let leader: LeaderInfo = read(client.get("/skein/v1/leader").await?)?;
    // Values from a peer are untrusted.
    let ends = Duration::try_from_secs_f64(leader.tenure_ends_in_seconds).unwrap_or_default();
    let backed = if leader.quorate { "backed by most voters" } else { "not backed by most voters" };
    print(&format!("{}  (term {}, {backed}, for another {})\n", leader.name, leader.term, units::short(ends)))
}

/// Prints the members.
///
/// # Errors
/// When the daemon is unreachable.
pub(crate) async fn peers(client: Client, output: Output) -> Result<(), Failure> {
    let mut answer = client.get("/skein/v1/peers").await?;
    let peers: Vec<PeerInfo> = read(answer["peers"].take())?;
    if output.is_json() {
        return print_items(&peers);
    }
    let has_places = Place::differ(peers.iter().map(|peer| &peer.place));
    let mut lines = peers_table(peers).lines();
    // A user who may not ask for the status still gets the table.
    if has_places && let Ok(status) = status::read(&client).await {
        lines.extend(status::about_sites(&status).flat_map(status::paragraph).map(|line| printable(&line)));
    }
    Screen::stdout().print_lines(lines)
}

/// Prints a new token, lists all, or revokes one.
///
/// # Errors
/// When the daemon is unreachable or refuses the request.
pub(crate) async fn token(client: Client, verb: TokenVerb) -> Result<(), Failure> {
    match verb {
        TokenVerb::Create { uses, ttl, role, grant, call } => {
            let mut asked = json!({"uses": uses, "ttl_seconds": ttl.as_secs(), "role": role.as_str(), "grant": grant});
            // A daemon of an earlier release refuses a field that it does not know.
            if let Some(address) = call {
                asked["call"] = json!(address);
            }
            let answer = client.post("/skein/v1/tokens", &asked).await?;
            let token: String = read(answer["token"].clone())?;
            print(&format!("{token}\n"))
        }
        TokenVerb::List(output) => {
            let mut answer = client.get("/skein/v1/tokens").await?;
            let tokens: Vec<TokenInfo> = read(answer["tokens"].take())?;
            if output.is_json() {
                return print_items(&tokens);
            }
            if tokens.is_empty() {
                return Screen::stdout().print_lines(["there are no tokens"]);
            }
            Screen::stdout().print_lines(tokens_table(tokens).lines())
        }
        TokenVerb::Revoke { id } => {
            let answer = client.post("/skein/v1/revoke-token", &json!({"id": id})).await?;
            let id: String = read(answer["id"].clone())?;
            print(&format!("token {id} is revoked; each peer rejects it once it learns of that\n"))
        }
    }
}

/// Prints a kubeconfig: the administrator's, or that of a user, who is given a role first.
///
/// # Errors
/// When the daemon is unreachable, a name is invalid, or there is no such role.
pub(crate) async fn kubeconfig(client: Client, flags: KubeconfigFlags) -> Result<(), Failure> {
    let Some(user) = flags.user else { return print(&client.text("/skein/v1/kubeconfig").await?) };
    let asked = json!({
        "user": user,
        "groups": flags.groups,
        "role": flags.role.unwrap_or_default(),
        "namespace": flags.namespace.unwrap_or_default(),
        "ttl_seconds": flags.expires.as_secs(),
        "certificate": flags.certificate,
    });
    print(&client.post_for_text("/skein/v1/users", &asked).await?)
}

/// Leaves the cluster.
///
/// # Errors
/// When the daemon is unreachable, leaving is refused, or this is the last machine and `yes` is false.
pub(crate) async fn leave(client: Client, yes: bool) -> Result<(), Failure> {
    if !yes && is_last_machine(&client).await? {
        let what = "this is the last machine of its cluster: leaving would discard all cluster state, and no further writes would \
                    be possible";
        return Err(Failure::new(what)
            .next("skein leave --yes if you mean that; to switch it off for a while, stop the daemon"));
    }
    let left = progress::during("handing over, and stopping pods", client.post("/skein/v1/leave", &json!({}))).await?;
    Screen::stdout().print_lines(left_lines(&left))
}

/// Whether no other machine belongs to this node's cluster.
///
/// # Errors
/// When the daemon is unreachable.
pub(super) async fn is_last_machine(client: &Client) -> Result<bool, Failure> {
    let peers: Vec<PeerInfo> = read(client.get("/skein/v1/peers").await?["peers"].take())?;
    Ok(is_last(&peers))
}

/// The output after a node has left.
fn left_lines(answer: &Value) -> Vec<String> {
    let left_running = answer["warning"].as_str().map(|warning| format!("warning: {warning}"));
    std::iter::once("this node has left its cluster, and its daemon ends".to_owned()).chain(left_running).collect()
}

/// Whether at most one machine belongs to the cluster.
fn is_last(peers: &[PeerInfo]) -> bool {
    peers.iter().filter(|peer| !["left", "removed", "unvouched"].contains(&&*peer.state)).count() <= 1
}

/// Removes another node, and rotates the keys that it knew.
///
/// # Errors
/// When the daemon is unreachable, or there is no such node.
pub(crate) async fn remove(client: Client, flags: &RemoveFlags) -> Result<(), Failure> {
    let asked = json!({"peer": flags.peer, "grace_seconds": flags.grace.as_secs(), "keep_keys": flags.keep_keys});
    let mut answer = client.post("/skein/v1/remove", &asked).await?;
    let rotated: Option<Rotated> = read(answer["rotated"].take())?;
    if let Some(fields) = answer.as_object_mut() {
        fields.remove("rotated");
    }
    let removed: Removal = read(answer)?;
    let mut lines = vec![
        format!("{} is removed: its pods start elsewhere, and its key is banned permanently.", removed.name),
        "It keeps the data it has read: change passwords and other secrets that its pods or its disk held.".to_owned(),
        "Informed peers reject join tokens that it created or admitted a client with; skein token list shows the rest."
            .to_owned(),
    ];
    match &rotated {
        Some(rotated) => lines.extend(rotated_lines(rotated, now_ms())),
        None if flags.keep_keys => {
            lines.push(
                "It knows the cluster's keys and can act as the administrator until `skein rotate --grace 0s`."
                    .to_owned(),
            );
        }
        None => {}
    }
    lines.extend(super::ca::after_removal(&client).await);
    lines.extend(removed.warnings.into_iter().map(|warning| format!("warning: {warning}")));
    Screen::stdout().print_lines(lines)
}

/// Rotates the cluster keys.
///
/// # Errors
/// When the daemon is unreachable, or the rotation failed.
pub(crate) async fn rotate(client: Client, grace: Duration) -> Result<(), Failure> {
    let rotated: Rotated = read(client.post("/skein/v1/rotate", &json!({"grace_seconds": grace.as_secs()})).await?)?;
    Screen::stdout().print_lines(rotated_lines(&rotated, now_ms()))
}

/// The output after a rotation.
fn rotated_lines(rotated: &Rotated, now_ms: u64) -> Vec<String> {
    let left = Duration::from_millis(rotated.lapse_ms.saturating_sub(now_ms));
    let mut lines = vec![format!("The cluster has new keys ({}): members adopt them within seconds.", rotated.epoch)];
    if left.is_zero() {
        lines.push("Earlier kubeconfigs, tokens and certificates are no longer valid.".to_owned());
        lines.push("Next: make new ones, the administrator's with: skein kubeconfig > skein.yaml".to_owned());
    } else {
        let left = units::short(left);
        lines.push(format!("Earlier kubeconfigs, tokens and certificates remain valid for another {left}."));
        lines.push(
            "Next: hand out new ones before that, the administrator's with: skein kubeconfig > skein.yaml".to_owned(),
        );
    }
    lines.push("An unreachable member keeps the old keys until it reconnects.".to_owned());
    lines.extend(rotated.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines
}

fn now_ms() -> u64 {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

/// Explains an object's state, or why a pod cannot reach a destination.
///
/// # Errors
/// When the daemon is unreachable, or there is no such object.
pub(crate) async fn why(client: Client, flags: WhyFlags) -> Result<(), Failure> {
    let (object, namespace) = (flags.object, client.namespace(flags.namespace.as_deref()));
    let to = flags.to.as_deref().map(|to| format!("&to={}", encode(to))).unwrap_or_default();
    let path = |object: &str| format!("/skein/v1/why?object={}&namespace={}{to}", encode(object), encode(&namespace));
    let mut answer = match client.get(&path(&object)).await {
        Err(no_pod @ ClientError::Refused { code: 422, .. }) if to.is_empty() && !object.contains('/') => {
            // A user who may not ask for the status learns no more than that there is no such pod.
            let all = status::read(&client).await.map_or(Vec::new(), |status| called(&status, &namespace, &object));
            client.get(&path(&names::only(all, &object)?.ok_or(no_pod)?)).await?
        }
        answer => answer?,
    };
    let mut lines: Vec<String> = read(answer["lines"].take())?;
    if let Some((kind, name)) = object.split_once('/').and_then(|(kind, name)| Some((visited_kind(kind)?, name)))
        && let Ok(status) = status::read(&client).await
    {
        let troubles = status.troubles.iter().filter(|trouble| stops_visitors(trouble, kind, &namespace, name));
        lines.extend(troubles.flat_map(status::paragraph).map(|line| printable(&line)));
    }
    if let Some(("node" | "nodes" | "no", name)) = object.split_once('/')
        && let Ok(status) = status::read(&client).await
    {
        let places = status::places(&status).filter(|(machine, _)| *machine == name).map(|(_, line)| line);
        let troubles = status::about_sites(&status).flat_map(status::paragraph);
        lines.extend(places.chain(troubles).map(|line| printable(&line)));
    }
    Screen::stdout().print_lines(lines)
}

/// The workloads and machines of this name, as `KIND/NAME`.
fn called(status: &Status, namespace: &str, name: &str) -> Vec<String> {
    let mut found = names::workloads(status, namespace, name);
    if status.machines.iter().any(|machine| machine.name == name) {
        found.push(format!("node/{name}"));
    }
    found
}

/// The kind, if it is one that visitors come to. What stops them is known to all machines together, and so only to the status.
fn visited_kind(typed: &str) -> Option<&'static str> {
    match typed.to_lowercase().as_str() {
        "ingress" | "ingresses" | "ing" => Some("Ingress"),
        "service" | "services" | "svc" => Some("Service"),
        _ => None,
    }
}

/// The daemon's own answer already has what is wrong with an Ingress as written.
fn stops_visitors(trouble: &Trouble, kind: &str, namespace: &str, name: &str) -> bool {
    let Some(about) = trouble.about.as_ref().filter(|about| about.namespace == namespace) else { return false };
    let is_its_own = about.kind == kind && about.name == name && !trouble.id.starts_with("ingress ");
    is_its_own || (kind == "Ingress" && trouble.ingresses.iter().any(|ingress| ingress == name))
}

fn read<T: DeserializeOwned>(answer: Value) -> Result<T, Failure> {
    let read = serde_json::from_value(answer);
    Ok(read.map_err(ClientError::OtherVersion)?)
}

fn tokens_table(tokens: Vec<TokenInfo>) -> Table {
    let mut table = Table::new(&["ID", "ROLE", "USED", "EXPIRES"]);
    table.rows = tokens
        .into_iter()
        .map(|token| {
            let expires = match u64::try_from(token.seconds_left) {
                Ok(left) => format!("in {}", units::short(Duration::from_secs(left))),
                Err(_) => "is over".to_owned(),
            };
            vec![token.id, token.role, format!("{}/{}", token.used, token.uses), expires]
        })
        .collect();
    table
}

fn peers_table(peers: Vec<PeerInfo>) -> Table {
    let mut table = Table::new(&["NAME", "STATE", "ROLE", "LEADER", "ADDRESS", "VERSION", "ID"]);
    let has_places = Place::differ(peers.iter().map(|peer| &peer.place));
    if has_places {
        table.columns.extend(["SITE", "PATH", "TUNNEL", "ROUND TRIP"].map(str::to_owned));
    }
    let known = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    table.rows = peers
        .into_iter()
        .map(|peer| {
            let leader = if peer.leader { "leader" } else { "-" }.to_owned();
            let Place { site, roams, path, tunnel, round_trip_ms } = peer.place;
            let role = if roams { format!("{}, roams", peer.role) } else { peer.role };
            let mut row = vec![peer.name, peer.state, role, leader, known(peer.address), known(peer.version), peer.id];
            if has_places {
                let cells = [Some(site), path, tunnel, round_trip_ms.map(|ms| format!("{ms} ms"))];
                row.extend(cells.map(|cell| known(cell.unwrap_or_default())));
            }
            row
        })
        .collect();
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotation_reports_how_long_old_credentials_stay_valid_and_what_to_do() {
        let rotated = Rotated { epoch: "00ff".into(), lapse_ms: 60_000, warnings: vec!["one disk".into()] };
        let output = |now_ms| rotated_lines(&rotated, now_ms).join("\n");
        assert!(output(0).contains("for another 1m") && output(0).contains("before that"), "{}", output(0));
        assert!(
            output(60_000).contains("no longer valid") && output(60_000).contains("skein kubeconfig"),
            "{}",
            output(60_000)
        );
        assert!(output(0).ends_with("warning: one disk"));
    }

    #[test]
    fn a_bare_name_may_be_a_workloads_or_a_machines() {
        let about = json!({"kind": "Deployment", "namespace": "shop", "name": "web", "path": ""});
        let workload =
            json!({"about": about, "ready": 0, "wanted": 0, "state": "done", "word": "", "image": "", "pods": []});
        let machine = json!({
            "name": "h1", "role": "", "reachable": true, "ready": true, "cordoned": false, "api": "", "version": "", "pods": 0,
        });
        // As a daemon of an earlier release answers.
        let status = json!({
            "machine": "h1", "user": "", "level": "ok", "headline": "", "summary": "",
            "machines": [machine], "workloads": [workload], "troubles": [], "merges": [],
        });
        let status: Status = serde_json::from_value(status).expect("new fields have defaults");
        assert_eq!([called(&status, "shop", "web"), called(&status, "shop", "h1")], [["deployment/web"], ["node/h1"]]);
        assert!(called(&status, "default", "web").is_empty());
    }

    fn peer(state: &str) -> PeerInfo {
        PeerInfo {
            name: "n1".into(),
            id: "x".into(),
            address: String::new(),
            addresses: Vec::new(),
            state: state.into(),
            leader: false,
            version: String::new(),
            role: "observer".into(),
            place: Place::default(),
        }
    }

    #[test]
    fn a_machine_is_the_last_where_all_others_are_out_and_not_where_they_are_only_away() {
        assert!(is_last(&["alive", "left", "removed", "unvouched"].map(peer)));
        assert!(!is_last(&["alive", "down"].map(peer)));
    }

    #[test]
    fn leaving_reports_what_keeps_running() {
        assert_eq!(left_lines(&json!({})).len(), 1);
        assert_eq!(left_lines(&json!({"warning": "a container runs on"}))[1], "warning: a container runs on");
    }

    #[test]
    fn a_relayed_peer_has_its_site_and_paths_shown() {
        let (path, tunnel) = (Some("relay vps".to_owned()), Some("direct".to_owned()));
        let place = Place { site: "home".into(), roams: false, path, tunnel, round_trip_ms: Some(41) };
        let peer = PeerInfo { place, ..peer("alive") };
        assert_eq!(json!(peer)["roundTripMs"], 41);
        assert_eq!(peers_table(vec![peer]).rows[0][7..], ["home", "relay vps", "direct", "41 ms"]);
    }

    #[test]
    fn what_is_not_known_of_a_peer_is_shown_as_such() {
        let peer = peer("down");
        let lines = peers_table(vec![peer]).lines();
        assert_eq!(lines[1].split_whitespace().collect::<Vec<_>>(), ["n1", "down", "observer", "-", "-", "-", "x"]);
    }
}
