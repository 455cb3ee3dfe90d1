//! `report.html`: the verdict, a chart of the run, the schedule, the timeline and the end of each log, in one page.

mod lanes;

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::fs::File;
use std::path::Path;

use skein_run_page::markup::escaped;

use super::history::{Request, Status};
use super::results::RunRecord;
use super::verdict::Outcome;
use crate::failure::LabResult;
use crate::tail::Tail;
use crate::timeline::Event;
use crate::watch::logs::log_file;

/// How much of each log the page has: its last lines, and the beginning of each in characters.
const MAX_LOG_LINES: usize = 300;
const MAX_LINE_LENGTH: usize = 500;

pub(super) fn page(run: &RunRecord<'_>, name: &str, schedule: &str, replay: &str, logs: &Path) -> LabResult<String> {
    let mut out = header(run, name);
    out += &lanes::chart(run);
    out += &lanes::legend();
    out += &section("Schedule", schedule, true);
    out += &section("Timeline", &run.timeline(), true);
    for service in run.project.names() {
        let (count, end) = log_end(&log_file(logs, &service))?;
        let part = if count > MAX_LOG_LINES {
            format!("the last {MAX_LOG_LINES} of {count} lines; logs/{service}.log has all")
        } else {
            format!("{count} lines")
        };
        out += &section(&format!("Log of {service} ({part})"), &end, false);
    }
    let _ = writeln!(out, "<footer><p>Repeat it: <code>{}</code></p>", escaped(replay));
    out += "<p>A schedule fixes the faults, but not the timing of the services, so a replay can end differently.</p></footer>\n";
    let title = format!("{}, {name}: {}", run.project.name, run.verdict.outcome.word());
    Ok(skein_run_page::document(&title, include_str!("report.css"), &out))
}

fn header(run: &RunRecord<'_>, name: &str) -> String {
    let verdict = run.verdict;
    let class = match verdict.outcome {
        Outcome::Passed => "held",
        Outcome::Failed => "failed",
        Outcome::Unknown | Outcome::NotRun => "unknown",
    };
    let (project, name, word, summary) =
        (escaped(&run.project.name), escaped(name), verdict.outcome.word(), escaped(&verdict.summary));
    let mut out = format!(
        r#"<header><p class="eyebrow">skein-lab · {name}</p><h1>{project} <span class="verdict {class}">{word}</span></h1>"#
    );
    let _ = write!(out, r#"<p class="lede">{summary}</p><dl class="facts">"#);
    for (number, description) in facts(run) {
        let _ = write!(out, "<div><dd>{number}</dd><dt>{description}</dt></div>");
    }
    out += "</dl></header>\n";
    if verdict.outcome != Outcome::Passed && !verdict.details.is_empty() {
        let details = String::from_iter(verdict.details.iter().map(|detail| format!("<p>{}</p>", escaped(detail))));
        let _ = writeln!(out, r#"<section class="callout {class}">{details}</section>"#);
    }
    let warnings = String::from_iter(run.entries.iter().filter_map(|entry| match &entry.event {
        Event::NoEffect { reason, .. } => Some(format!("<p>{}</p>", escaped(reason))),
        _ => None,
    }));
    if !warnings.is_empty() {
        let _ = writeln!(
            out,
            r#"<section class="callout unknown"><h2>Faults without their effect</h2>{warnings}</section>"#
        );
    }
    out
}

fn facts(run: &RunRecord<'_>) -> Vec<(String, &'static str)> {
    let faults = run.entries.iter().filter(|entry| matches!(entry.event, Event::FaultBegan { .. })).count();
    let mut facts = vec![
        (format!("{:.0} s", run.end_ms as f64 / 1000.0), "in all"),
        (faults.to_string(), if faults == 1 { "fault" } else { "faults" }),
    ];
    let Some(final_read_ms) = run.final_read_ms.filter(|_| !run.history.operations.is_empty()) else { return facts };
    let adds = || {
        run.history.operations.iter().filter(|add| matches!(add.request, Request::Add(_)) && add.at_ms < final_read_ms)
    };
    let count = |statuses: &[Status]| adds().filter(|add| statuses.contains(&add.status)).count().to_string();
    facts.push((count(&[Status::Ok]), "writes acknowledged"));
    facts.push((count(&[Status::Fail, Status::Unknown]), "not acknowledged"));
    if let Some(outage) = super::checker::longest_outage(run.history, final_read_ms, None) {
        facts.push((format!("{:.1} s", outage.length_ms() as f64 / 1000.0), "longest outage"));
    }
    facts
}

fn section(title: &str, text: &str, is_open: bool) -> String {
    let lines = String::from_iter(text.lines().map(|line| escaped(line) + "\n"));
    format!(
        "<details{}><summary>{}</summary><pre>{lines}</pre></details>\n",
        if is_open { " open" } else { "" },
        escaped(title)
    )
}

/// The number of a log's lines, and the last of them.
fn log_end(file: &Path) -> LabResult<(usize, String)> {
    if !file.exists() {
        return Ok((0, String::new()));
    }
    let (mut tail, mut count, mut last) = (Tail::new(File::open(file)?), 0, VecDeque::new());
    while let Some(mut line) = tail.next_line()? {
        if let Some((end, _)) = line.char_indices().nth(MAX_LINE_LENGTH) {
            line.replace_range(end.., "…");
        }
        count += 1;
        last.push_back(line + "\n");
        last.drain(..last.len().saturating_sub(MAX_LOG_LINES));
    }
    Ok((count, last.into_iter().collect()))
}
