//! The host's packet filter: our table, and accept rules in other programs' chains.
//!
//! [`crate::rules`] generates the table; this module runs `nft`. Docker and default-deny firewalls have their own
//! chains, and an accept in one table does not override a drop in another, so pod interfaces are accepted there too.

use std::io;

use crate::command::{CommandError, IPTABLES, NFT};
use crate::firewalld::Firewalld;
use crate::flows::{self, Ways};
use crate::plan::{DEVICE, GATEWAY, Plan};
use crate::rules::{TABLE, Table, split};

/// Our table's entry chain. If it has its rules, the table was not flushed.
pub(crate) const ENTRY_CHAIN: &str = "nat-pre";

/// Our table, as it was last written.
#[derive(Debug, Default)]
pub struct Firewall {
    written: Option<Table>,
    /// Where UDP was last led.
    datagrams: Option<Ways>,
    firewalld: Firewalld,
    /// See [`Firewall::admit_far_peers`].
    peer_port: Option<u16>,
}

impl Firewall {
    /// Applies `plan` to the table, atomically if the kernel takes it at once. Established connections continue.
    ///
    /// # Errors
    /// When `nft` fails. The next call writes the whole table.
    pub async fn apply(&mut self, plan: &Plan) -> Result<(), CommandError> {
        let table = Table::of(plan);
        let old = match self.written.take() {
            Some(old) => old,
            // An earlier daemon may have left a table, including session affinity state.
            None => self.listed().await?,
        };
        let change = table.change_from(&old);
        if !change.is_empty() && run_script(change).await.is_err() {
            // Another program has changed it, or an earlier release wrote it.
            run_script(table.whole()).await?;
        }
        self.written = Some(table);
        self.firewalld.range = Some(plan.node.cluster);
        self.forget_flows(plan).await;
        Ok(())
    }

    /// Has [`Firewall::restore_rules`] accept this TCP port and the next one from the tunnel: the daemon's and the volumes'. Returns
    /// whether that is news.
    pub fn admit_far_peers(&mut self, peer_port: u16) -> bool {
        self.peer_port.replace(peer_port) != Some(peer_port)
    }

    /// Deletes stale conntrack entries, so that active UDP clients move to current endpoints.
    async fn forget_flows(&mut self, plan: &Plan) {
        let datagrams = flows::ways(plan);
        if self.datagrams.as_ref() == Some(&datagrams) {
            return;
        }
        let (cluster, ways) = (plan.node.cluster, datagrams.clone());
        let forgotten = tokio::task::spawn_blocking(move || flows::forget(cluster, &ways)).await;
        match forgotten.map_err(io::Error::other).and_then(|done| done) {
            Ok(()) => self.datagrams = Some(datagrams),
            // The next change tries again; without one such clients wait until the kernel forgets by itself.
            Err(error) => tracing::warn!("UDP clients may be routed to stale endpoints: {error}"),
        }
    }

    async fn listed(&self) -> Result<Table, CommandError> {
        let chains = NFT.run(&["list", "chains", "ip"], "").await?;
        Ok(Table::listed(&chains, &NFT.run(&["list", "sets", "ip"], "").await?))
    }

    /// Restores our rules if they were removed, as by a firewall reload. Call it every few seconds. Returns whether any
    /// were missing.
    ///
    /// # Errors
    /// When `nft` or `iptables` fails.
    pub async fn restore_rules(&mut self) -> Result<bool, CommandError> {
        let mut missing = false;
        if let Some(table) = &self.written {
            let arguments = [&["list", "chain"], &*Vec::from_iter(TABLE.split(' ')), &[ENTRY_CHAIN]].concat();
            let there = NFT.run(&arguments, "").await.is_ok_and(|chain| chain.contains("jump dispatch"));
            if !there {
                // A part of it may have been written.
                run_script(table.whole()).await.inspect_err(|_| self.written = None)?;
                missing = true;
            }
        }
        for rule in missing_accept_rules(&IPTABLES.run(&["-w", "5", "-S"], "").await?, self.peer_port) {
            let rule: Vec<&str> = ["-w", "5", "-I"].into_iter().chain(rule.split(' ')).collect();
            IPTABLES.run(&rule, "").await?;
            missing = true;
        }
        Ok(self.firewalld.trust().await || missing)
    }

    /// Removes our table and our accept rules in other chains.
    ///
    /// # Errors
    /// When `nft` or `iptables` fails.
    pub async fn remove(&mut self) -> Result<(), CommandError> {
        std::mem::take(self).firewalld.distrust().await;
        NFT.run(&["-f", "-"], &format!("add table {TABLE}\ndelete table {TABLE}\n")).await?;
        let listing = IPTABLES.run(&["-w", "5", "-S"], "").await?;
        for rule in listing.lines().filter_map(|line| line.strip_prefix("-A ")).filter(|rule| is_way_through(rule)) {
            let rule: Vec<&str> = ["-w", "5", "-D"].into_iter().chain(rule.split(' ')).collect();
            IPTABLES.run(&rule, "").await?;
        }
        Ok(())
    }
}

/// Runs a script as one transaction, or else in as few parts as the kernel takes. After an error some parts may have been applied.
async fn run_script(script: String) -> Result<(), CommandError> {
    let mut parts = vec![script];
    // Each part that fails is replaced by two smaller ones, so this ends.
    while let Some(part) = parts.pop() {
        if let Err(error) = NFT.run(&["-f", "-"], &part).await {
            let [first, second] = error.is_too_long().then(|| split::halves(&part)).flatten().ok_or(error)?;
            parts.extend([second, first]);
        }
    }
    Ok(())
}

