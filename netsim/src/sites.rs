//! Sites: where each host is, who can dial whom, and the faults of lines, relays and laptops.
//!
//! | Hosts | Site |
//! |---|---|
//! | 0, 1, 2, and from 8 on the even ones | a home behind a NAT |
//! | 3, and 7 | each alone, with a public address |
//! | 4, 5, 6, and from 9 on the odd ones | a second site behind a NAT |
//!
//! Host 5 is a laptop that was started with `--roams`, and moves. Host 6 sleeps where it is, and has to find that out.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::seq::IndexedRandom;
use skein_core::node::Input;

use crate::faults::{Cuts, Fault};
use crate::world::{Event, World};

/// The site of the founder.
pub const HOME: usize = 0;
/// The second site behind a NAT.
pub const OFFICE: usize = 1;
/// A network behind a NAT that only a laptop visits.
pub const CAFE: usize = 2;
/// The hosts that everybody can dial. Each is at the site with its own number.
pub const PUBLIC: [usize; 2] = [3, 7];
/// The host that is told that it roams.
pub const LAPTOP: usize = 5;
/// The host that sleeps, and is not told.
pub const SLEEPER: usize = 6;
/// The hosts below this number never leave: the home has room for three copies, and there is a relay.
const LASTING: usize = 4;
/// What each site's line adds to a frame's way in or out, in microseconds.
const LINE_US: [u64; 8] = [8_000, 15_000, 20_000, 3_000, 0, 0, 0, 6_000];
const MS: u64 = 1000;

/// What the simulator records of sites.
#[derive(Debug, Default)]
pub struct Sites {
    /// Where hosts have moved.
    moved: BTreeMap<usize, usize>,
    /// In which start of its daemon each host last slept.
    slept_in: BTreeMap<usize, u64>,
    /// Each line that has dropped.
    pub(crate) drops: Vec<LineDrop>,
    /// When a circuit last ended with its relay.
    pub(crate) relay_lost_us: u64,
    /// When the last fault struck that was not a line's.
    pub(crate) other_fault_us: u64,
}

/// A site's line that has dropped.
#[derive(Debug, Clone)]
pub(crate) struct LineDrop {
    /// The hosts behind it.
    pub(crate) hosts: Vec<usize>,
    pub(crate) from_us: u64,
    pub(crate) until_us: u64,
}

impl World {
    /// Where a host is.
    #[must_use]
    pub fn site_of(&self, host: usize) -> usize {
        match host {
            _ if !self.knobs.sites => HOME,
            _ if self.sites.moved.contains_key(&host) => self.sites.moved[&host],
            _ if PUBLIC.contains(&host) => host,
            0..=2 => HOME,
            4..=6 => OFFICE,
            _ => host % 2,
        }
    }

    /// Whether a dial gets through the routers.
    #[must_use]
    pub fn can_dial(&self, from: usize, to: usize) -> bool {
        self.site_of(from) == self.site_of(to) || PUBLIC.contains(&to)
    }

    /// Whether neither of two hosts can dial the other.
    #[must_use]
    pub fn need_relay(&self, a: usize, b: usize) -> bool {
        !self.can_dial(a, b) && !self.can_dial(b, a)
    }

    /// Whether frames can go from one host to another: nothing is cut, and if they need a circuit they have one.
    #[must_use]
    pub fn has_way(&self, from: usize, to: usize) -> bool {
        self.links.passes(from, to) && (!self.need_relay(from, to) || self.links.connection(from, to).is_some())
    }

    /// What the lines between two hosts add to a frame's way, in microseconds.
    pub(crate) fn line_us(&self, a: usize, b: usize) -> u64 {
        let (a, b) = (self.site_of(a), self.site_of(b));
        if a == b { 0 } else { LINE_US[a] + LINE_US[b] }
    }

    /// Whether a host must stay a member.
    pub(crate) fn is_lasting(&self, host: usize) -> bool {
        self.knobs.sites && host < LASTING
    }

    /// Whether a host's running daemon was told that it roams, or has seen it sleep.
    #[must_use]
    pub fn is_laptop(&self, host: usize) -> bool {
        self.knobs.sites && (host == LAPTOP || self.sites.slept_in.get(&host) == Some(&self.hosts[host].start))
    }

    /// Cuts a site off for so many milliseconds.
    pub fn drop_line(&mut self, site: usize, ms: u64) {
        let (hosts, others): (Vec<usize>, Vec<usize>) =
            (0..self.hosts.len()).partition(|host| self.site_of(*host) == site);
        let cuts: Cuts = hosts.iter().flat_map(|a| others.iter().flat_map(move |b| [(*a, *b), (*b, *a)])).collect();
        self.trace.line(self.now_us, format_args!("the line of the hosts {hosts:?} drops for {ms} ms"));
        cuts.iter().for_each(|(from, to)| self.cut(*from, *to));
        self.sites.drops.push(LineDrop { hosts, from_us: self.now_us, until_us: self.now_us + ms * MS });
        self.after(ms * MS, Event::Fault(Fault::Heal(cuts)));
    }

    /// Wakes a host that was paused, perhaps at another site.
    pub fn wake(&mut self, host: usize, site: usize) {
        self.trace.line(self.now_us, format_args!("h{host} wakes at site {site}"));
        if site != self.site_of(host) {
            self.sites.moved.insert(host, site);
            self.sites.other_fault_us = self.now_us;
            for peer in self.links.of(host) {
                self.end_connection(host, peer);
            }
        }
        self.resume(host);
        if self.hosts[host].node.is_some() {
            self.sites.slept_in.insert(host, self.hosts[host].start);
            self.input(host, Input::Slept);
        }
    }
}

/// Plans the next fault of a site.
pub(crate) fn schedule(world: &mut World) {
    let every_ms = world.knobs.site_fault_every_ms;
    if world.knobs.sites && every_ms > 0 {
        let delay_ms = world.chance.sites.random_range(every_ms / 2..=every_ms * 3 / 2);
        world.after(delay_ms * MS, Event::Fault(Fault::OfSite));
    }
}

/// A line drops, a relay dies, or a host sleeps.
pub(crate) fn strike(world: &mut World) {
    schedule(world);
    let count = world.hosts.len();
    let choice = if world.sites.drops.is_empty() { 0 } else { world.chance.sites.random_range(0..4) };
    let among: Vec<usize> = match choice {
        0 => (0..count).collect(),
        1 => PUBLIC.into_iter().filter(|host| *host < count).collect(),
        _ => [LAPTOP, SLEEPER].into_iter().filter(|host| *host < count).collect(),
    };
    let Some(&host) = among.choose(&mut world.chance.sites) else { return };
    let longest_ms = if world.chance.sites.random_bool(0.7) { 10_000 } else { 30_000 };
    let ms = world.chance.sites.random_range(2_000..=longest_ms);
    if choice == 0 {
        return world.drop_line(world.site_of(host), ms);
    }
    if !world.hosts[host].answers() {
        return;
    }
    world.sites.other_fault_us = world.now_us;
    if choice == 1 {
        world.trace.line(world.now_us, format_args!("h{host} loses its power"));
        world.power_off(host);
        return world.after(ms * MS, Event::Fault(Fault::Start(host)));
    }
    let elsewhere = [HOME, OFFICE, CAFE][world.chance.sites.random_range(0..3)];
    let site = if host == LAPTOP { elsewhere } else { world.site_of(host) };
    world.trace.line(world.now_us, format_args!("h{host} stands still for {ms} ms"));
    world.pause(host);
    world.after(ms * MS, Event::Fault(Fault::Wake(host, site)));
}
