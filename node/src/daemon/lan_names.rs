//! Announces the names that Services have on the LAN, by multicast DNS: each node leads them to its own addresses, so that a name goes on with
//! the nodes that live. Which names are announced is decided in [`crate::lan_names`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures::future::join_all;
use mdns_sd::{HostnameResolutionEvent, IfKind, IfPredicate, ScopedIp, ServiceDaemon, ServiceInfo};
use skein_core::network::endpoints::NameIn;
use skein_net::is_container_bridge;
use tracing::{info, warn};

use super::backend::reported_addresses;
use super::identity::AddressBook;
use crate::core_handle::CoreHandle;
use crate::lan_names::{self, Names};

/// A host's name is announced with a service. This one is looked for by nobody: what counts is the name.
const SERVICE: &str = "_skein-name._tcp.local.";
/// How often it is looked which names there are.
const LOOK_EVERY: Duration = Duration::from_secs(3);
/// For how long others remember what a node answered, in seconds: a lost one cannot take it back.
const REMEMBERED_S: u32 = ServiceInfo::MIN_TTL;
/// How long it is listened for another machine that has a name, in milliseconds.
const LISTEN_MS: u64 = 1500;
/// How long a name is left to a machine that has it, before that is asked again.
const LEFT_FOR: Duration = Duration::from_secs(60);
/// The reason of an event about a Service that does not have its name.
const TAKEN: &str = "LanNameTaken";

