//! The report's chart: a lane for each service, with its containers as a bar, its faults as bands, and a client's writes as marks.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use skein_run_page::markup::{escaped, percent};
use skein_run_page::scale::TimeScale;

use crate::run::checker::longest_outage;
use crate::run::history::{Request, Status};
use crate::run::project::FINAL;
use crate::run::results::RunRecord;
use crate::timeline::{Band, Event};

/// Heights, in pixels.
const AXIS_HEIGHT: usize = 44;
const LANE_HEIGHT: usize = 42;
/// Writes that are nearer than this, in percent of the width, share a mark. So the page does not grow with the history.
const MARK_WIDTH: f64 = 0.2;
/// The width of a letter, in percent.
const LETTER_WIDTH: f64 = 0.65;
/// The class of each band, and its words.
const BANDS: [(Band, &str, &str); 6] = [
    (Band::Cut, "partition", "cut"),
    (Band::Delay, "delay", "delay"),
    (Band::Pause, "pause", "pause"),
    (Band::Kill, "kill", "kill"),
    (Band::PowerCut, "power", "power cut"),
    (Band::FullDisk, "full", "full disk"),
];

/// Times are since the run's origin.
struct Span<T> {
    from_ms: u64,
    until_ms: u64,
    value: T,
}

struct Fault<'a> {
    band: Band,
    services: &'a [String],
    description: &'a str,
    has_effect: bool,
}

/// Later ones are drawn over earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mark {
    Unacknowledged,
    Acknowledged,
    Lost,
}

struct Chart<'a> {
    run: &'a RunRecord<'a>,
    scale: TimeScale,
    faults: Vec<Span<Fault<'a>>>,
    /// Each container's service and host.
    containers: Vec<Span<(&'a str, Option<usize>)>>,
}

pub(super) fn chart(run: &RunRecord<'_>) -> String {
    let chart =
        Chart { run, scale: TimeScale::new(None, run.end_ms * 1000), faults: faults(run), containers: containers(run) };
    let mut services = run.project.names();
    services
        .sort_by_key(|service| (run.project.has_final_read && service == FINAL, run.project.clients.contains(service)));
    let height = AXIS_HEIGHT + services.len() * LANE_HEIGHT + 1;
    let (mut names, mut drawing) = (String::new(), chart.axis(height));
    for (service, top) in services.iter().zip((AXIS_HEIGHT..).step_by(LANE_HEIGHT)) {
        let hosts = chart.containers.iter().filter(|span| span.value.0 == service).filter_map(|span| span.value.1);
        let hosts = Vec::from_iter(BTreeSet::from_iter(hosts).iter().map(|host| format!("h{host}"))).join(", ");
        let name = escaped(service);
        let _ = write!(
            names,
            r#"<div class="name" style="top:{top}px" title="{name}"><b>{name}</b><small>{hosts}</small></div>"#
        );
        let _ = write!(
            drawing,
            r#"<g class="lane" data-service="{name}" transform="translate(0 {top})">{}</g>"#,
            chart.lane(service)
        );
    }
    skein_run_page::chart(&names, chart.scale, height, &drawing)
}

fn faults<'a>(run: &RunRecord<'a>) -> Vec<Span<Fault<'a>>> {
    let (mut spans, mut open) = (Vec::<Span<Fault<'a>>>::new(), BTreeMap::<&str, Vec<usize>>::new());
    let (mut latest, mut missed_early) = (BTreeMap::new(), BTreeSet::new());
    for entry in run.entries {
        let at_ms = entry.at_ms.saturating_sub(run.origin_ms);
        match &entry.event {
            Event::FaultBegan { key, band, services, description } => {
                open.entry(key).or_default().push(spans.len());
                latest.insert(key, spans.len());
                let value = Fault { band: *band, services, description, has_effect: !missed_early.remove(key) };
                spans.push(Span { from_ms: at_ms, until_ms: run.end_ms, value });
            }
            Event::FaultEnded { key } => {
                open.remove(key.as_str()).into_iter().flatten().for_each(|index| spans[index].until_ms = at_ms);
            }
            Event::NoEffect { key, .. } => match latest.get(key) {
                Some(index) => spans[*index].value.has_effect = false,
                None => drop(missed_early.insert(key)),
            },
            _ => {}
        }
    }
    spans
}

