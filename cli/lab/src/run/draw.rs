//! Draws a schedule from a seed.
//!
//! 1. A schedule is a series of episodes: a fault, sometimes a second one, and a heal. Calm times lie between them.
//! 2. Only servers are paused, killed or filled. Clients take sides in cuts, since a server on its own acknowledges nothing.
//! 3. Services whose names end in the same number, such as `redis1` and `sentinel1`, are often cut off together, as on one machine.

use std::time::Duration;

use clap::ValueEnum;

use super::schedule::{MAX_LENGTH, Schedule, Step};
use crate::failure::{LabResult, ensure};
use crate::fault::{Direction, FaultAction, FaultKind, PacketLoss, ServiceFault};
use crate::random::SplitMix;

/// Times are drawn in ticks, as ranges with both ends.
const TICK: Duration = Duration::from_millis(100);
const CALM_TICKS: (u64, u64) = (30, 80);
/// Both shorter and longer than it takes to elect another leader.
const FAULT_TICKS: (u64, u64) = (20, 200);
/// How long a killed service stays down.
const DOWN_TICKS: (u64, u64) = (20, 80);
/// The shortest schedule, which has room for the longest calm time and the shortest fault.
const MIN_LENGTH: Duration = Duration::from_secs(10);

/// A kind of fault that can be drawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum FaultName {
    Cut,
    Delay,
    Pause,
    Kill,
    Power,
    Fill,
}

/// The services that faults can be drawn for.
#[derive(Debug, Default)]
pub(super) struct Roles {
    pub(super) servers: Vec<String>,
    /// The servers to which the Compose file gives a volume.
    pub(super) stateful: Vec<String>,
    pub(super) clients: Vec<String>,
}

pub(super) fn check_possible(roles: &Roles, faults: &[FaultName], length: Duration) -> LabResult<()> {
    ensure((MIN_LENGTH..=MAX_LENGTH).contains(&length), || "--for takes from 10s to 7d".to_owned())?;
    ensure(!roles.servers.is_empty(), || "all services are clients, so there is none to draw faults for".to_owned())?;
    let has_network_fault = faults.iter().any(|name| matches!(name, FaultName::Cut | FaultName::Delay));
    ensure(!has_network_fault || roles.servers.len() + roles.clients.len() > 1, || {
        "cuts and delays are between services, and the project has only one".to_owned()
    })
}

/// The arguments must have passed [`check_possible`].
pub(super) fn schedule(seed: u64, roles: &Roles, faults: &[FaultName], length: Duration) -> Schedule {
    let mut draw = Draw { random: SplitMix::new(seed, "service faults"), roles, faults };
    let (mut steps, mut now) = (Vec::new(), Duration::ZERO);
    loop {
        now += draw.time(CALM_TICKS);
        let Some(first) = draw.fault().filter(|_| now + ticks(FAULT_TICKS.0) <= length) else { break };
        let is_kill = matches!(first.kind, FaultKind::Kill | FaultKind::PowerCut);
        let duration = draw.time(if is_kill { DOWN_TICKS } else { FAULT_TICKS }).min(length - now);
        let is_elsewhere = |second: &ServiceFault| !second.services.iter().any(|name| first.services.contains(name));
        let second = draw.fault().filter(is_elsewhere).filter(|_| draw.random.happens(30));
        steps.push(Step { at: now, action: FaultAction::Inject(first) });
        steps.extend(second.map(|second| Step { at: now + duration / 2, action: FaultAction::Inject(second) }));
        now += duration;
        steps.push(Step { at: now, action: FaultAction::HealAll });
    }
    Schedule { steps }
}

fn ticks(count: u64) -> Duration {
    TICK * u32::try_from(count).unwrap_or(u32::MAX)
}

struct Draw<'a> {
    random: SplitMix,
    roles: &'a Roles,
    faults: &'a [FaultName],
}

