//! Reads the owner's firewall rules in Docker's chain `DOCKER-USER`, and says which of them do not carry over to pods. `doctor` and
//! `compose migrate` both report that.

use std::net::Ipv4Addr;
use std::process::Stdio;

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use tokio::process::Command;

const CHAIN: &str = "DOCKER-USER";
/// The pod network's device, and an address of the default pod range for a machine that has no such device yet.
const POD_DEVICE: &str = "skein0";
const DEFAULT_POD_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 160, 0, 1);
/// The most rules that are quoted.
const MAX_QUOTED: usize = 5;

/// What the rules in `DOCKER-USER`, and in the chains that it jumps to, mean for pods.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OwnerRules {
    /// Whether any rule drops or rejects packets.
    pub restricts: bool,
    /// The rules that name Docker's interfaces or subnets, and have no counterpart for pods.
    only_for_docker: Vec<String>,
}

/// An address range.
#[derive(Debug, Clone, Copy)]
struct Range {
    address: u32,
    mask: u32,
}

/// The addresses that tell a rule for Docker from a rule for pods.
struct Networks {
    docker: Vec<Range>,
    pods: Range,
}

impl OwnerRules {
    /// This machine's rules. `None`: it has no `iptables`, or this user may not read them.
    pub async fn read() -> Option<Self> {
        let path = std::env::var("PATH").unwrap_or_else(|_| "/usr/bin".to_owned()) + ":/usr/sbin:/sbin";
        let mut command = Command::new("iptables");
        let listed = command.args(["-w", "5", "-S"]).env("PATH", path).stdin(Stdio::null()).output().await.ok()?;
        let networks = Networks::of_this_machine();
        listed.status.success().then(|| Self::of(&String::from_utf8_lossy(&listed.stdout), &networks))
    }

    fn of(listing: &str, networks: &Networks) -> Self {
        let rules = reachable_rules(listing);
        let has_counterpart = |rule: &&Vec<&str>| rules.iter().any(|other| networks.is_counterpart(rule, other));
        let for_docker = rules.iter().filter(|rule| rule.windows(2).any(|pair| networks.is_dockers(pair[0], pair[1])));
        OwnerRules {
            restricts: rules.iter().any(|rule| matches!(target(rule), Some("DROP" | "REJECT"))),
            only_for_docker: for_docker.filter(|rule| !has_counterpart(rule)).map(|rule| rule.join(" ")).collect(),
        }
    }

    /// What the owner must know before services run as pods. `has_peers`: whether the cluster has other machines.
    #[must_use]
    pub fn warnings(&self, has_peers: bool) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.restricts {
            return warnings;
        }
        for rule in self.only_for_docker.iter().take(MAX_QUOTED) {
            warnings.push(format!(
                "the firewall rule \"{rule}\" names Docker's network, so it does not match pods; repeat it for the interfaces sk+ \
                 or for the pod range, with RETURN in place of ACCEPT"
            ));
        }
        if let Some(more @ 1..) = self.only_for_docker.len().checked_sub(MAX_QUOTED) {
            warnings.push(format!("{more} more firewall rules name Docker's network; iptables -S lists them"));
        }
        if has_peers {
            warnings.push(format!(
                "the firewall rules in {CHAIN} guard only this machine, and the other machines serve the same published ports; give \
                 them the same rules"
            ));
        }
        warnings.push(format!(
            "the firewall rules in {CHAIN} do not guard an Ingress, which Traefik's labels can make; to restrict its ports 80 and 443, \
             use the chain INPUT"
        ));
        warnings
    }
}

/// The words of each rule that packets pass from [`CHAIN`] on.
fn reachable_rules(listing: &str) -> Vec<Vec<&str>> {
    let all: Vec<Vec<&str>> = listing.lines().map(|line| line.split(' ').collect()).collect();
    let (mut chains, mut rules, mut next) = (vec![CHAIN], Vec::new(), 0);
    while let Some(chain) = chains.get(next).copied() {
        for rule in all.iter().filter(|rule| rule.starts_with(&["-A", chain])) {
            let unseen = target(rule).filter(|chain| !chains.contains(chain));
            chains.extend(unseen);
            rules.push(rule.clone());
        }
        next += 1;
    }
    rules
}

fn target<'a>(rule: &[&'a str]) -> Option<&'a str> {
    rule.windows(2).find(|pair| matches!(pair[0], "-j" | "-g")).map(|pair| pair[1])
}

/// Docker calls a network's bridge `br-` and twelve hexadecimal digits.
fn is_docker_interface(name: &str) -> bool {
    let is_network = |id: &str| id == "+" || (id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit()));
    name.starts_with("docker") || name.strip_prefix("br-").is_some_and(is_network)
}

