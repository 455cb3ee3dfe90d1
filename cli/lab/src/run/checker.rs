//! The built-in checker, which judges a history of values that were added to a set.
//!
//! 1. A value is *lost* if it was acknowledged before the final read began, and one of the final reads lacks it.
//! 2. A value is *unexpected* if any read has it, and no client has tried to add it. A write that failed or timed out may have happened.
//! 3. Either fails the run. But a malformed line may have been the attempt, so with one an unexpected value proves nothing.
//! 4. A run passes only on evidence. The verdict is unknown without an acknowledged write or a final read, with a malformed line, and
//!    if a value was acknowledged twice, since the second write would hide the loss of the first.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{History, Operation, Request, Status};
use super::project::FINAL;
use super::verdict::{Outcome, Verdict};

/// How many examples of each problem the verdict lists.
const MAX_EXAMPLES: usize = 5;

/// The longest time without an acknowledged write, after the first one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Outage {
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
}

impl Outage {
    pub(super) fn length_ms(self) -> u64 {
        self.until_ms - self.from_ms
    }
}

/// `final_read_ms` is when the final read began.
pub(super) fn judge(history: &History, final_read_ms: u64) -> Verdict {
    let acknowledged = Vec::from_iter(
        history.operations.iter().filter(|add| add.acknowledged_value().is_some() && add.at_ms < final_read_ms),
    );
    let reads = Vec::from_iter(final_reads(history).map(BTreeSet::from_iter));
    let is_lost =
        |add: &&Operation| add.acknowledged_value().is_some_and(|value| reads.iter().any(|read| !read.contains(value)));
    let lost = Vec::from_iter(acknowledged.iter().copied().filter(is_lost));
    let (unexpected, repeated) = (unexpected(history), repeated(&acknowledged));
    let count = acknowledged.len();
    let mut verdict = if !lost.is_empty() {
        Verdict::new(Outcome::Failed, format!("{} of {count} acknowledged writes are lost", lost.len()))
    } else if !unexpected.is_empty() && history.malformed.is_empty() && count > 0 {
        Verdict::new(Outcome::Failed, format!("{} values were read that nobody wrote", unexpected.len()))
    } else if let Some(reason) = doubt(count, reads.len(), history.malformed.len(), repeated.len()) {
        Verdict::new(Outcome::Unknown, reason)
    } else {
        Verdict::new(Outcome::Passed, format!("0 of {count} acknowledged writes are lost"))
    };
    let describe = |add: &&Operation| {
        format!(
            "{:?}, acknowledged at {} ({})",
            add.acknowledged_value().map_or("", String::as_str),
            seconds(add.at_ms),
            add.place()
        )
    };
    verdict.details.extend(examples("lost", lost.iter().map(describe)));
    verdict.details.extend(examples(
        "nobody wrote",
        unexpected.iter().map(|(value, read)| format!("{value:?} ({})", read.place())),
    ));
    if count == 0 || !unexpected.is_empty() {
        verdict
            .details
            .push("a client must flush each line that it prints, and give each request a timeout".to_owned());
    }
    verdict.details.extend(examples("malformed", history.malformed.iter().cloned()));
    verdict.details.extend(examples("written twice", repeated.iter().map(describe)));
    verdict.details.extend(describe_outages(history, final_read_ms));
    verdict.lost = lost.iter().filter_map(|add| add.acknowledged_value().cloned()).collect();
    verdict
}

fn doubt(acknowledged: usize, final_reads: usize, malformed: usize, repeated: usize) -> Option<String> {
    Some(if acknowledged == 0 {
        "no write was acknowledged; see the clients' logs".to_owned()
    } else if malformed > 0 {
        format!("{malformed} lines of the history are malformed")
    } else if final_reads == 0 {
        format!("the service {FINAL} printed no read that succeeded; see logs/{FINAL}.log")
    } else if repeated > 0 {
        format!("{repeated} values were acknowledged twice, which can hide a loss; give each write a new value")
    } else {
        return None;
    })
}

