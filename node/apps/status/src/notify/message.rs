//! The words of a message, and its HTTP request in each format. What users wrote stays text in all of them.
//!
//! A message lists about 1,500 bytes of problems and counts the rest.

use std::collections::BTreeSet;

use crate::{Issue, Severity};
use serde_json::json;

use crate::notify::{HOLD_MS, TargetFormat};

/// Discord takes 2,000 characters with the title, and ntfy 4,096 bytes. Entries beyond this are only counted.
const MAX_BODY_BYTES: usize = 1500;
/// The longest line; the rest is cut off.
const MAX_LINE_BYTES: usize = 240;
/// With more new issues than this, a message has only their titles.
const MAX_EXPLAINED: usize = 3;

/// A message in plain text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotificationMessage {
    /// The machine that sends it.
    pub node: String,
    /// The level of the worst new issue.
    pub level: Severity,
    /// One line, which names the machine.
    pub title: String,
    /// The rest.
    pub body: String,
}

/// The headers and the body of a POST.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostRequest {
    /// Names and values, in printable ASCII.
    pub headers: Vec<(&'static str, String)>,
    pub body: String,
}

impl NotificationMessage {
    /// The message of `skein notify test`.
    pub fn test(node: &str) -> Self {
        NotificationMessage::new(
            node,
            Severity::Ok,
            "a test",
            "Problems that last a minute are announced here.".to_owned(),
        )
    }

    fn new(node: &str, level: Severity, description: &str, body: String) -> Self {
        NotificationMessage {
            node: node.to_owned(),
            level,
            title: line(&format!("skein on {node}: {description}")),
            body,
        }
    }

    /// `begun` has each new issue, and whether it flaps.
    pub(crate) fn from_changes(
        node: &str,
        begun: &[(&Issue, bool)],
        ended: &BTreeSet<&str>,
        missed: &BTreeSet<&str>,
        failure: Option<&str>,
    ) -> Self {
        let is_explained = begun.len() <= MAX_EXPLAINED;
        let mut entries: Vec<String> =
            failure.iter().map(|reason| format!("Earlier messages failed: {reason}.")).collect();
        entries.extend(begun.iter().map(|&(issue, is_back)| entry(issue, is_back, is_explained)));
        entries.extend(ended.iter().map(|title| format!("over: {title}")));
        entries.extend(missed.iter().map(|title| format!("came and went while messages failed: {title}")));
        let mut body = String::new();
        for (index, entry) in entries.iter().enumerate() {
            if body.len() + entry.len() > MAX_BODY_BYTES {
                body.push_str(&format!("And {} more; see skein status.", entries.len() - index));
                break;
            }
            body.push_str(entry);
            body.push('\n');
        }
        let issues = |count: usize| if count == 1 { "1 problem".to_owned() } else { format!("{count} problems") };
        let description = match (begun.len(), ended.len() + missed.len()) {
            (0, 0) => "messages arrive again".to_owned(),
            (new, 0) => issues(new),
            (0, over) => format!("{} over", issues(over)),
            (new, over) => format!("{}, {over} over", issues(new)),
        };
        let level = begun.iter().map(|(issue, _)| issue.level).min().unwrap_or(Severity::Ok);
        NotificationMessage::new(node, level, &description, body.trim_end().to_owned())
    }

    /// The request for a target of this format.
    pub fn post(&self, format: TargetFormat) -> PostRequest {
        if format == TargetFormat::Ntfy {
            let title = self.title.replace(|letter: char| !letter.is_ascii_graphic(), " ");
            let priority = if self.level == Severity::Error { "high" } else { "default" };
            let content_type = ("content-type", "text/plain; charset=utf-8".to_owned());
            let headers = vec![content_type, ("title", title), ("priority", priority.to_owned())];
            return PostRequest { headers, body: self.body.clone() };
        }
        let whole = format!("{}\n{}", self.title, self.body);
        // Slack's mentions and links are in angle brackets. Its imitators take a bare @channel, unless a space of no
        // width breaks it.
        let slack = whole.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('@', "@\u{200b}");
        // Discord has no switch for Markdown, but shows a code block as it is.
        let discord = format!("```\n{}\n```", whole.replace('`', "'"));
        let body = json!({
            "title": self.title, "message": self.body, "level": self.level, "machine": self.node,
            "text": slack, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false,
            "content": discord, "allowed_mentions": {"parse": []},
        });
        PostRequest { headers: vec![("content-type", "application/json".to_owned())], body: body.to_string() }
    }
}

fn entry(issue: &Issue, is_back: bool, is_explained: bool) -> String {
    let level = if issue.level == Severity::Error { "error" } else { "warning" };
    let mut lines = vec![format!("{level}: {}", line(&issue.title))];
    if is_explained {
        let texts = [&issue.detail, &issue.advice].into_iter().filter(|text| !text.is_empty());
        lines.extend(texts.map(|text| line(text)));
        if !issue.command.is_empty() {
            lines.push(format!("$ {}", line(&issue.command)));
        }
    }
    if is_back {
        lines.push(format!(
            "This problem has recurred, so its end is announced in {} minutes at the earliest.",
            HOLD_MS / 60_000
        ));
    }
    lines.join("\n  ")
}

/// A text as one short line, so that it cannot pose as another entry.
pub(crate) fn line(text: &str) -> String {
    let breaks = |letter: char| letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}');
    let mut line = text.replace(breaks, " ");
    if line.len() > MAX_LINE_BYTES {
        line.truncate(line.floor_char_boundary(MAX_LINE_BYTES));
        line.push('…');
    }
    line
}