/// The rules that are missing from a filter table, as `iptables -S` lists it: each a chain and what follows it.
fn missing_accept_rules(listing: &str, peer_port: Option<u16>) -> Vec<String> {
    let has = |start: &str| listing.lines().any(|line| line.starts_with(start));
    // Docker leaves this chain to others. Where it is not, a chain without rules and with the policy ACCEPT needs none of ours.
    let guards = |chain: &str| has(&format!("-A {chain} ")) || !has(&format!("-P {chain} ACCEPT"));
    let mut wanted = Vec::new();
    if has("-N DOCKER-USER") {
        wanted.extend(forwarded("DOCKER-USER"));
    } else if guards("FORWARD") {
        wanted.extend(forwarded("FORWARD"));
    }
    if guards("INPUT") {
        wanted.extend(to_host());
        wanted.extend(peer_port.map(from_far_peers));
    }
    wanted.retain(|rule| !listing.lines().any(|line| line.strip_prefix("-A ") == Some(rule)));
    wanted
}

/// Accepts forwarded traffic from and to pods and other nodes.
fn forwarded(chain: &str) -> [String; 2] {
    [format!("{chain} -i sk+ -j ACCEPT"), format!("{chain} -o sk+ -j ACCEPT")]
}

/// Accepts pods' traffic to this host: DNS, what a Service leads here, the API's port, and the probes of the tunnel. Written
/// as `iptables -S` does, so that they are found again.
fn to_host() -> [String; 4] {
    [
        format!("INPUT -d {GATEWAY}/32 -i sk+ -j ACCEPT"),
        "INPUT -i sk+ -m conntrack --ctstate DNAT -j ACCEPT".to_owned(),
        "INPUT -i sk+ -p tcp -m tcp --dport 7443 -j ACCEPT".to_owned(),
        format!("INPUT -i {DEVICE} -p icmp -m icmp --icmp-type 8 -j ACCEPT"),
    ]
}

fn from_far_peers(peer_port: u16) -> String {
    format!("INPUT -i {DEVICE} -p tcp -m tcp --dport {peer_port}:{} -j ACCEPT", peer_port.saturating_add(1))
}

fn is_way_through(rule: &str) -> bool {
    // An earlier daemon may have had another port.
    let peer_port: Option<u16> = rule.split([' ', ':']).find_map(|word| word.parse().ok());
    let own = ["DOCKER-USER", "FORWARD"].into_iter().flat_map(forwarded).chain(to_host());
    own.chain(peer_port.map(from_far_peers)).any(|own| own == rule)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCKER: &str = "-P INPUT ACCEPT\n-P FORWARD DROP\n-P OUTPUT ACCEPT\n-N DOCKER\n-N DOCKER-USER\n\
                          -A FORWARD -j DOCKER-USER\n-A DOCKER-USER -j RETURN\n";

    #[test]
    fn dockers_own_chain_for_others_lets_pods_through() {
        assert_eq!(
            missing_accept_rules(DOCKER, None),
            ["DOCKER-USER -i sk+ -j ACCEPT", "DOCKER-USER -o sk+ -j ACCEPT"]
        );
    }

    #[test]
    fn what_is_there_is_not_added_again() {
        let one = format!("{DOCKER}-A DOCKER-USER -i sk+ -j ACCEPT\n");
        assert_eq!(missing_accept_rules(&one, None), ["DOCKER-USER -o sk+ -j ACCEPT"]);
        let guarded = "-P INPUT DROP\n-P FORWARD DROP\n";
        let added: String = missing_accept_rules(guarded, None).iter().map(|rule| format!("-A {rule}\n")).collect();
        assert_eq!(missing_accept_rules(&format!("{guarded}{added}"), None), [""; 0]);
    }

    #[test]
    fn a_firewall_that_drops_lets_pods_through_and_reach_names_and_the_api() {
        assert_eq!(
            missing_accept_rules("-P INPUT DROP\n-P FORWARD DROP\n-P OUTPUT ACCEPT\n", None),
            [
                "FORWARD -i sk+ -j ACCEPT",
                "FORWARD -o sk+ -j ACCEPT",
                "INPUT -d 169.254.1.1/32 -i sk+ -j ACCEPT",
                "INPUT -i sk+ -m conntrack --ctstate DNAT -j ACCEPT",
                "INPUT -i sk+ -p tcp -m tcp --dport 7443 -j ACCEPT",
                "INPUT -i skein0 -p icmp -m icmp --icmp-type 8 -j ACCEPT",
            ]
        );
    }

    #[test]
    fn far_peers_reach_the_daemon_and_the_volumes_through_the_tunnel() {
        let missing = missing_accept_rules("-P INPUT DROP\n-P FORWARD ACCEPT\n", Some(7311));
        assert!(missing.contains(&"INPUT -i skein0 -p tcp -m tcp --dport 7311:7312 -j ACCEPT".to_owned()));
        assert!(missing.iter().all(|rule| is_way_through(rule)));
        assert!(!is_way_through("INPUT -i skein0 -p tcp -m tcp --dport 22 -j ACCEPT"));
    }

    #[test]
    fn a_host_without_a_firewall_gets_no_rules() {
        assert_eq!(missing_accept_rules("-P INPUT ACCEPT\n-P FORWARD ACCEPT\n-P OUTPUT ACCEPT\n", None), [""; 0]);
    }
}