impl Range {
    fn parse(text: &str) -> Option<Self> {
        let (address, length) = text.split_once('/')?;
        let mask = u32::MAX.checked_shl(32_u32.checked_sub(length.parse().ok()?)?).unwrap_or(0);
        Some(Range { address: address.parse::<Ipv4Addr>().ok()?.into(), mask })
    }

    fn of(interface: &InterfaceAddress) -> Option<Self> {
        let (address, mask) = (interface.address?.as_sockaddr_in()?.ip(), interface.netmask?.as_sockaddr_in()?.ip());
        (!address.is_link_local()).then(|| Range { address: address.into(), mask: mask.into() })
    }

    fn overlaps(self, other: Range) -> bool {
        (self.address ^ other.address) & self.mask & other.mask == 0
    }
}

impl Networks {
    fn of_this_machine() -> Self {
        // Without addresses, rules are still judged by their interfaces.
        let interfaces: Vec<InterfaceAddress> = getifaddrs().into_iter().flatten().collect();
        let docker = interfaces.iter().filter(|interface| is_docker_interface(&interface.interface_name));
        let pods = interfaces.iter().filter(|interface| interface.interface_name == POD_DEVICE).find_map(Range::of);
        let default_pods = Range { address: DEFAULT_POD_ADDRESS.into(), mask: u32::MAX };
        Networks { docker: docker.filter_map(Range::of).collect(), pods: pods.unwrap_or(default_pods) }
    }

    /// Whether an option of a rule matches Docker's containers and no pods.
    fn is_dockers(&self, option: &str, value: &str) -> bool {
        let overlaps_docker = |range: Range| self.docker.iter().any(|subnet| range.overlaps(*subnet));
        match option {
            "-i" | "-o" => is_docker_interface(value),
            "-s" | "-d" => Range::parse(value).is_some_and(overlaps_docker) && !self.is_pods(option, value),
            _ => false,
        }
    }

    fn is_pods(&self, option: &str, value: &str) -> bool {
        match option {
            "-i" | "-o" => value.starts_with("sk"),
            "-s" | "-d" => Range::parse(value).is_some_and(|range| range.overlaps(self.pods)),
            _ => false,
        }
    }

    /// Whether `other` does for pods what `rule` does for Docker's containers.
    fn is_counterpart(&self, rule: &[&str], other: &[&str]) -> bool {
        let agrees = |(ours, theirs): (&[&str], &[&str])| match (ours[1], theirs[1]) {
            (value, replaced) if self.is_dockers(ours[0], value) => self.is_pods(theirs[0], replaced),
            ("ACCEPT", "RETURN") => true,
            (value, same) => value == same,
        };
        rule.len() == other.len() && rule.windows(2).zip(other.windows(2)).all(agrees)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn rules(lines: &[&str]) -> OwnerRules {
        let [docker, pods] = ["172.18.0.1/16", "10.160.3.1/32"].map(|range| Range::parse(range).unwrap());
        OwnerRules::of(&lines.join("\n"), &Networks { docker: vec![docker], pods })
    }

    #[test]
    fn dockers_and_skeins_own_rules_need_no_warning() {
        let own =
            ["-A FORWARD -o docker0 -j DROP", "-A DOCKER-USER -i sk+ -o sk+ -j ACCEPT", "-A DOCKER-USER -j RETURN"];
        assert_eq!(rules(&own).warnings(true), [""; 0]);
    }

    #[test]
    fn other_machines_need_the_same_rules() {
        let rules = rules(&["-A DOCKER-USER -i br-lan ! -s 192.168.1.0/24 -j DROP"]);
        let names_others = |has_peers| rules.warnings(has_peers).iter().any(|line| line.contains("other machines"));
        assert_eq!((rules.only_for_docker.len(), names_others(true), names_others(false)), (0, true, false));
    }

    #[test]
    fn a_rule_for_dockers_network_is_quoted_until_pods_have_one() {
        for (for_docker, for_pods) in [
            ("-A own -d 172.16.0.0/12 -j DROP", "-A own -d 10.0.0.0/8 -j DROP"),
            ("-A own -d 172.18.0.5/32 -p tcp -j DROP", "-A own -d 10.160.0.0/11 -p tcp -j DROP"),
            ("-A own -i br-0123456789ab -j ACCEPT", "-A own -i sk+ -j RETURN"),
        ] {
            let mut lines = vec!["-A DOCKER-USER -j own", for_docker, "-A own -j DROP"];
            assert!(rules(&lines).warnings(false)[0].contains(for_docker));
            lines.push(for_pods);
            assert_eq!(rules(&lines).only_for_docker, [""; 0]);
        }
    }
}
