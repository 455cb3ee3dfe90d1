//! The simulated pod network's inputs and actions. Packets are not simulated.

use std::collections::BTreeSet;

use skein_core::node::{Input, Node};
use skein_model::runtime::network::PodNetwork;
use skein_netplan::action::NetworkAction;
use skein_netplan::planner;

use super::World;
use super::daemon::ENGINE_AFTER_US;
use crate::engine::SimEngine;
use crate::event::WorldEvent;

/// The cluster's range: 31 nodes can have a subnet of it, so that two often want the same.
const RANGE: &str = "10.160.0.0/19";

impl World {
    /// Gives a new daemon its machine's network capabilities, before any engine event.
    pub(super) fn bring_network(&mut self, number: usize) {
        if !self.knobs.networks {
            return;
        }
        let start = self.hosts[number].start;
        let host = planner::HostCapabilities {
            key: self.hosts[number].keys.node_id().0.into(),
            port: 7311,
            mtu: 1420,
            names_port: 53,
            networks: Vec::new(),
            kept_ports: BTreeSet::new(),
            inner_listeners: BTreeSet::new(),
            ports_in_use: BTreeSet::new(),
            range: RANGE.parse().ok(),
            firewall: std::sync::Arc::default(),
            confirmed_rules: None,
        };
        let input = Box::new(Input::Network(Ok(Box::new(host))));
        self.after(ENGINE_AFTER_US, WorldEvent::Hear { host: number, start, input });
    }

    /// Carries out what a daemon asks of the pod network.
    pub(super) fn carry_out_network(&mut self, number: usize) {
        while let Some(action) = self.hosts[number].node.as_mut().and_then(Node::poll_network) {
            let NetworkAction::Pod(network) = action else { continue };
            let line = format_args!("h{number} gives {} of {} {}", network.pod, network.slot, network.address);
            self.trace.line(self.now_us, line);
            let (start, power) = (self.hosts[number].start, self.hosts[number].power);
            let delay = SimEngine::attaching_us(&mut self.chance.engines);
            self.after(delay, WorldEvent::Attached { host: number, start, power, network });
        }
    }

    /// A pod's network is made; its daemon hears of it if it is still there.
    pub(super) fn attached(&mut self, number: usize, start: u64, network: PodNetwork) {
        let wall_ms = self.hosts[number].wall_ms(self.now_us);
        let faults = if self.busy { self.knobs.faults } else { crate::knobs::FaultRates::default() };
        let (host, rng) = (&mut self.hosts[number], &mut self.chance.engines);
        if host.start != start {
            return host.engine.attach_unattended(rng, wall_ms, &faults, network);
        }
        let event = host.engine.attach(rng, wall_ms, &faults, network);
        self.input(number, Input::Runtime(event));
    }
}
