//! Link faults between a lab's hosts: unplugging, one-way cuts, partitions and packet loss. The current faults are read
//! from the kernel, not cached. The hosts are in `lab`.
//!
//! A host's filter has a table for what comes from each other host, and one for what comes from anywhere. Each holds the
//! newest fault.

use std::process::Command;
use std::time::Duration;

use skein_netplan::plan::DEVICE as TUNNEL;

use super::{Lab, mac_address, output};
use crate::failure::{LabResult, ensure};
use crate::netns;
use crate::wait::eventually;

/// How the packet filter's tables of the lab are called, with the number of the host that the packets come from, or nothing
/// for all of them.
const TABLE: &str = "inet skeinlab";
/// How long a healed link may take until it carries.
const LINK_UP: Duration = Duration::from_secs(10);

/// Which packets at a host a rule is about.
#[derive(Clone, Copy)]
enum PacketSource {
    Anywhere,
    Host(usize),
}

impl Lab {
    /// Pulls a host's cable: all packets are dropped silently.
    ///
    /// # Errors
    /// When iproute2 fails.
    pub fn cut(&self, number: usize) -> LabResult<()> {
        netns::ip(&format!("-n {} link set {} down", self.lan().name(), port(number)))
    }

    /// Plugs a host's cable in again and takes all filters away that are about it, at itself and at the others. Returns when
    /// the link carries: the kernel takes up to a second to say so, as a switch would.
    ///
    /// # Errors
    /// When iproute2 or nft fails.
    pub fn heal(&self, number: usize) -> LabResult<()> {
        netns::ip(&format!("-n {} link set {} up", self.lan().name(), port(number)))?;
        for host in self.hosts() {
            let others = self.hosts().iter().map(|other| PacketSource::Host(other.number));
            let tables: Vec<PacketSource> = if host.number == number {
                others.chain([PacketSource::Anywhere]).collect()
            } else {
                vec![PacketSource::Host(number)]
            };
            let gone: Vec<String> = tables.into_iter().map(without).collect();
            host.netns.filter(&gone.join("; "))?;
        }
        let carries = || ensure(self.is_connected(number)?, || "it is down".to_owned());
        eventually(&format!("the link of h{number}"), LINK_UP, carries).map(|_| ())
    }

    /// Heals every host.
    ///
    /// # Errors
    /// As [`Lab::heal`].
    pub fn heal_all(&self) -> LabResult<()> {
        self.hosts().iter().try_for_each(|host| self.heal(host.number))
    }

    /// Whether a host's cable is in, as its own network reports.
    ///
    /// # Errors
    /// When iproute2 cannot be started.
    pub fn is_connected(&self, number: usize) -> LabResult<bool> {
        let namespace = self.host(number).netns.name();
        let rendered = output(Command::new("ip").args(["-n", namespace, "link", "show", "eth0"]))?;
        Ok(String::from_utf8_lossy(&rendered.stdout).contains("state UP"))
    }

    /// Lets nothing from the hosts `from` arrive at the host `to`; the other direction stays open.
    ///
    /// # Errors
    /// When nft fails.
    pub fn partition_one_way(&self, from: &[usize], to: usize) -> LabResult<()> {
        from.iter().try_for_each(|other| self.drop_at(to, PacketSource::Host(*other), None))
    }

    /// Separates the hosts in `item` from those in `other`, in both directions.
    ///
    /// # Errors
    /// When nft fails.
    pub fn partition(&self, item: &[usize], other: &[usize]) -> LabResult<()> {
        item.iter().try_for_each(|number| self.partition_one_way(other, *number))?;
        other.iter().try_for_each(|number| self.partition_one_way(item, *number))
    }

    /// After [`Lab::partition_one_way`], also drops the pod traffic of the host `from` that a third host relays to `to`. `subnet` has
    /// the addresses of the pods of `from`.
    ///
    /// # Errors
    /// When nft fails.
    pub fn drop_relayed(&self, from: usize, subnet: &str, to: usize) -> LabResult<()> {
        let table = table(PacketSource::Host(from));
        // Whatever path a packet has taken, it leaves the tunnel with its pod's or its node's address.
        self.host(to).netns.filter(&format!("add rule {table} incoming iifname {TUNNEL} ip saddr {subnet} drop"))
    }

