//! Whether a history without a loss has tested anything. Its verdict is unknown if:
//!
//! 1. A client has printed nothing since the last fault began. It has died or hangs, so nobody wrote during that fault.
//! 2. Each fault has missed.
//! 3. Each power cut has missed, or each full disk. Unlike a cut that happens to drop no packet, they would miss in every seed.

use std::collections::BTreeSet;

use super::history::History;
use super::verdict::{Outcome, Verdict};
use crate::timeline::{Band, Entry, Event};

/// `origin_ms` is the time that the history calls 0.
pub(super) fn qualify(
    verdict: Verdict,
    entries: &[Entry],
    origin_ms: u64,
    history: &History,
    clients: &[String],
) -> Verdict {
    if verdict.outcome != Outcome::Passed {
        return verdict;
    }
    let (mut begun, mut missed, mut last_fault_ms) = (Vec::new(), BTreeSet::new(), 0);
    for entry in entries {
        match &entry.event {
            Event::FaultBegan { key, band, .. } => {
                begun.push((key, *band));
                last_fault_ms = entry.at_ms.saturating_sub(origin_ms);
            }
            Event::NoEffect { key, .. } => drop(missed.insert(key)),
            _ => {}
        }
    }
    let have_all_missed = |band: Band| {
        let mut keys = begun.iter().filter(|(_, other)| *other == band).map(|(key, _)| key).peekable();
        keys.peek().is_some() && keys.all(|key| missed.contains(key))
    };
    let is_silent = |client: &&String| {
        !history.operations.iter().any(|line| line.service == **client && line.at_ms >= last_fault_ms)
    };
    let reason = if let Some(client) = clients.iter().find(is_silent) {
        format!("{client} has printed nothing since the last fault began; see logs/{client}.log")
    } else if !missed.is_empty() && begun.iter().all(|(key, _)| missed.contains(key)) {
        "each fault has missed".to_owned()
    } else if have_all_missed(Band::PowerCut) {
        "each power cut has missed".to_owned()
    } else if have_all_missed(Band::FullDisk) {
        "each full disk has missed".to_owned()
    } else if missed.is_empty() {
        return verdict;
    } else {
        return Verdict {
            summary: format!("{}; {} of {} faults missed", verdict.summary, missed.len(), begun.len()),
            ..verdict
        };
    };
    Verdict { outcome: Outcome::Unknown, summary: format!("{}, but {reason}", verdict.summary), ..verdict }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The faults begin at 2 s, each with whether it has an effect.
    fn qualified(faults: &[(Band, bool)], last_line_ms: u64) -> String {
        let mut events = Vec::new();
        for (number, (band, has_effect)) in faults.iter().enumerate() {
            let key = number.to_string();
            events.push(Event::FaultBegan {
                key: key.clone(),
                band: *band,
                services: Vec::new(),
                description: String::new(),
            });
            events.extend((!has_effect).then(|| Event::NoEffect { key, reason: String::new() }));
        }
        let entries = Vec::from_iter(events.into_iter().map(|event| Entry { at_ms: 3000, event }));
        let mut history = History::default();
        history.push("client", 1, last_line_ms, r#"{"f": "add", "value": 1, "type": "fail"}"#);
        qualify(Verdict::new(Outcome::Passed, "no loss"), &entries, 1000, &history, &["client".to_owned()]).to_string()
    }

    #[test]
    fn a_client_that_ended_before_the_last_fault_proves_nothing() {
        assert_eq!(qualified(&[(Band::Kill, true)], 2500), "passed: no loss");
        assert!(qualified(&[(Band::Kill, true)], 1500).starts_with("unknown: no loss, but client has printed nothing"));
    }

    #[test]
    fn faults_that_missed_are_counted_and_may_leave_the_verdict_unknown() {
        assert_eq!(qualified(&[], 2500), "passed: no loss");
        assert_eq!(qualified(&[(Band::Cut, false), (Band::Kill, true)], 2500), "passed: no loss; 1 of 2 faults missed");
        assert_eq!(qualified(&[(Band::Cut, false)], 2500), "unknown: no loss, but each fault has missed");
        let without_volume = [(Band::Cut, true), (Band::PowerCut, false), (Band::PowerCut, false)];
        assert_eq!(qualified(&without_volume, 2500), "unknown: no loss, but each power cut has missed");
    }
}
