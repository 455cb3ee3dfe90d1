#![allow(clippy::unwrap_used)]

use crate::{ClusterStatus, Issue, ObjectRef, Severity, StatusInputs};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::notify::{
    GATHER_MS, HOLD_MS, LASTED_MS, NotificationMessage, NotificationRecords, Notifier, NotifyTarget, SendError,
    TargetError, TargetFormat, failure,
};

const STEP_MS: u64 = 5_000;

/// One component, its leader, and what the target has received from it.
struct Side {
    now_ms: u64,
    status: ClusterStatus,
    records: NotificationRecords,
    notifier: Notifier,
    error: Option<SendError>,
    attempts: usize,
    received: Vec<NotificationMessage>,
}

fn issue(id: &str) -> Issue {
    Issue { id: id.into(), level: Severity::Error, title: format!("{id} is broken."), ..Issue::default() }
}

impl Side {
    fn new(node: &str) -> Self {
        let status = ClusterStatus::from_inputs(StatusInputs { node: node.into(), ..StatusInputs::default() });
        let notifier = Notifier::new("t", node, 0);
        Side {
            now_ms: 0,
            status,
            records: NotificationRecords::new(),
            notifier,
            error: None,
            attempts: 0,
            received: Vec::new(),
        }
    }

    fn change_leader(&mut self) {
        self.notifier = Notifier::new("t", &self.status.node, self.now_ms);
    }

    fn lose(&mut self, name: &str) {
        let node = json!({
            "name": name, "role": "member", "reachable": false, "ready": false, "cordoned": false,
            "api": "", "version": "", "pods": 0, "architecture": "",
        });
        self.status.nodes.push(serde_json::from_value(node).unwrap());
    }

    fn run(&mut self, seconds: u64, ids: &[&str]) -> Vec<String> {
        self.status.issues = ids.iter().map(|id| issue(id)).collect();
        self.wait(seconds)
    }

    /// Returns the bodies that arrive in this time.
    fn wait(&mut self, seconds: u64) -> Vec<String> {
        let before = self.received.len();
        for _ in 0..seconds * 1000 / STEP_MS {
            self.now_ms += STEP_MS;
            let edits = match self.notifier.poll(self.now_ms, &self.status, &self.records) {
                Some(delivery) => {
                    self.attempts += 1;
                    if self.error.is_none() {
                        self.received.push(delivery.message.clone());
                    }
                    self.notifier.finish(self.now_ms, delivery, self.error.as_ref(), &self.records)
                }
                None => self.notifier.record_unsent(self.now_ms, &self.status, &self.records),
            };
            for (key, record) in edits {
                self.records.remove(&key);
                self.records.extend(record.map(|record| (key, record)));
            }
        }
        self.received[before..].iter().map(|message| message.body.clone()).collect()
    }
}

#[test]
fn issues_that_begin_together_share_a_message_after_a_minute_and_another_at_their_end() {
    let mut side = Side::new("h1");
    assert!(side.run(10, &["a", "brief"]).is_empty() && side.run(50, &["a", "b"]).is_empty());
    assert_eq!(side.wait(600), ["error: a is broken.\nerror: b is broken."]);
    assert_eq!(side.received[0].title, "skein on h1: 2 problems");
    side.change_leader();
    assert!(side.wait(600).is_empty());
    assert_eq!(side.run(600, &[]), ["over: a is broken.\nover: b is broken."]);
}

#[test]
fn each_side_of_a_partition_tells_and_the_heal_ends_each_issue_once() {
    let (mut one, mut other) = (Side::new("h1"), Side::new("h2"));
    one.lose("h2");
    other.lose("h1");
    assert_eq!([one.run(100, &["unreachable", "a"]).len(), other.run(100, &["unreachable", "a"]).len()], [1, 1]);
    one.records.append(&mut other.records);
    one.status.nodes.clear();
    assert_eq!(one.run(600, &[]), ["over: a is broken.\nover: h1 is unreachable.\nover: h2 is unreachable."]);
}

#[test]
fn the_issue_of_an_unreachable_node_is_not_over() {
    let mut side = Side::new("h1");
    let object = Some(ObjectRef { kind: "Node".into(), name: "h2".into(), ..ObjectRef::default() });
    side.status.issues = vec![Issue { object_ref: object, ..issue("disk") }];
    side.wait(100);
    side.lose("h2");
    assert_eq!(side.run(600, &[]), ["warning: h2 is unreachable.\n  Check its power and network."]);
}

#[test]
fn a_flapping_issue_costs_two_messages_in_half_an_hour() {
    let mut side = Side::new("h1");
    for _ in 0..45 {
        side.run(120, &["a"]);
        side.run(120, &[]);
        side.change_leader();
    }
    assert!(side.received.len() <= 2 + 2 * 6, "{} in three hours", side.received.len());
}