/// The values of each read of the service `final` that has succeeded.
pub(super) fn final_reads(history: &History) -> impl Iterator<Item = &Vec<String>> {
    history.operations.iter().filter_map(|read| match &read.request {
        Request::Read(values) if read.service == FINAL && read.status == Status::Ok => Some(values),
        _ => None,
    })
}

/// Each unexpected value, with a read that has it.
pub(super) fn unexpected(history: &History) -> BTreeMap<&String, &Operation> {
    let (mut read, mut attempted) = (BTreeMap::new(), BTreeSet::new());
    for operation in &history.operations {
        match &operation.request {
            Request::Add(value) => drop(attempted.insert(value)),
            Request::Read(values) => read.extend(values.iter().map(|value| (value, operation))),
        }
    }
    read.retain(|value, _| !attempted.contains(value));
    read
}

fn repeated<'a>(acknowledged: &[&'a Operation]) -> Vec<&'a Operation> {
    let mut seen = BTreeSet::new();
    acknowledged.iter().copied().filter(|add| !seen.insert(add.acknowledged_value())).collect()
}

/// The longest outage of all clients together, and that of a single client if it is longer.
fn describe_outages(history: &History, end_ms: u64) -> Vec<String> {
    let Some(of_all) = longest_outage(history, end_ms, None) else { return Vec::new() };
    let describe = |whose: &str, outage: Outage| {
        let end = if outage.until_ms == end_ms { ", and it had not ended" } else { "" };
        format!(
            "longest outage{whose}: {} without an acknowledged write, from {}{end}",
            seconds(outage.length_ms()),
            seconds(outage.from_ms)
        )
    };
    let clients = BTreeSet::from_iter(history.operations.iter().map(|operation| operation.service.as_str()));
    let of_each =
        clients.into_iter().filter_map(|client| Some((client, longest_outage(history, end_ms, Some(client))?)));
    let of_one = of_each
        .max_by_key(|(_, outage)| outage.length_ms())
        .filter(|(_, outage)| outage.length_ms() > of_all.length_ms());
    let of_one = of_one.map(|(client, outage)| describe(&format!(" of {client} alone"), outage));
    [describe("", of_all)].into_iter().chain(of_one).collect()
}

/// Of one client, or of all together.
pub(super) fn longest_outage(history: &History, end_ms: u64, client: Option<&str>) -> Option<Outage> {
    let operations = history.operations.iter().filter(|add| client.is_none_or(|client| add.service == client));
    let acknowledged = operations.filter(|add| add.acknowledged_value().is_some() && add.at_ms < end_ms);
    let mut times = Vec::from_iter(acknowledged.map(|add| add.at_ms).chain([end_ms]));
    times.sort_unstable();
    let gaps = times.array_windows().map(|[from_ms, until_ms]| Outage { from_ms: *from_ms, until_ms: *until_ms });
    gaps.max_by_key(|outage| outage.length_ms())
}

fn examples(label: &str, all: impl ExactSizeIterator<Item = String>) -> Vec<String> {
    let more = all.len().saturating_sub(MAX_EXAMPLES);
    let listed = all.take(MAX_EXAMPLES).chain((more > 0).then(|| format!("and {more} more")));
    listed.map(|example| format!("{label}: {example}")).collect()
}