fn containers<'a>(run: &RunRecord<'a>) -> Vec<Span<(&'a str, Option<usize>)>> {
    let (mut spans, mut open) = (Vec::<Span<_>>::new(), BTreeMap::new());
    for entry in run.entries {
        let at_ms = entry.at_ms.saturating_sub(run.origin_ms);
        match &entry.event {
            Event::Started { service, container, host, .. } => {
                open.insert(container, spans.len());
                spans.push(Span { from_ms: at_ms, until_ms: run.end_ms, value: (service.as_str(), *host) });
            }
            Event::Exited { container, .. } => {
                open.remove(container).into_iter().for_each(|index| spans[index].until_ms = at_ms);
            }
            _ => {}
        }
    }
    spans
}

impl Chart<'_> {
    fn width(&self, from_ms: u64, until_ms: u64) -> f64 {
        self.scale.width(from_ms * 1000, until_ms * 1000)
    }

    fn x(&self, at_ms: u64) -> String {
        percent(self.scale.at(at_ms * 1000))
    }

    /// A rectangle over a time, with `title` for the pointer.
    fn bar(&self, class: &str, (from_ms, until_ms): (u64, u64), (y, height): (usize, usize), title: &str) -> String {
        let (x, width) = (self.x(from_ms), percent(self.width(from_ms, until_ms)));
        let title =
            format!("{}: {:.1} s to {:.1} s", escaped(title), from_ms as f64 / 1000.0, until_ms as f64 / 1000.0);
        format!(
            r#"<rect class="{class}" x="{x}" y="{y}" width="{width}" height="{height}"><title>{title}</title></rect>"#
        )
    }

    /// Text at the beginning of a time, if it fits.
    fn label(&self, (from_ms, until_ms): (u64, u64), y: usize, text: &str) -> String {
        if self.width(from_ms, until_ms) < text.len() as f64 * LETTER_WIDTH {
            return String::new();
        }
        format!(r#"<text x="{}" dx="5" y="{y}">{text}</text>"#, self.x(from_ms))
    }

    fn axis(&self, height: usize) -> String {
        let RunRecord { began_ms, final_read_ms, end_ms, history, .. } = self.run;
        let (began_ms, reading_ms) = (began_ms.unwrap_or(*end_ms), final_read_ms.unwrap_or(*end_ms));
        let mut out = String::new();
        for (class, text, time) in [
            ("", "start", (0, began_ms)),
            ("fire", "faults and recovery", (began_ms, reading_ms)),
            ("", "read", (reading_ms, *end_ms)),
        ] {
            if time.0 < time.1 {
                let _ = write!(
                    out,
                    r#"<g class="phase {class}">{}{}</g>"#,
                    self.bar("", time, (0, 19), text),
                    self.label(time, 13, text)
                );
            }
        }
        for tick_us in self.scale.ticks() {
            let (x, anchor) = (self.x(tick_us / 1000), if tick_us == 0 { "start" } else { "middle" });
            let _ = write!(out, r#"<line class="grid" x1="{x}" x2="{x}" y1="{AXIS_HEIGHT}" y2="{height}"/>"#);
            let _ = write!(
                out,
                r#"<text class="tick" x="{x}" y="34" text-anchor="{anchor}">{} s</text>"#,
                tick_us / 1_000_000
            );
        }
        if let Some(outage) = final_read_ms.and_then(|end_ms| longest_outage(history, end_ms, None)) {
            out += &self.bar("outage", (outage.from_ms, outage.until_ms), (AXIS_HEIGHT - 5, 4), "the longest outage");
        }
        out
    }

    fn lane(&self, service: &String) -> String {
        let mut out = String::new();
        for span in self.faults.iter().filter(|span| span.value.services.contains(service)) {
            let (Fault { band, description, has_effect, .. }, time) = (&span.value, (span.from_ms, span.until_ms));
            let Some((_, class, words)) = BANDS.iter().find(|(known, ..)| known == band) else { continue };
            let (bar, label) = (self.bar("", time, (2, LANE_HEIGHT - 4), description), self.label(time, 13, words));
            let _ =
                write!(out, r#"<g class="band {class}{}">{bar}{label}</g>"#, if *has_effect { "" } else { " missed" });
        }
        for span in self.containers.iter().filter(|span| span.value.0 == service) {
            let title = span.value.1.map_or_else(|| "runs".to_owned(), |host| format!("runs on h{host}"));
            out += &self.bar("running", (span.from_ms, span.until_ms), (LANE_HEIGHT - 9, 4), &title);
        }
        out + &self.marks(service)
            + &format!(r#"<line class="edge" x1="0" x2="100%" y1="{LANE_HEIGHT}" y2="{LANE_HEIGHT}"/>"#)
    }

    fn marks(&self, service: &str) -> String {
        let mut columns: BTreeMap<(Mark, u64), (usize, &str)> = BTreeMap::new();
        // Later writes are not judged, so they must not look as if they were kept.
        let judged_until_ms = self.run.final_read_ms.unwrap_or(u64::MAX);
        let operations = self.run.history.operations.iter().filter(|operation| operation.at_ms < judged_until_ms);
        for operation in operations.filter(|operation| operation.service == service) {
            let Request::Add(value) = &operation.request else { continue };
            let mark = match operation.status {
                Status::Invoke => continue,
                Status::Ok if self.run.verdict.lost.contains(value) => Mark::Lost,
                Status::Ok => Mark::Acknowledged,
                Status::Fail | Status::Unknown => Mark::Unacknowledged,
            };
            let column = (self.scale.at(operation.at_ms * 1000) / MARK_WIDTH) as u64;
            columns.entry((mark, column)).or_insert((0, value)).0 += 1;
        }
        let mut out = String::new();
        for ((mark, column), (count, first)) in columns {
            let (class, y, height, words) = match mark {
                Mark::Unacknowledged => ("unacknowledged", 27, 4, "not acknowledged"),
                Mark::Acknowledged => ("acknowledged", 19, 7, "acknowledged"),
                Mark::Lost => ("lost", 16, 15, "acknowledged and lost"),
            };
            let (x, width) = (percent(column as f64 * MARK_WIDTH), percent(MARK_WIDTH));
            let title = format!("{count} {words}, from {}", escaped(first));
            let _ = write!(
                out,
                r#"<rect class="{class}" x="{x}" y="{y}" width="{width}" height="{height}"><title>{title}</title></rect>"#
            );
        }
        out
    }
}

pub(super) fn legend() -> String {
    let bar = |class: &str, height: usize| {
        format!(r#"<rect class="{class}" y="{}" width="26" height="{height}"/>"#, (14 - height) / 2)
    };
    let mut signs = vec![
        (bar("acknowledged", 7), "acknowledged writes"),
        (bar("lost", 14), "acknowledged writes that were lost"),
        (bar("unacknowledged", 4), "writes that failed or timed out"),
        (bar("outage", 4), "the longest outage"),
        (bar("running", 4), "the container runs"),
    ];
    signs.extend(BANDS.map(|(_, class, words)| (format!(r#"<g class="band {class}">{}</g>"#, bar("", 14)), words)));
    signs.push((format!(r#"<g class="band kill missed">{}</g>"#, bar("", 14)), "a fault without its effect"));
    let items = signs
        .iter()
        .map(|(sign, text)| format!(r#"<li><svg width="26" height="14" aria-hidden="true">{sign}</svg>{text}</li>"#));
    format!("<section class=\"legend\"><ul>{}</ul></section>\n", String::from_iter(items))
}
