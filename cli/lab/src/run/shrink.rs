//! Shortens a schedule that fails, by dropping faults for as long as it still fails.
//!
//! 1. Halves of the faults are dropped first, then quarters, and so on. A candidate counts as failing if one replay fails.
//! 2. The heals follow the faults: one that has nothing left to end is dropped, and so is most of a long calm time.

use std::time::Duration;

use super::schedule::{Schedule, Step};
use crate::failure::LabResult;
use crate::fault::FaultAction;

/// After this many replays the shortest failing schedule so far is the result.
const MAX_REPLAYS: usize = 30;
/// The longest time without faults that a candidate keeps.
const MAX_CALM: Duration = Duration::from_secs(10);

pub(super) fn shrink(schedule: &Schedule, mut fails: impl FnMut(&Schedule) -> LabResult<bool>) -> LabResult<Schedule> {
    let mut shortest = schedule.clone();
    let mut kept = Vec::from_iter((0..schedule.steps.len()).filter(|index| !schedule.steps[*index].action.is_heal()));
    let (mut chunk, mut start, mut replays) = (kept.len().div_ceil(2), 0, 0);
    while kept.len() > 1 && replays < MAX_REPLAYS {
        if start >= kept.len() {
            if chunk == 1 {
                break;
            }
            (chunk, start) = (chunk.div_ceil(2), 0);
        }
        let rest = [&kept[..start], &kept[kept.len().min(start + chunk)..]].concat();
        let candidate = with_only(schedule, &rest);
        replays += 1;
        if fails(&candidate)? {
            (chunk, start) = (chunk.min(rest.len().div_ceil(2)), 0);
            (shortest, kept) = (candidate, rest);
        } else {
            start += chunk;
        }
    }
    Ok(shortest)
}

/// The schedule with only the faults at these indexes.
fn with_only(schedule: &Schedule, faults: &[usize]) -> Schedule {
    let (mut steps, mut in_effect) = (Vec::new(), Vec::<&FaultAction>::new());
    let (mut previous, mut dropped) = (Duration::ZERO, Duration::ZERO);
    for (index, Step { at, action }) in schedule.steps.iter().enumerate() {
        if in_effect.is_empty() && faults.contains(&index) {
            dropped += (*at - previous).saturating_sub(MAX_CALM);
        }
        if faults.contains(&index) {
            in_effect.push(action);
        } else if in_effect.extract_if(.., |fault| ends(action, fault)).count() == 0 && !ends_part(action, &in_effect) {
            continue;
        }
        steps.push(Step { at: *at - dropped, action: action.clone() });
        previous = *at;
    }
    Schedule { steps }
}

/// Whether nothing is left of a fault after a step.
fn ends(step: &FaultAction, fault: &FaultAction) -> bool {
    match fault {
        FaultAction::KillHost(host, _) => *step == FaultAction::StartHost(*host),
        _ => *step == FaultAction::HealAll,
    }
}

/// Whether a step heals a service or a host that one of the faults names.
fn ends_part(step: &FaultAction, faults: &[&FaultAction]) -> bool {
    let is_named = |fault: &&FaultAction| {
        step.services().iter().any(|name| fault.services().contains(name))
            || step.hosts().iter().any(|host| fault.hosts().contains(host))
    };
    step.is_heal() && faults.iter().any(is_named)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shrunk(text: &str, culprits: &[&str]) -> LabResult<(String, usize)> {
        let mut replays = 0;
        let fails = |candidate: &Schedule| {
            replays += 1;
            Ok(culprits.iter().all(|culprit| candidate.to_string().contains(culprit)))
        };
        Ok((shrink(&Schedule::parse(text)?, fails)?.to_string(), replays))
    }

    #[test]
    fn one_culprit_among_many_is_found_in_few_replays_and_keeps_its_duration() -> LabResult<()> {
        let text = String::from_iter(
            (0..32).map(|number| format!("{}s pause s{number}x\n{}s heal\n", 20 * number + 5, 20 * number + 12)),
        );
        for number in 1..32 {
            let (schedule, replays) = shrunk(&text, &[&format!("s{number}x")])?;
            assert_eq!(schedule, format!("10s pause s{number}x\n17s heal\n"));
            assert!(replays <= 10, "{replays}");
        }
        Ok(())
    }

    #[test]
    fn faults_that_fail_only_together_both_stay_with_their_heals() -> LabResult<()> {
        let text =
            "1s pause a\n2s kill 2 --host\n3s cut b\n4s heal a\n5s heal b\n6s heal\n7s fill c\n8s start 2\n9s heal\n";
        assert_eq!(
            shrunk(text, &["kill 2", "cut b"])?.0,
            "2s kill 2 --host\n3s cut b\n5s heal b\n6s heal\n8s start 2\n"
        );
        Ok(())
    }

    #[test]
    fn a_schedule_whose_parts_never_fail_stays_as_it_is() -> LabResult<()> {
        let text = "30s pause a\n40s heal\n70s pause b\n80s heal\n";
        assert_eq!(shrunk(text, &["never"])?, (text.to_owned(), 2));
        Ok(())
    }
}
