//! Decides when a target is notified of the issues in the status. The daemon sends the messages and stores the records.
//!
//! 1. **The leader of each component sends, and names itself.** A side of a partition cannot know whether the other one
//!    is alive, or reaches the target.
//! 2. **An issue is announced once it has lasted [`LASTED_MS`], and its end once it has been gone for [`GONE_MS`].**
//!    Most issues clear by themselves sooner, and a crashing pod looks well between two crashes. A new leader counts
//!    from zero, which also gives its predecessor's last records time to arrive.
//! 3. **What a target was told is replicated,** as [`NotificationRecord`]s, since leaders change and restart. Each has a key of its
//!    own and never changes, so the records of two sides merge without a conflict, and the next leader ends them all.
//! 4. **A message is sent first and recorded afterwards.** A crash in between repeats it; the other order would lose it.
//! 5. **There is no queue.** Each attempt says how the status differs from the records, so a late message is never
//!    stale. Issues that came and went while the target failed are named in the next message that arrives.
//! 6. **What is out of sight is not over:** the issue of an unreachable machine, or any while the status is cut short.
//! 7. **An issue that returns within [`RETURN_MS`] stays open for [`HOLD_MS`].** So one that flaps costs two messages
//!    in that time.
//!
//! In numbers:
//!
//! | Case | Behaviour |
//! |---|---|
//! | Several problems begin within 15 s | They share one message. |
//! | A node becomes unreachable | That node's problems stay open. |
//! | A problem returns within an hour | It is sent again, and its resolution is sent no sooner than 30 minutes later. |
//! | The leader changes | The new leader reads what was sent from the ConfigMap `skein-notify`, and restarts the one-minute delay. |
//! | The network is partitioned | Each side's leader sends what it sees, under its own name. Afterwards, each problem is resolved once. |
//! | A target fails, or takes over 10 s | skein retries after 5 s, doubling up to 5 minutes, or after `Retry-After` seconds, up to an hour. |
//! | A target fails three times in a row | `skein status` and `skein notify list` report it until a retry succeeds, and the other targets get an alert. |
//! | A target recovers | One message lists the current problems, and up to 100 problems that began and ended in the meantime. |
//!
//! At most 100 problems are open per target, and further problems wait.

mod message;
mod target;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::{ClusterStatus, FailingTarget, Issue, IssueKind, MAX_ISSUES, Severity};
use serde::{Deserialize, Serialize};

pub use self::message::{NotificationMessage, PostRequest};
pub use self::target::{
    AddTargetRequest, MAX_TARGETS, MAX_URL_BYTES, NotifyTarget, TEST_FAILED_CODE, TargetError, TargetFormat,
    TargetSummary,
};

/// How long an issue lasts before it is announced.
pub const LASTED_MS: u64 = 60_000;
/// How long an issue is gone before it counts as over.
pub const GONE_MS: u64 = 30_000;
/// An issue that is announced again so soon after its end flaps.
pub const RETURN_MS: u64 = 3_600_000;
/// How long the end of a flapping issue is held back.
pub const HOLD_MS: u64 = 1_800_000;
/// Issues that begin, or end, this close together share a message.
const GATHER_MS: u64 = 15_000;
/// The wait after a failure doubles from the first to the longest. A target may ask for more, up to the third.
const FIRST_BACKOFF_MS: u64 = 5_000;
const MAX_BACKOFF_MS: u64 = 300_000;
const MAX_RETRY_AFTER_MS: u64 = 3_600_000;
/// After so many failures in a row, a target is an issue itself.
const FAILURE_THRESHOLD: u32 = 3;
/// The most records of one stage that a leader keeps for a target. Further issues wait until others are over, and
/// further ends and unsent issues are not remembered.
const MAX_RECORDS: usize = 100;

/// What a [`NotificationRecord`] says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NotificationStage {
    /// An issue's message did not arrive.
    Unsent,
    /// An issue was announced.
    Told,
    /// An issue's end was announced.
    Over,
    /// The target keeps failing.
    Failing,
}