#[test]
fn a_failing_target_is_recorded_tried_less_often_and_told_what_it_missed() {
    let mut side = Side::new("h1");
    side.error = Some(SendError::Timeout);
    side.run(3600, &["a"]);
    assert!(side.attempts < 20, "{}", side.attempts);
    assert_eq!(failure(&side.records), Some("it does not answer in time"));
    side.change_leader();
    side.error = None;
    let reported =
        "Earlier messages failed: it does not answer in time.\ncame and went while messages failed: a is broken.";
    assert_eq!(side.run(600, &[]), [reported]);
    assert!(side.records.is_empty());
}

#[test]
fn an_issue_that_comes_and_goes_between_two_attempts_is_named_by_the_next_leader() {
    let mut side = Side::new("h1");
    side.error = Some(SendError::Rejected { code: 429, retry_after_ms: 600_000 });
    side.run(100, &["a"]);
    side.run(100, &["b"]);
    assert_eq!(side.attempts, 1);
    side.change_leader();
    side.error = None;
    let bodies = side.run(600, &[]);
    assert!(bodies.concat().contains("came and went while messages failed: b is broken."), "{bodies:?}");
}

#[test]
fn many_long_issues_fit_into_a_message_for_discord() {
    let ids: Vec<String> = (0..90).map(|number| format!("{number}{}", "é".repeat(500))).collect();
    let mut side = Side::new("h1");
    let bodies = side.run(600, &ids.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(bodies.len() == 1 && bodies[0].ends_with("more; see skein status."), "{bodies:?}");
    let body: Value = serde_json::from_str(&side.received[0].post(TargetFormat::Json).body).unwrap();
    assert!(body["content"].as_str().unwrap().len() <= 2000);
}

#[test]
fn targets_on_one_host_differ_by_the_ends_of_their_paths() {
    let hint = |url: &str| NotifyTarget::new(url, None).map(|target| target.hint());
    assert_eq!(hint("https://ntfy.sh/a-long-and-random-topic").as_deref(), Ok("/…opic"));
    assert_eq!(hint("https://ann:secret@ntfy.sh:8443/alerts-b?auth=secret").as_deref(), Ok(":8443/…-b"));
    assert_eq!(hint("https://ntfy.sh/abc").as_deref(), Ok("/…"));
}

#[test]
fn a_url_is_checked_and_shown_without_its_secrets() {
    let target = NotifyTarget::new("https://user:secret@ntfy.example.org:8443/secret?auth=secret\n", None).unwrap();
    assert_eq!((target.to_string().as_str(), target.format), ("https://ntfy.example.org", TargetFormat::Ntfy));
    assert!(target.secret_text().parse::<NotifyTarget>().unwrap() == target);
    assert_eq!(NotifyTarget::new("http://example.org/hook", None).unwrap().format, TargetFormat::Json);
    for (url, error) in [
        ("", TargetError::Scheme),
        ("ntfy.example.org/secret", TargetError::Scheme),
        ("https://example.org/a\nb", TargetError::Space),
        ("https://ntfy.example.org", TargetError::NoTopic),
        ("https://example.org:secret/", TargetError::Malformed(url::ParseError::InvalidPort)),
    ] {
        assert_eq!(NotifyTarget::new(url, None).err(), Some(error));
    }
}

proptest! {
    /// In each period any of three issues is there, the leader may be new, and the target may fail.
    #[test]
    fn beginnings_and_ends_alternate_across_leaders_and_failures_and_every_issue_ends(
        periods in prop::collection::vec((5..400_u64, any::<[bool; 3]>(), any::<bool>(), any::<bool>()), 0..30),
    ) {
        let (mut side, ids) = (Side::new("h1"), ["a", "b", "c"]);
        let mut lasted = Vec::new();
        for (seconds, there, is_new, fails) in periods {
            if is_new {
                side.change_leader();
            }
            side.error = fails.then_some(SendError::Timeout);
            let there: Vec<&str> = ids.into_iter().zip(there).filter_map(|(id, is)| is.then_some(id)).collect();
            side.run(seconds, &there);
            if seconds * 1000 > LASTED_MS + GATHER_MS + 2 * STEP_MS {
                lasted.extend(there);
            }
        }
        side.error = None;
        side.run(HOLD_MS / 1000 + 600, &[]);
        for id in ids {
            let title = issue(id).title;
            let lines = side.received.iter().flat_map(|message| message.body.lines());
            let mut output: Vec<&str> = lines.filter_map(|line| line.strip_suffix(title.as_str())).collect();
            prop_assert!(!output.is_empty() || !lasted.contains(&id));
            output.retain(|start| !start.starts_with("came and went"));
            prop_assert!(output.chunks(2).all(|pair| pair == ["error: ", "over: "]), "{:?}", output);
        }
        prop_assert_eq!(failure(&side.records), None);
    }
}
