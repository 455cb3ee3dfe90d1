#![allow(clippy::unwrap_used)]

use std::fmt::Write as _;

use super::*;
use crate::plan::PortProtocol;

/// What Docker 28 writes for its default bridge and one container, and our accept rules.
const DOCKER: &str = "\
-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-FORWARD
-A FORWARD -o sk+ -j ACCEPT
-A FORWARD -i sk+ -j ACCEPT

-A FORWARD -j REJECT
-A DOCKER ! -i docker0 -o docker0 -j DROP
-A DOCKER-FORWARD -o docker0 -j DOCKER
-A DOCKER-FORWARD -i docker0 -j ACCEPT
-A DOCKER-USER -i sk+ -o sk+ -j ACCEPT
";
const RAW: &str = "\
*raw
:PREROUTING ACCEPT [0:0]
-A PREROUTING -d 172.17.0.2/32 ! -i docker0 -j DROP
-A PREROUTING -d 127.0.0.1/32 ! -i lo -p tcp -m tcp --dport 8080 -j DROP
COMMIT
";
const PORT: PublishedPort = PublishedPort { protocol: PortProtocol::Tcp, published: 8080, target: 80 };

fn with_iptables(rules: &str) -> OwnerRules {
    let chains = ":INPUT ACCEPT [0:0]\n:FORWARD DROP [0:0]\n:DOCKER - [0:0]\n:DOCKER-FORWARD - [0:0]\n:DOCKER-USER - [0:0]\n:f2b-web - [0:0]";
    let host = HostNetwork {
        interfaces: ["eth0".to_owned()].into(),
        lan_addresses: [Ipv4Addr::new(192, 168, 1, 2)].into(),
        pods: "10.160.1.0/24".parse().ok(),
    };
    OwnerRules::from_listing(
        &parse_iptables(&format!("# Generated\n{RAW}*filter\n{chains}\n{DOCKER}{rules}\nCOMMIT\n")),
        &host,
    )
}

fn with_docker_user(rules: &[&str]) -> OwnerRules {
    with_iptables(&Vec::from_iter(rules.iter().map(|rule| format!("-A DOCKER-USER {rule}"))).join("\n"))
}

/// `None`: the port has no guard. Otherwise whether the guard holds for relayed connections.
fn holds_if_relayed(rules: &OwnerRules) -> Option<bool> {
    PortGuard::from_ruleset(&rules.status.ruleset, PORT).map(|guard| guard.arrival_rule().is_none())
}

#[test]
fn dockers_and_our_rules_are_no_guard() {
    assert_eq!(with_iptables(""), OwnerRules::default());
}

#[test]
fn the_defaults_of_ufw_guard_no_published_port() {
    let rules = "\
:ufw-before-forward - [0:0]
:ufw-before-input - [0:0]
-A FORWARD -j ufw-before-forward
-A INPUT -j ufw-before-input
-A INPUT -j DROP
-A ufw-before-forward -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A ufw-before-forward -p icmp -m icmp --icmp-type 8 -j ACCEPT
-A ufw-before-input -m conntrack --ctstate INVALID -j DROP
-A ufw-before-input -p tcp -m tcp --dport 22 -j ACCEPT";
    assert_eq!(with_iptables(rules).status.ruleset, FirewallRuleset::default());
}

#[test]
fn rules_for_outgoing_connections_are_reported_apart() {
    for (rule, is_outgoing) in [
        ("-A DOCKER-USER -d 169.254.169.254/32 -j DROP", true),
        ("-A DOCKER-USER -i sk+ -d 192.168.1.0/24 -m conntrack --ctstate NEW -j REJECT", true),
        ("-A DOCKER-USER -s 10.160.0.0/12 -o eth0 -j DROP", true),
        ("-A INPUT -i sk+ -j DROP", true),
        ("-A DOCKER-USER -i br+ -j DROP", false),
        ("-A DOCKER-USER ! -s 192.168.1.0/24 -p tcp -m conntrack --ctorigdstport 8080 -j DROP", false),
        ("-A INPUT -p tcp -m tcp --dport 22 -j DROP", false),
    ] {
        assert_eq!(with_iptables(rule).status.outgoing_rules.len(), usize::from(is_outgoing), "{rule}");
    }
}

