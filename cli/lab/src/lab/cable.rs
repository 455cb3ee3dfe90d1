//! One cable between two hosts, as between two laptops: no bridge, no router, and no addresses but those that hosts give themselves.

use super::Lab;
use crate::failure::LabResult;
use crate::netns;

/// The addresses that a host has when nobody gives it any. It has those alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SelfGiven {
    /// 169.254.0.0/16 (RFC 3927).
    Ipv4,
    /// fe80::/64 (RFC 4862).
    Ipv6,
}

/// An IPv6 address is usable only after its probes for duplicates, of one second each.
const SLOW_DAD_PROBES: u8 = 4;

impl Lab {
    /// Takes two hosts off the lab's network and connects them by a cable of their own. With IPv6, `other` gets its address last, so
    /// it hears of `one` before it can dial.
    ///
    /// # Errors
    /// When iproute2 fails.
    pub fn connect_directly(&self, one: usize, other: usize, addresses: SelfGiven) -> LabResult<()> {
        let name = |number| self.host(number).netns.name();
        for number in [one, other] {
            netns::ip(&format!("-n {} link delete eth0", name(number)))?;
        }
        let (left, right) = (name(one), name(other));
        netns::ip(&format!("link add eth0 netns {left} type veth peer name eth0 netns {right}"))?;
        if addresses == SelfGiven::Ipv6 {
            let probes = format!("echo {SLOW_DAD_PROBES} >/proc/sys/net/ipv6/conf/eth0/dad_transmits");
            netns::run(self.host(other).netns.command("sh").args(["-c", &probes]))?;
        }
        for number in [one, other] {
            if addresses == SelfGiven::Ipv4 {
                let off = "echo 1 >/proc/sys/net/ipv6/conf/eth0/disable_ipv6";
                netns::run(self.host(number).netns.command("sh").args(["-c", off]))?;
                netns::ip(&format!("-n {} address add 169.254.77.{number}/16 scope link dev eth0", name(number)))?;
            }
            netns::ip(&format!("-n {} link set eth0 up", name(number)))?;
        }
        Ok(())
    }

    /// Pulls the cable of a host that was connected directly, or plugs it in again.
    ///
    /// # Errors
    /// When iproute2 fails.
    pub fn cut_directly(&self, number: usize, partition: bool) -> LabResult<()> {
        let state = if partition { "down" } else { "up" };
        netns::ip(&format!("-n {} link set eth0 {state}", self.host(number).netns.name()))
    }
}
