//! Closes the API and mDNS to the internet on a [guarded](skein_netplan::public) node, and says what such nodes withhold.
//! The packet filter and the Ingress proxy follow the network's plan.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use skein_api::shell::Shell;
use skein_core::node::Node;
use skein_net::NetHandle;
use skein_netplan::endpoints::NameIn;
use skein_netplan::ingress::hosts;
use skein_netplan::public::{ANNOTATION, Offer, is_for_internet, is_global};
use skein_netplan::service::ServiceSpec;
use tracing::info;

use super::addresses::{home_networks, reachable};
use super::checkup;
use crate::core_handle::{CoreHandle, Stopped};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The most nodes that a sentence names.
const MAX_NAMED: usize = 4;
const PRIVATE: &str = "The internet does not reach it at any node, as its annotation skein.dev/public says.";

/// Applies the node's offer once. Call it before the API listens.
pub(super) async fn apply(core: &CoreHandle, net: &NetHandle, api: &Shell) -> Result<Offer, Stopped> {
    let offer = core.query(|node, _| node.offer()).await?;
    api.is_guarded.store(offer == Offer::Guarded, Ordering::Relaxed);
    api.homes.send_replace(home_networks());
    net.set_discovery(!silences_mdns(offer));
    Ok(offer)
}

/// Follows the node's offer until the core stops.
pub(super) async fn follow(core: CoreHandle, net: NetHandle, api: Arc<Shell>) {
    let mut logged = Offer::All;
    while let Ok(offer) = apply(&core, &net, &api).await {
        if std::mem::replace(&mut logged, offer) != offer {
            info!(?offer, "what this node offers the internet has changed");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether mDNS would tell strangers of the cluster. Behind a router that forwards a port it only reaches the LAN.
pub(super) fn silences_mdns(offer: Offer) -> bool {
    let anywhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    offer.is_guarded() && reachable(anywhere).iter().any(|address| is_global(address.ip()))
}

/// The guarded nodes that are alive, as part of a sentence.
fn guarded_nodes(node: &Node) -> Option<String> {
    let guarded = node.alive().iter().filter(|id| checkup::of_member(node, id).is_some_and(|found| found.is_guarded));
    let names: Vec<Arc<str>> = guarded.take(MAX_NAMED).map(|id| node.projection().node_name(id)).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

/// What the author of a Service should know who has not said whether it is for the internet.
pub(super) fn service_warning(node: &Node, spec: &ServiceSpec) -> Option<String> {
    let nodes = (spec.is_on_nodes() && spec.is_public.is_none()).then(|| guarded_nodes(node))??;
    Some(format!(
        "it is not offered to the internet at {nodes}; annotate it with {ANNOTATION}=true for that, or false to say so"
    ))
}

/// The line of `skein why` on whether the internet reaches a Service.
pub(super) fn explain_service(node: &Node, name: &NameIn) -> Option<String> {
    let spec = node.projection().network()?.endpoints.spec(name).filter(|spec| spec.is_on_nodes())?;
    if spec.is_public == Some(false) {
        return Some(PRIVATE.to_owned());
    }
    Some(sentence(&guarded_nodes(node)?, "it", spec.is_public == Some(true)))
}

/// The same for each host of an Ingress.
pub(super) fn explain_ingress(node: &Node, name: &NameIn) -> Vec<String> {
    let ingress = node.served_ingresses().into_iter().find(|(_, served, _)| served == name);
    let Some((_, _, ingress)) = ingress else { return Vec::new() };
    let said = ingress["metadata"]["annotations"][ANNOTATION].as_str();
    if said.is_some_and(|said| !said.trim().eq_ignore_ascii_case("true")) {
        return vec![PRIVATE.to_owned()];
    }
    let Some(nodes) = guarded_nodes(node) else { return Vec::new() };
    match said {
        None if hosts(ingress).next().is_some() => {
            hosts(ingress).map(|host| sentence(&nodes, host, is_for_internet(host))).collect()
        }
        said => vec![sentence(&nodes, "it", said.is_some())],
    }
}

fn sentence(nodes: &str, what: &str, is_public: bool) -> String {
    if is_public {
        return format!("The internet reaches {what} at {nodes}.");
    }
    format!("The internet does not reach {what} at {nodes}; the annotation {ANNOTATION}=true would let it.")
}