/// Announces names for as long as the core runs. `book` says where members were found.
pub(super) async fn run(core: CoreHandle, book: Arc<Mutex<AddressBook>>) {
    let mut announcer = Announcer { core, book, responder: None, announced: BTreeSet::new(), left: BTreeMap::new() };
    let mut told = BTreeMap::new();
    let mut complaint = String::new();
    loop {
        let looked = announcer.core.query(|node, _| (lan_names::of(node), node.leadership().mine)).await;
        let Ok((names, leads)) = looked else { return };
        // One event is enough.
        if leads && names.refused != told {
            let news = names.refused.iter().filter(|(service, why)| told.get(*service) != Some(*why));
            announcer.tell(news.map(|(service, why)| (service.clone(), why.clone())).collect()).await;
            told.clone_from(&names.refused);
        }
        let said = match announcer.follow(&names).await {
            Ok(()) => String::new(),
            Err(error) => {
                announcer.begin_again(&error);
                error.to_string()
            }
        };
        if !said.is_empty() && said != complaint {
            warn!("names of Services cannot be announced on the LAN; it is tried again: {said}");
        }
        complaint = said;
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

struct Announcer {
    core: CoreHandle,
    book: Arc<Mutex<AddressBook>>,
    /// Only there once there is a name to announce.
    responder: Option<ServiceDaemon>,
    announced: BTreeSet<String>,
    /// The names that other machines have, and when those are asked again.
    left: BTreeMap<String, Instant>,
}

impl Announcer {
    /// Announces these names and no others.
    async fn follow(&mut self, names: &Names) -> mdns_sd::Result<()> {
        let now = Instant::now();
        self.left.retain(|name, _| names.announced.contains_key(name));
        let is_left = |name: &String| self.left.get(name).is_some_and(|until| *until > now);
        let is_new = |name: &&String| !self.announced.contains(*name) && !is_left(name);
        let new: Vec<String> = names.announced.keys().filter(is_new).cloned().collect();
        if new.is_empty() && self.announced.iter().all(|name| names.announced.contains_key(name)) {
            return Ok(());
        }
        let responder = match &self.responder {
            Some(responder) => responder.clone(),
            None => self.responder.insert(begin()?).clone(),
        };
        let gone: Vec<String> =
            self.announced.iter().filter(|name| !names.announced.contains_key(*name)).cloned().collect();
        for name in gone {
            // Who remembers it is told, which nobody has to wait for.
            drop(responder.unregister(&format!("{name}.{SERVICE}"))?);
            self.announced.remove(&name);
        }
        let members = self.members().await;
        let holders = join_all(new.iter().map(|name| held_by(&responder, name, &members))).await;
        for (name, holder) in new.into_iter().zip(holders) {
            match holder? {
                Some(address) => self.leave(&name, address, names).await,
                None => {
                    announce(&responder, &name)?;
                    info!("{name}.local leads to this node's addresses on the LAN");
                    self.left.remove(&name);
                    self.announced.insert(name);
                }
            }
        }
        Ok(())
    }

    /// Something did not work. One that was only busy goes on.
    fn begin_again(&mut self, error: &mdns_sd::Error) {
        if *error != mdns_sd::Error::Again {
            if let Some(responder) = self.responder.take() {
                // Its thread ends by this, or has ended.
                let _ = responder.shutdown();
            }
            self.announced.clear();
        }
    }

    /// Leaves a name to the machine that has it, and says so once.
    async fn leave(&mut self, name: &str, address: IpAddr, names: &Names) {
        if self.left.insert(name.to_owned(), Instant::now() + LEFT_FOR).is_some() {
            return;
        }
        let why = format!("it is not found as {name}.local: a machine that is no node has the name, at {address}");
        warn!("a name of a Service is not announced: {why}");
        let service = names.announced.get(name).cloned();
        self.tell(service.map(|service| (service, why)).into_iter().collect()).await;
    }

    /// Tells events about Services.
    async fn tell(&self, news: Vec<(NameIn, String)>) {
        let told = self.core.query(move |node, now| {
            for (service, why) in news {
                node.tell_of_service(now, &service, TAKEN, why);
            }
        });
        // A core that has ended tells nothing any more.
        let _ = told.await;
    }

    /// Where members are: as they say themselves, and where they were found.
    async fn members(&self) -> BTreeSet<IpAddr> {
        let reported = self.core.query(|node, _| {
            let own: Vec<SocketAddr> =
                node.status().peer_addresses.iter().filter_map(|text| text.parse().ok()).collect();
            (own, reported_addresses(node))
        });
        let (own, reported) = reported.await.unwrap_or_default();
        let found = self.book.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let others = reported.into_values().chain(found.into_values()).flatten();
        own.into_iter().chain(others).map(|address| address.ip()).collect()
    }
}

/// Answers at the links that lead out of this machine.
fn begin() -> mdns_sd::Result<ServiceDaemon> {
    let responder = ServiceDaemon::new()?;
    let not_ours = IfPredicate::new(|interface| interface.is_loopback() || is_container_bridge(&interface.name));
    responder.disable_interface(IfKind::Predicate(not_ours))?;
    Ok(responder)
}

fn announce(responder: &ServiceDaemon, name: &str) -> mdns_sd::Result<()> {
    let nothing: &[(&str, &str)] = &[];
    let mut told = ServiceInfo::new(SERVICE, name, &format!("{name}.local."), "", 0, nothing)?.enable_addr_auto();
    // Services answer at the nodes' IPv4 addresses alone.
    told.set_interfaces(vec![IfKind::IPv4]);
    told.set_host_ttl(REMEMBERED_S)?;
    told.set_other_ttl(REMEMBERED_S)?;
    // Other nodes have the same name on purpose.
    told.set_requires_probe(false);
    responder.register(told)
}

/// The address of a machine on the LAN that has a name and is no member.
async fn held_by(responder: &ServiceDaemon, name: &str, members: &BTreeSet<IpAddr>) -> mdns_sd::Result<Option<IpAddr>> {
    let answers = responder.resolve_hostname(&format!("{name}.local."), Some(LISTEN_MS))?;
    while let Ok(answer) = answers.recv_async().await {
        match answer {
            HostnameResolutionEvent::AddressesFound(_, found) => {
                let stranger = found.iter().map(ScopedIp::to_ip_addr).find(|address| !members.contains(address));
                if stranger.is_some() {
                    return Ok(stranger);
                }
            }
            HostnameResolutionEvent::SearchTimeout(_) | HostnameResolutionEvent::SearchStopped(_) => break,
            _ => {}
        }
    }
    Ok(None)
}