/// One replicated fact about a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationRecord {
    /// What happened.
    pub stage: NotificationStage,
    /// When, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The issue's id; empty for a failure.
    pub id: String,
    /// The issue's title, or why the target fails.
    pub text: String,
    /// The machine that the issue is about, if any.
    #[serde(rename = "machine")]
    pub node: Option<String>,
    /// Whether the issue had ended shortly before.
    pub is_back: bool,
}

/// A target's records. Each key begins with the target's id and a dot.
pub type NotificationRecords = BTreeMap<String, NotificationRecord>;
/// Records to add, and to delete (`None`).
pub type RecordEdits = BTreeMap<String, Option<NotificationRecord>>;

/// Why a message did not arrive. It never holds the URL, nor what the target answered, which may repeat the URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The target rejected it.
    #[error("it answers with HTTP status {code}")]
    Rejected {
        /// The status.
        code: u16,
        /// Its `Retry-After`; 0 without one.
        retry_after_ms: u64,
    },
    /// Following would hand the message to a server that nobody chose.
    #[error("it answers with a redirect, which is not followed")]
    Redirect,
    /// There was no answer.
    #[error("it does not answer in time")]
    Timeout,
    /// The name, the connection or TLS failed.
    #[error("it cannot be reached: {0}")]
    Unreachable(String),
}

/// A message that is due. Send it, and give the outcome to [`Notifier::finish`].
#[derive(Debug)]
pub struct PendingDelivery {
    pub message: NotificationMessage,
    if_sent: RecordEdits,
    if_failed: RecordEdits,
}

/// What one leader knows of one target beyond the records. Drop it when the leadership ends.
#[derive(Debug, Default)]
pub struct Notifier {
    target: String,
    writer: String,
    written: u64,
    /// When each recent issue was first and last seen.
    seen: BTreeMap<String, (u64, u64)>,
    /// Since when each announced issue is gone.
    gone: BTreeMap<String, u64>,
    failures: u32,
    not_before_ms: u64,
}

impl Notifier {
    /// `target` is the target's id, and `writer` one that no other node has.
    pub fn new(target: &str, writer: &str, now_ms: u64) -> Self {
        let (target, writer) = (target.to_owned(), writer.to_owned());
        Notifier { target, writer, not_before_ms: now_ms + GONE_MS, ..Notifier::default() }
    }

    /// Takes the status, which should be every few seconds. `now_ms` is since the Unix epoch, and never goes back.
    pub fn poll(
        &mut self,
        now_ms: u64,
        status: &ClusterStatus,
        records: &NotificationRecords,
    ) -> Option<PendingDelivery> {
        let issues = self.issues(status);
        self.observe(now_ms, status, &issues, records);
        if now_ms < self.not_before_ms {
            return None;
        }
        let (reported, unsent) = (ids(records, NotificationStage::Told), ids(records, NotificationStage::Unsent));
        let fresh = issues.iter().filter(|issue| !reported.contains(issue.id.as_str()));
        let mut begun = due(fresh.filter_map(|item| Some((self.seen.get(&item.id)?.0, item))), LASTED_MS, now_ms);
        begun.truncate(MAX_RECORDS.saturating_sub(reported.len()));
        // Both sides of a partition may have a record of one issue, and they end together.
        let is_held = |id: &str| {
            at_stage(records, NotificationStage::Told).any(|(_, notification_record)| {
                notification_record.id == id
                    && notification_record.is_back
                    && notification_record.at_ms.abs_diff(now_ms) < HOLD_MS
            })
        };
        let ending = at_stage(records, NotificationStage::Told).filter(|(_, record)| !is_held(&record.id));
        let ended = due(ending.filter_map(|item| Some((*self.gone.get(&item.1.id)?, item))), GONE_MS, now_ms);
        let is_missed = |id: &str| !self.seen.contains_key(id) && !reported.contains(id);
        let missed = titles(at_stage(records, NotificationStage::Unsent).filter(|(_, record)| is_missed(&record.id)));
        let failure = failure(records);
        if begun.is_empty() && ended.is_empty() && missed.is_empty() && failure.is_none() {
            return None;
        }

        let is_spent = |record: &NotificationRecord| match record.stage {
            NotificationStage::Told => false,
            NotificationStage::Unsent => {
                let id = record.id.as_str();
                is_missed(id) || reported.contains(id) || begun.iter().any(|issue| issue.id == id)
            }
            NotificationStage::Over => record.at_ms.abs_diff(now_ms) >= RETURN_MS,
            NotificationStage::Failing => true,
        };
        let spent = records.iter().filter(|(_, record)| is_spent(record));
        let mut if_sent: RecordEdits = spent.chain(ended.iter().copied()).map(|(key, _)| (key.clone(), None)).collect();
        let over: Vec<&NotificationRecord> = at_stage(records, NotificationStage::Over)
            .map(|(_, notification_record)| notification_record)
            .filter(|notification_record| !is_spent(notification_record))
            .collect();
        for &(_, record) in ended.iter().take(MAX_RECORDS.saturating_sub(over.len())) {
            if_sent.insert(
                self.key(now_ms),
                Some(NotificationRecord { stage: NotificationStage::Over, at_ms: now_ms, ..record.clone() }),
            );
        }
        let (mut if_failed, mut news) = (RecordEdits::new(), Vec::new());
        for issue in begun {
            let record = reported_record(issue, now_ms, over.iter().any(|record| record.id == issue.id));
            if !unsent.contains(issue.id.as_str()) && unsent.len() + if_failed.len() < MAX_RECORDS {
                if_failed.insert(
                    self.key(now_ms),
                    Some(NotificationRecord { stage: NotificationStage::Unsent, ..record.clone() }),
                );
            }
            news.push((issue, record.is_back));
            if_sent.insert(self.key(now_ms), Some(record));
        }
        let message =
            NotificationMessage::from_changes(&status.node, &news, &titles(ended.into_iter()), &missed, failure);
        Some(PendingDelivery { message, if_sent, if_failed })
    }

