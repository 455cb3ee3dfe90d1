//! A small internet: hosts with global addresses, and hosts that are routers, each with a LAN behind its NAT.
//!
//! The namespace of the lab's bridge routes between them. It leads nowhere else, and the global addresses are those for documentation.

use std::net::Ipv4Addr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Lab;
use crate::failure::LabResult;
use crate::line::Line;
use crate::netns::{self, Netns};

/// How a router treats what passes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Router {
    /// It keeps source ports, and drops what arrives unasked.
    Home,
    /// The same, but what arrives unasked reaches its own stack, and so its table of connections.
    Bare,
    /// It takes a new random port for each destination.
    Symmetric,
    /// It is a home's, and forwards no UDP.
    NoUdp,
}

fn script(netns: &Netns, script: &str) -> LabResult<()> {
    netns::run(netns.command("sh").args(["-ec", script]))
}

impl Lab {
    /// Takes a host off the bridge and gives it a global address, on a line with this delay in each direction.
    ///
    /// # Errors
    /// When iproute2 fails, or the kernel has no TUN devices.
    pub fn make_public(&mut self, number: usize, delay: Duration) -> LabResult<()> {
        let (own, port) = (self.host(number).netns.clone(), format!("line{number}"));
        let [gateway, address] =
            [1, 2].map(|end| Ipv4Addr::new(203, 0, 113, u8::try_from(4 * number + end).unwrap_or(u8::MAX)));
        script(&own, "ip link delete eth0")?;
        if delay.is_zero() {
            script(&self.lan, &format!("ip link add {port} type veth peer name wan netns {}", own.name()))?;
        } else {
            self.lines.push(Line::between([(&self.lan, &port), (&own, "wan")], delay)?);
        }
        // What is sent to another site's LAN gets no answer at all.
        let routes = "ip route replace blackhole 192.168.0.0/16; echo 1 >/proc/sys/net/ipv4/ip_forward";
        script(&self.lan, &format!("ip address add {gateway}/30 dev {port}; ip link set {port} up; {routes}"))?;
        script(
            &own,
            &format!("ip address add {address}/30 dev wan; ip link set wan up; ip route add default via {gateway}"),
        )?;
        self.host(number).address.store(address.to_bits(), Ordering::Relaxed);
        Ok(())
    }

    /// Makes a host the router of the LAN 192.168.`lan`.0/24.
    ///
    /// # Errors
    /// As [`Lab::make_public`], or when nft fails.
    pub fn make_router(&mut self, number: usize, kind: Router, lan: u8, delay: Duration) -> LabResult<()> {
        self.make_public(number, delay)?;
        let own = &self.host(number).netns;
        let bridge =
            format!("ip link add lan type bridge; ip address add 192.168.{lan}.1/24 dev lan; ip link set lan up");
        script(own, &format!("{bridge}; echo 1 >/proc/sys/net/ipv4/ip_forward"))?;
        let when = |is_so: bool, rule: &'static str| if is_so { rule } else { "" };
        let random = when(kind == Router::Symmetric, "fully-random");
        let unasked = when(kind != Router::Bare, "iifname wan ct state new drop;");
        let udp = when(kind == Router::NoUdp, "oifname wan meta l4proto udp drop;");
        own.filter(&format!(
            "table ip router {{
                chain out {{ type nat hook postrouting priority 100; oifname wan masquerade {random}; }};
                chain own {{ type filter hook input priority 0; {unasked} }};
                chain through {{ type filter hook forward priority 0; {udp} iifname wan ct state new drop; }};
            }}"
        ))
    }

    /// Unplugs a host, and plugs it into a router's LAN with an address there.
    ///
    /// # Errors
    /// When iproute2 fails.
    pub fn plug_into(&self, number: usize, router: usize, address: [u8; 4]) -> LabResult<()> {
        let (own, port) = (&self.host(number).netns, format!("port{number}"));
        let (gateway, address) = (Ipv4Addr::new(address[0], address[1], address[2], 1), Ipv4Addr::from(address));
        script(own, "ip link delete eth0")?;
        let cable = format!("ip link add {port} type veth peer name eth0 netns {}", own.name());
        script(&self.host(router).netns, &format!("{cable}; ip link set {port} master lan up"))?;
        script(
            own,
            &format!("ip address add {address}/24 dev eth0; ip link set eth0 up; ip route add default via {gateway}"),
        )?;
        self.host(number).address.store(address.to_bits(), Ordering::Relaxed);
        Ok(())
    }

    /// Silently drops all that passes the line of a public host or a router, or lets it pass again.
    ///
    /// # Errors
    /// When nft fails.
    pub fn drop_line(&self, number: usize, is_dropped: bool) -> LabResult<()> {
        let rules =
            format!("type filter hook forward priority 0; iifname line{number} drop; oifname line{number} drop;");
        if is_dropped {
            self.lan.filter(&format!("table ip line{number} {{ chain dropped {{ {rules} }}; }}"))
        } else {
            self.lan.filter(&format!("delete table ip line{number}"))
        }
    }

    /// The bytes that a public host or a router has sent over its line.
    ///
    /// # Errors
    /// When it has no line.
    pub fn uploaded(&self, number: usize) -> LabResult<u64> {
        let listed = super::output(self.host(number).netns.command("ip").args(["-s", "-j", "link", "show", "wan"]))?;
        let listed: serde_json::Value = serde_json::from_slice(&listed.stdout)?;
        listed[0]["stats64"]["tx"]["bytes"].as_u64().ok_or_else(|| crate::failure::LabError::new(format!("{listed}")))
    }
}