impl Draw<'_> {
    fn time(&mut self, (shortest, longest): (u64, u64)) -> Duration {
        ticks(self.random.between(shortest, longest))
    }

    fn fault(&mut self) -> Option<ServiceFault> {
        let roles = self.roles;
        // An image may bring a volume that the file does not name.
        let stateful = if roles.stateful.is_empty() { &roles.servers } else { &roles.stateful };
        let (services, kind) = match self.random.pick(self.faults)? {
            FaultName::Cut => return self.cut(),
            FaultName::Delay => {
                let delay = Duration::from_millis(10 * self.random.between(5, 50));
                (self.one_of(&roles.servers)?, FaultKind::Delay { delay, jitter: delay / 5 })
            }
            FaultName::Pause => (self.one_of(&roles.servers)?, FaultKind::Pause),
            FaultName::Kill => (self.one_of(&roles.servers)?, FaultKind::Kill),
            // Replicas hide what one member has not flushed, unless all lose their power.
            FaultName::Power if self.random.happens(40) => (stateful.clone(), FaultKind::PowerCut),
            FaultName::Power => (self.one_of(stateful)?, FaultKind::PowerCut),
            FaultName::Fill => (self.one_of(stateful)?, FaultKind::FullDisk),
        };
        Some(ServiceFault { services, from: Vec::new(), kind })
    }

    fn one_of(&mut self, services: &[String]) -> Option<Vec<String>> {
        Some(vec![self.random.pick(services)?.clone()])
    }

    fn cut(&mut self) -> Option<ServiceFault> {
        let Roles { servers, clients, .. } = self.roles;
        let server = self.random.pick(servers)?;
        let others = Vec::from_iter(servers.iter().chain(clients).filter(|name| *name != server));
        let (mut services, mut from, mut loss) = (vec![server.clone()], Vec::new(), PacketLoss::default());
        let mut companions = |is_chosen: &mut dyn FnMut(&String) -> bool| {
            let chosen = Vec::from_iter(others.iter().filter(|name| is_chosen(name)).map(|name| (*name).clone()));
            // Somebody must be on the other side.
            if chosen.len() < others.len() {
                services.extend(chosen);
            }
        };
        match self.random.between(0, 9) {
            0..=2 if !number_of(server).is_empty() => companions(&mut |name| number_of(name) == number_of(server)),
            0..=4 => companions(&mut |name| clients.contains(name) && self.random.happens(60)),
            5 => companions(&mut |_| self.random.happens(40)),
            6 => from.push((*self.random.pick(&others)?).clone()),
            7 => loss.direction = self.random.pick(&[Direction::In, Direction::Out]).copied(),
            8 => loss.percent = u8::try_from(10 * self.random.between(1, 5)).ok(),
            _ => {}
        }
        Some(ServiceFault { services, from, kind: FaultKind::Cut(loss) })
    }
}

/// The digits at the end of a name.
fn number_of(name: &str) -> &str {
    &name[name.trim_end_matches(|letter: char| letter.is_ascii_digit()).len()..]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roles(servers: &[&str], clients: &[&str]) -> Roles {
        let owned = |names: &[&str]| Vec::from_iter(names.iter().map(|name| (*name).to_owned()));
        Roles { servers: owned(servers), stateful: owned(&servers[..1]), clients: owned(clients) }
    }

    #[test]
    fn a_seed_always_draws_one_schedule_that_ends_healed_in_time_and_reads_back() -> LabResult<()> {
        for roles in [roles(&["db1", "db2", "sentinel1"], &["client1", "client2"]), roles(&["db"], &["client"])] {
            for (seed, length) in (0..300).map(|seed| (seed, MIN_LENGTH + Duration::from_secs(seed % 60))) {
                let drawn = schedule(seed, &roles, FaultName::value_variants(), length);
                assert_eq!(drawn, schedule(seed, &roles, FaultName::value_variants(), length));
                assert!(drawn.steps.last().is_some_and(|last| last.action.is_heal() && last.at <= length), "{drawn}");
                assert_eq!(Schedule::parse(&drawn.to_string())?, drawn);
                for step in &drawn.steps {
                    let FaultAction::Inject(ServiceFault { services, kind, .. }) = &step.action else { continue };
                    let has_client = services.iter().any(|name| roles.clients.contains(name));
                    assert!(matches!(kind, FaultKind::Cut(_)) || !has_client, "{step}");
                    let everybody = roles.servers.len() + roles.clients.len();
                    assert!(services.len() < everybody, "{step}");
                }
            }
        }
        Ok(())
    }

    #[test]
    fn only_the_chosen_faults_are_drawn_in_all_their_forms() {
        let roles = roles(&["db1", "db2", "sentinel1"], &["client1", "client2"]);
        let drawn = |faults| {
            String::from_iter((0..30).map(|seed| schedule(seed, &roles, faults, Duration::from_mins(1)).to_string()))
        };
        let cuts = drawn(&[FaultName::Cut]);
        for form in ["cut db1,sentinel1,client1\n", "cut db2\n", " from ", "--one-way in", "--one-way out", "--loss"] {
            assert!(cuts.contains(form), "{form}");
        }
        assert!(cuts.lines().all(|line| line.contains("s cut ") || line.ends_with("s heal")));
        assert!(
            drawn(&[FaultName::Power]).lines().all(|line| line.ends_with("kill db1 --power") || line.ends_with("heal"))
        );
    }
}
