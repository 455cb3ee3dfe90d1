//! Detects another machine with this node's key, as after cloning a disk image.
//!
//! A report must have one writer (invariant 13). Two such machines each mistake the other's reports for those of an earlier run, and keep
//! superseding them.
//!
//! 1. A report under this node's key that it did not write indicates a clone only if it is dated after this start, with a margin for clock
//!    skew. An older one may really be from an earlier run.
//! 2. The node only warns, in an event and in its log, and leaves it to the user to stop one machine. The reports keep coming, so the
//!    warning is repeated at most once an hour.

use std::time::Duration;

use skein_crdt_state::{Kind, NameKey};
use skein_gossip::Now;
use skein_model::status::{Event, NodeStatus};

use super::{Effect, Node};

/// How long after this start a report must be dated to indicate a clone; allows for clock skew.
const LATER_MS: u64 = 1000;
/// The interval between warnings.
const AGAIN_AFTER: Duration = Duration::from_secs(3600);

impl Node {
    /// Warns if another machine signs with this node's key.
    pub(super) fn detect_clone(&mut self, now: Now) {
        let Some((stamp, of_itself)) = self.store.take_foreign_report() else { return };
        let is_told = self.clone_reported_at.is_some_and(|at| now.mono.since(at) < AGAIN_AFTER);
        if is_told || stamp.millis() < self.status.started_at_ms + LATER_MS {
            return;
        }
        let other = postcard::from_bytes::<NodeStatus>(&of_itself).unwrap_or_default();
        let at = other.peer_addresses.first().map_or_else(String::new, |address| format!(" at {address}"));
        self.clone_reported_at = Some(now.mono);
        self.tell_of_twin(now, &at);
    }

    fn tell_of_twin(&mut self, now: Now, at: &str) {
        let name = &self.config.name;
        let message = format!(
            "two machines have the same identity, that of {name}: this one, and another one{at}; a data directory was copied. Stop one of \
             them, and let it join with a directory of its own: skein join TOKEN --data-dir ANOTHER"
        );
        let object = NameKey::root(&Kind::new("Node"), name);
        let event = Event {
            kind: "Node".into(),
            namespace: String::new(),
            name: name.clone(),
            uid: self.store.next_incarnation(&object).uid(&self.config.cluster).to_string(),
            warning: true,
            reason: "SameIdentity".into(),
            message: message.clone(),
            source: "agent".into(),
            first_ms: now.wall_ms,
            last_ms: now.wall_ms,
            count: 1,
        };
        self.event(event);
        self.effects.push_back(Effect::Notice(message));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_crdt_state::exchange::Exchange;

    use super::super::fixture::{Host, TOKEN, config, now};
    use super::super::{Input, Node};

    #[test]
    fn a_clone_is_reported_and_an_earlier_run_is_not() {
        let mut founder = Host::founder(9, "member");
        let member_records = founder.answer(1, "n1", TOKEN).unwrap();
        let told = |host: &Host| host.node.events.ring.iter().any(|event| event.reason == "SameIdentity");
        for (other_starts_after_ms, is_other_machine) in [(5_000, true), (0, false)] {
            let mut host = Host::start(1, Vec::new());
            let give = Exchange::Give { envelopes: member_records.clone(), answer: true };
            host.node.store.exchange(now(0), give);
            let (mut other, _) = Node::start(config(1), now(other_starts_after_ms), Vec::new()).unwrap();
            other.publish_status(now(other_starts_after_ms));
            let signed = other.store.report(&other.me, "node").unwrap().envelope.clone();
            host.node.store.receive(now(9_000), &signed);
            host.node.handle(now(9_000), Input::Timeout);
            assert_eq!(told(&host), is_other_machine);
        }
    }
}