    /// Records the issues that have lasted while the next attempt is not due, since they may be over by then. Call it after a
    /// [`Notifier::poll`] that returned nothing.
    pub fn record_unsent(&mut self, now_ms: u64, status: &ClusterStatus, records: &NotificationRecords) -> RecordEdits {
        if now_ms >= self.not_before_ms {
            return RecordEdits::new();
        }
        let (reported, unsent) = (ids(records, NotificationStage::Told), ids(records, NotificationStage::Unsent));
        let has_lasted = |id: &str| self.seen.get(id).is_some_and(|(first_ms, _)| first_ms + LASTED_MS <= now_ms);
        let mut issues = self.issues(status);
        issues.retain(|Issue { id, .. }| has_lasted(id) && !reported.contains(&**id) && !unsent.contains(&**id));
        issues.truncate(MAX_RECORDS.saturating_sub(unsent.len()));
        let record =
            |issue| NotificationRecord { stage: NotificationStage::Unsent, ..reported_record(issue, now_ms, false) };
        issues.iter().map(|issue| (self.key(now_ms), Some(record(issue)))).collect()
    }

    /// Takes the outcome of a delivery. The next [`Notifier::poll`] must see the edits that this returns.
    pub fn finish(
        &mut self,
        now_ms: u64,
        delivery: PendingDelivery,
        error: Option<&SendError>,
        records: &NotificationRecords,
    ) -> RecordEdits {
        let Some(error) = error else {
            self.failures = 0;
            return delivery.if_sent;
        };
        let backoff_ms = FIRST_BACKOFF_MS.saturating_mul(2_u64.saturating_pow(self.failures)).min(MAX_BACKOFF_MS);
        let requested_ms = if let SendError::Rejected { retry_after_ms, .. } = error { *retry_after_ms } else { 0 };
        self.not_before_ms = now_ms + backoff_ms.max(requested_ms.min(MAX_RETRY_AFTER_MS));
        self.failures = self.failures.saturating_add(1);
        let (mut edits, text) = (delivery.if_failed, message::line(&error.to_string()));
        // A target that asks for a long pause would otherwise be silent for two of them.
        let keeps_failing = self.failures >= FAILURE_THRESHOLD || requested_ms > LASTED_MS;
        if keeps_failing && failure(records) != Some(text.as_str()) {
            edits.extend(at_stage(records, NotificationStage::Failing).map(|(key, _)| (key.clone(), None)));
            let record = NotificationRecord {
                stage: NotificationStage::Failing,
                at_ms: now_ms,
                id: String::new(),
                text,
                node: None,
                is_back: false,
            };
            edits.insert(self.key(now_ms), Some(record));
        }
        edits
    }