#[test]
fn rules_in_docker_user_are_classified() {
    let cases: [(&[&str], Option<bool>); 14] = [
        (&["-s 192.0.2.7/32 -j DROP"], Some(true)),
        (&["! -i lo -m comment --comment \"-i eth0\" -m set ! --match-set office src -j REJECT"], Some(true)),
        (&["-d 10.0.0.0/8 -p tcp -m multiport --dports 22,70:90 -j DROP"], Some(true)),
        (&["-p tcp -m conntrack ! --ctorigdstport 443 -j DROP"], Some(true)),
        (&["-j f2b-web"], Some(true)),
        (&["! -s 192.168.1.0/24 -i eth0 -j DROP"], Some(false)),
        (&["! -i eth+ -j RETURN", "-j DROP"], Some(false)),
        (&["-m conntrack --ctorigdst 192.168.1.2 -j DROP"], Some(false)),
        (&["-m mac --mac-source 02:00:00:00:00:01 -j DROP"], Some(false)),
        (&["-i eth0 -p tcp -m tcp --dport 8080 -j DROP", "-i eth0 -p udp -j DROP"], None),
        (&["-p tcp -m conntrack --ctorigdstport 8080 -j RETURN", "-i eth0 -j DROP"], None),
        (&["-m conntrack --ctstate INVALID -j DROP", "-p tcp -m tcp --tcp-flags FIN,SYN FIN,SYN -j DROP"], None),
        (&["-o br-+ -j DROP", "-d 172.16.0.0/12 -j DROP", "-i wg0 -j DROP"], None),
        (&["-i eth0 -j LOG", "-i eth0 -j ACCEPT"], None),
    ];
    for (rules, expected) in cases {
        assert_eq!(holds_if_relayed(&with_docker_user(rules)), expected, "{rules:?}");
    }
}

#[test]
fn the_names_of_interfaces_and_comments_do_not_tell_guards_apart() {
    let fingerprint = |rule: &str| with_docker_user(&[rule]).status.ruleset.chains[0].rules[0].fingerprint;
    let plain = fingerprint("-s 192.0.2.7/32 -i eth0 -j DROP");
    assert_eq!(plain, fingerprint("-s 192.0.2.7/32 -i eth+ -m comment --comment guest -j DROP"));
    assert_ne!(plain, fingerprint("-s 192.0.2.8/32 -i eth0 -j DROP"));
}

#[test]
fn a_long_list_of_addresses_fits_a_report() {
    let mut rules = String::new();
    (0..1000).for_each(|index| {
        writeln!(rules, "-A DOCKER-USER -s 10.0.{}.{}/32 -j DROP", index / 250, index % 250).unwrap();
    });
    assert_eq!(holds_if_relayed(&with_iptables(&rules)), Some(true));
    let mut rules = String::new();
    (0..1000).for_each(|port| writeln!(rules, "-A DOCKER-USER -p udp -m udp --dport {port} -j DROP").unwrap());
    assert_eq!(holds_if_relayed(&with_iptables(&rules)), Some(false));
}

#[test]
fn the_proxy_gets_the_rules_of_docker_user_or_is_closed() {
    let ports = |rules: &str| {
        let rules = with_iptables(rules);
        (Vec::from_iter(rules.docker_user_ports), Vec::from_iter(rules.status.closed_proxy_ports))
    };
    assert_eq!(ports("-A DOCKER-USER -i eth0 -p tcp -m tcp --dport 443 -j DROP"), (vec![443], vec![]));
    let for_pods = "-A DOCKER-USER -o sk+ -p tcp -m tcp --dport 80 -j DROP";
    assert_eq!(ports(for_pods), (vec![80], vec![80]));
    let input = "-A INPUT -p tcp -m tcp --dport 80 -j ACCEPT\n-A INPUT -j DROP";
    for unrelated in [input, "-A INPUT -s 203.0.113.9/32 -j DROP"] {
        assert_eq!(ports(&format!("{for_pods}\n{unrelated}")), (vec![80], vec![80]), "{unrelated}");
    }
    let restricted = "-A INPUT ! -s 192.0.2.0/24 -p tcp -m tcp --dport 80 -j DROP";
    assert_eq!(ports(&format!("{for_pods}\n{restricted}")), (vec![80], vec![]));
    assert_eq!(ports(&format!("-A DOCKER-USER -o sk+ -j DROP\n{input}")), (vec![80, 443], vec![]));
    let skeins = "-A INPUT ! -i sk+ -p tcp -m tcp --dport 80 -m addrtype ! --src-type LOCAL -j DOCKER-USER";
    assert_eq!(ports(&format!("{for_pods}\n{skeins}")), (vec![80], vec![80]));
    // The jump would let the office past the owner's rule for port 443.
    let with_accept = format!("-A DOCKER-USER -s 192.0.2.0/24 -j ACCEPT\n-A DOCKER-USER -j DROP\n{input}");
    assert_eq!(ports(&with_accept), (vec![80], vec![]));
}