    /// Lets nothing arrive at a host; what it sends arrives.
    ///
    /// # Errors
    /// When nft fails.
    pub fn cut_incoming(&self, number: usize) -> LabResult<()> {
        self.drop_at(number, PacketSource::Anywhere, None)
    }

    /// Lets nothing that a host sends arrive anywhere; it hears all the others.
    ///
    /// # Errors
    /// When nft fails.
    pub fn cut_outgoing(&self, number: usize) -> LabResult<()> {
        self.others(number).into_iter().try_for_each(|other| self.partition_one_way(&[number], other))
    }

    /// Loses `percent` (0 to 99) of all packets that arrive at a host from others, by chance.
    ///
    /// # Errors
    /// When nft fails.
    pub fn lose(&self, number: usize, percent: u8) -> LabResult<()> {
        self.drop_at(number, PacketSource::Anywhere, Some(percent))
    }

    /// Loses `percent` (0 to 99) of all packets that a host sends, by chance.
    ///
    /// # Errors
    /// When nft fails.
    pub fn lose_outgoing(&self, number: usize, percent: u8) -> LabResult<()> {
        self.others(number)
            .into_iter()
            .try_for_each(|other| self.drop_at(other, PacketSource::Host(number), Some(percent)))
    }

    /// Short descriptions of the faults on a host's inbound traffic; empty if there are none.
    ///
    /// # Errors
    /// When iproute2 or nft cannot be started.
    pub fn faults(&self, number: usize) -> LabResult<Vec<String>> {
        let mut faults = Vec::new();
        if !self.is_connected(number)? {
            faults.push("its cable is pulled".to_owned());
        }
        let listed = output(self.host(number).netns.command("nft").args(["list", "ruleset"]))?;
        let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
        let comments = listed.lines().filter_map(|line| line.split_once("comment \"lab: ")?.1.split_once('"'));
        faults.extend(comments.map(|(fault_text, _)| fault_text.to_owned()));
        faults.sort();
        Ok(faults)
    }

    /// Drops all, or a share, of what comes from somewhere at a host, instead of what was dropped of it before.
    fn drop_at(&self, number: usize, from: PacketSource, percent: Option<u8>) -> LabResult<()> {
        let table = table(from);
        let (source, whose) = match from {
            PacketSource::Anywhere => ("iif eth0".to_owned(), String::new()),
            // By the card's address, which holds for IPv4 and IPv6.
            PacketSource::Host(other) => (format!("ether saddr {}", mac_address(other)), format!(" from h{other}")),
        };
        let (share, words) = match percent {
            None => (String::new(), format!("nothing{whose} arrives")),
            Some(percent) => {
                (format!("numgen random mod 100 < {percent}"), format!("{percent} % of what arrives{whose} is lost"))
            }
        };
        let rules = format!(
            "{}; add table {table}; \
             add chain {table} incoming {{ type filter hook prerouting priority -400; }}; \
             add rule {table} incoming {source} {share} drop comment \"lab: {words}\"",
            without(from)
        );
        self.host(number).netns.filter(&rules)
    }

    fn others(&self, number: usize) -> Vec<usize> {
        self.hosts().iter().map(|host| host.number).filter(|other| *other != number).collect()
    }
}

/// The name of a host's port at the bridge.
pub(super) fn port(number: usize) -> String {
    format!("p{number}")
}

fn table(from: PacketSource) -> String {
    match from {
        PacketSource::Anywhere => TABLE.to_owned(),
        PacketSource::Host(number) => format!("{TABLE}{number}"),
    }
}

/// The command that takes a table away, whether it is there or not.
fn without(from: PacketSource) -> String {
    let table = table(from);
    format!("add table {table}; delete table {table}")
}