    /// The status has one issue for all unreachable machines, but the second machine to go is news too.
    fn issues(&self, status: &ClusterStatus) -> Vec<Issue> {
        let away = status.nodes.iter().filter(|node| !node.reachable && !node.is_asleep()).map(|node| Issue {
            level: Severity::Warning,
            title: format!("{} is unreachable.", node.name),
            advice: "Check its power and network.".to_owned(),
            ..Issue::new(IssueKind::Unreachable, &node.name)
        });
        // A message about the target's own failure would be untrue on arrival.
        let own = FailingTarget::issue_id(&self.target);
        let others = status.issues.iter().filter(|issue| issue.id != IssueKind::Unreachable.id("") && issue.id != own);
        away.chain(others.cloned()).collect()
    }

    fn observe(&mut self, now_ms: u64, status: &ClusterStatus, issues: &[Issue], records: &NotificationRecords) {
        for issue in issues {
            self.seen.entry(issue.id.clone()).or_insert((now_ms, now_ms)).1 = now_ms;
        }
        self.seen.retain(|_, (_, last_ms)| now_ms.saturating_sub(*last_ms) < GONE_MS);
        let is_gone = |record: &NotificationRecord| {
            status.issues.len() < MAX_ISSUES
                && issues.iter().all(|issue| issue.id != record.id)
                && status.nodes.iter().all(|node| node.reachable || record.node.as_ref() != Some(&node.name))
        };
        let gone =
            at_stage(records, NotificationStage::Told).map(|(_, record)| record).filter(|record| is_gone(record));
        let before = std::mem::take(&mut self.gone);
        self.gone = gone.map(|record| (record.id.clone(), before.get(&record.id).copied().unwrap_or(now_ms))).collect();
    }

    fn key(&mut self, now_ms: u64) -> String {
        self.written += 1;
        format!("{}.{}.{now_ms}.{}", self.target, self.writer, self.written)
    }
}

/// Why the target keeps failing, if it does.
pub fn failure(records: &NotificationRecords) -> Option<&str> {
    at_stage(records, NotificationStage::Failing).map(|(_, record)| record.text.as_str()).next()
}

fn reported_record(issue: &Issue, at_ms: u64, is_back: bool) -> NotificationRecord {
    let node = issue
        .object_ref
        .as_ref()
        .filter(|object_ref| object_ref.kind == "Node")
        .map(|object_ref| object_ref.name.clone());
    NotificationRecord {
        stage: NotificationStage::Told,
        at_ms,
        id: issue.id.clone(),
        text: message::line(&issue.title),
        node,
        is_back,
    }
}

fn at_stage(
    records: &NotificationRecords,
    stage: NotificationStage,
) -> impl Iterator<Item = (&String, &NotificationRecord)> {
    records.iter().filter(move |(_, record)| record.stage == stage)
}

fn ids(records: &NotificationRecords, stage: NotificationStage) -> BTreeSet<&str> {
    at_stage(records, stage).map(|(_, record)| record.id.as_str()).collect()
}

fn titles<'a>(records: impl Iterator<Item = (&'a String, &'a NotificationRecord)>) -> BTreeSet<&'a str> {
    records.map(|(_, record)| record.text.as_str()).collect()
}

/// The items that have waited for `wait_ms`; each comes with the start of its wait. Returns none while an item that began within
/// [`GATHER_MS`] of the first is not due yet, so that both go into one message.
fn due<T>(waiting: impl Iterator<Item = (u64, T)>, wait_ms: u64, now_ms: u64) -> Vec<T> {
    let (due, early): (Vec<_>, Vec<_>) = waiting.partition(|(since_ms, _)| since_ms + wait_ms <= now_ms);
    let first_ms = due.iter().map(|(since_ms, _)| *since_ms).min().unwrap_or(0);
    if early.iter().any(|(since_ms, _)| *since_ms <= first_ms + GATHER_MS) {
        return Vec::new();
    }
    due.into_iter().map(|(_, item)| item).collect()
}