fn seconds(ms: u64) -> String {
    format!("{:.1} s", ms as f64 / 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The client prints a line each second from 1 s on, and the final read begins at 10 s.
    fn judged(client: &[String], reads: &[&str]) -> (Outcome, String) {
        let mut history = History::default();
        for (line, text) in (1..).zip(client) {
            history.push("client", line, 1000 * line as u64, text);
        }
        for values in reads {
            history.push(FINAL, 1, 11_000, &format!(r#"{{"f": "read", "type": "ok", "value": {values}}}"#));
        }
        let verdict = judge(&history, 10_000);
        (verdict.outcome, format!("{}\n{}", verdict.summary, verdict.details.join("\n")))
    }

    fn adds(statuses: &str) -> Vec<String> {
        (1..)
            .zip(statuses.split(' '))
            .map(|(value, status)| format!(r#"{{"f": "add", "value": {value}, "type": "{status}"}}"#))
            .collect()
    }

    #[track_caller]
    fn assert_verdict((outcome, text): (Outcome, String), expected: Outcome, part: &str) {
        assert!(outcome == expected && text.contains(part), "{outcome:?}: {text}");
    }

    #[test]
    fn only_acknowledged_writes_must_survive_and_any_attempt_may() {
        let client = adds("ok fail unknown info invoke ok");
        assert_verdict(judged(&client, &[r#"["1", 6]"#]), Outcome::Passed, "0 of 2");
        assert_verdict(
            judged(&client, &["[1, 2, 3, 4, 5, 6]"]),
            Outcome::Passed,
            "5.0 s without an acknowledged write, from 1.0 s",
        );
        assert_verdict(
            judged(&client, &["[1, 2]"]),
            Outcome::Failed,
            "lost: \"6\", acknowledged at 6.0 s (logs/client.log:6)",
        );
        assert_verdict(judged(&client, &["[1, 6]", "[6]"]), Outcome::Failed, "1 of 2");
        assert_verdict(judged(&client, &["[1, 6, 7]"]), Outcome::Failed, "nobody wrote: \"7\"");
    }

    #[test]
    fn a_write_during_the_final_read_need_not_be_in_it() {
        let client = adds("ok fail fail fail fail fail fail fail fail ok");
        assert_verdict(
            judged(&client, &["[1]"]),
            Outcome::Passed,
            "9.0 s without an acknowledged write, from 1.0 s, and it had not ended",
        );
    }

    #[test]
    fn the_outage_of_one_client_shows_while_another_is_served() {
        let mut history = History::default();
        for (line, text) in (1..).zip(adds("ok ok ok ok ok ok ok ok ok")) {
            history.push(if [1, 8].contains(&line) { "client2" } else { "client1" }, line, 1000 * line as u64, &text);
        }
        let described = describe_outages(&history, 10_000).join("\n");
        assert!(described.contains("outage: 1.0 s") && described.contains("of client2 alone: 7.0 s"), "{described}");
    }

    #[test]
    fn a_history_without_evidence_is_unknown() {
        assert_verdict(judged(&[], &["[]"]), Outcome::Unknown, "no write was acknowledged");
        assert_verdict(judged(&adds("fail unknown"), &["[2]"]), Outcome::Unknown, "no write was acknowledged");
        assert_verdict(judged(&adds("ok"), &[]), Outcome::Unknown, "printed no read");
        assert_verdict(judged(&[adds("ok"), adds("ok")].concat(), &["[1]"]), Outcome::Unknown, "written twice: \"1\"");
    }

    #[test]
    fn a_malformed_line_is_named_and_keeps_a_run_from_passing_but_not_from_failing() {
        for (line, reason) in [
            ("connecting", "it is no JSON object"),
            (r#"{"f": "add", "value": 2, "type": "ok""#, "it is no JSON object"),
            (r#"{"f": "put", "value": 2, "type": "ok"}"#, "unknown variant `put`"),
            (r#"{"f": "add", "value": 2}"#, "missing field `type`"),
            (r#"{"f": "add", "type": "ok"}"#, "a value must be"),
            (r#"{"f": "read", "value": 2, "type": "ok"}"#, "the value of a read"),
        ] {
            let client = [adds("ok"), vec![" ".to_owned(), line.to_owned()]].concat();
            assert_verdict(judged(&client, &["[1, 2]"]), Outcome::Unknown, &format!("logs/client.log:3: {reason}"));
            assert_verdict(judged(&client, &["[]"]), Outcome::Failed, "1 of 1");
        }
    }
}
