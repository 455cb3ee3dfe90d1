//! Answers ARP for the plan's addresses, and reports to the core what came of that and of the Ingress proxy's ports.

use std::sync::Arc;

use skein_core::node::Input;
use skein_handle::core_handle::CoreHandle;
use skein_handle::network::Wanted;
use skein_netplan::plan::LanAddress;
use skein_netplan::planner::Observed;
use skein_network::lan::Addresses;
use tokio::sync::watch;
use tracing::info;

use super::Stop;

/// Never returns, so that the caller decides when the addresses are given up.
pub(super) async fn watch(
    core: CoreHandle,
    addresses: &mut Addresses,
    mut stopping: watch::Receiver<Option<Stop>>,
    mut wanted: watch::Receiver<Wanted>,
    mut proxy: watch::Receiver<Arc<skein_ingress::Report>>,
) {
    let (mut arp_states, mut reported) = (addresses.arp_states(), Observed::default());
    let mut is_cut_off = wanted.borrow().is_cut_off.subscribe();
    loop {
        let plan = wanted.borrow_and_update().plan();
        let stays = *stopping.borrow_and_update() != Some(Stop::Machine);
        if *is_cut_off.borrow_and_update() {
            // ARP passes no packet filter. Like a lost machine, this one falls silent without a word.
            addresses.set(&[]);
        } else if let Some(plan) = plan {
            let here = |one: &LanAddress| LanAddress { can_serve: one.can_serve && stays, ..one.clone() };
            addresses.set(&plan.outside.addresses.iter().map(here).collect::<Vec<_>>());
        }
        let proxy_ports = proxy.borrow_and_update().ports.clone();
        let observed = Observed { proxy_ports, arp_states: arp_states.borrow_and_update().clone() };
        if observed != reported {
            for (address, state) in &observed.arp_states {
                if reported.arp_states.get(address) != Some(state) {
                    info!(%address, ?state, "this node's part in an address on the LAN has changed");
                }
            }
            reported = observed.clone();
            // Not needed if the core has stopped.
            let _ = core.input(Input::NetworkObserved(observed)).await;
        }
        tokio::select! {
            Ok(()) = wanted.changed() => {}
            Ok(()) = proxy.changed() => {}
            Ok(()) = is_cut_off.changed() => {}
            Ok(()) = stopping.changed() => {}
            // Its sender lives in `addresses`.
            _ = arp_states.changed() => {}
        }
    }
}
