//! Passes this machine's devices to the agent, and reports them with their users.

use skein_gossip::Now;
use skein_model::devices::{self, DEVICES, Device, Listed};

use super::Node;

impl Node {
    /// Takes the devices that the daemon has found. `false`: it is too early to report them, so call [`Node::report_devices`] later.
    pub fn found_devices(&mut self, now: Now, found: Vec<Device>) -> bool {
        self.agent.handle(now, skein_agent::Input::Devices(found));
        self.report_devices(now)
    }

    /// Reports them. `false`: it is too early.
    pub fn report_devices(&mut self, now: Now) -> bool {
        let is_published = self.publish_devices(now);
        self.settle(now);
        is_published
    }

    /// A node without devices reports that too: the leader moves no pod away from one that has not reported.
    pub(super) fn publish_devices(&mut self, now: Now) -> bool {
        let is_member = self.catch_up.done && !self.departure.has_left();
        if !is_member || !self.agent.has_listed() {
            return false;
        }
        let Ok(body) = serde_json::to_vec(self.agent.listed_devices()) else { return false };
        self.publish(now, DEVICES, &body);
        true
    }

    /// The devices of all machines that are up, each with its machine's name.
    #[must_use]
    pub fn devices(&self) -> Vec<(String, Listed)> {
        let mut all = Vec::new();
        for member in self.store.members().iter().filter(|member| member.is_active()) {
            if member.id == self.me || self.peers.alive.contains(&member.id) {
                let listed = devices::reported(&self.store, &member.id).into_iter().flatten();
                all.extend(listed.map(|device| (member.name.clone(), device)));
            }
        }
        all.sort_by(|one, other| one.0.cmp(&other.0));
        all
    }
}
