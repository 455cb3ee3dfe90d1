//! The chart: a lane per node over virtual time. Horizontal positions are percentages, so the page stretches without scaling text; heights
//! are pixels.

use std::fmt::Write as _;

use skein_run_page::markup::{escaped, percent, seconds};
use skein_run_page::scale::TimeScale;

use super::{IdleReason, NodeTimeline, ReplyKind, RunTimeline, RunningPod, TimeSpan, UserWrite};
use crate::violation::Violation;

/// The height of the axis with the phases above the lanes, in pixels.
const AXIS: usize = 44;
/// Where the strip that shows who leads is in a lane, and how high it is.
const LEAD: (usize, usize) = (7, 12);
/// Where the first pod is in a lane.
const PODS: usize = 25;
/// The fewest rows for pods in a lane.
const MIN_ROWS: usize = 2;
/// From how many rows of pods on they are drawn thinner.
const MANY_ROWS: usize = 14;
/// The height of the row with the users' marks.
const MARKS: usize = 18;
/// The height of the row that names one-way cuts, where there are any.
const PARTITIONS: usize = 12;
/// From which width on, in percent, a leader's span has its term written on it, and another span its name.
const LABEL: f64 = 3.4;
/// How wide the name of a one-way cut is, in percent.
const PARTITION_LABEL: f64 = 3.0;

/// How wide a letter is, in percent.
const LETTER: f64 = 0.65;
/// From where on, in percent, it is written to the left of its mark.
const LATE: f64 = 85.0;

/// Where one lane is.
#[derive(Debug, Clone)]
pub(super) struct LanePosition {
    /// The top, in pixels.
    pub(super) top: usize,
    /// The height, in pixels.
    pub(super) height: usize,
    /// The row of each pod.
    rows: Vec<usize>,
    /// How far one row is from the next.
    pitch: usize,
}

/// What is drawn, and where the lanes are.
pub(super) struct Chart<'a> {
    story: &'a RunTimeline,
    scale: TimeScale,
    workloads: Vec<String>,
    violation: Option<&'a Violation>,
    /// Where the lanes are.
    pub(super) places: Vec<LanePosition>,
    /// The height of everything.
    pub(super) height: usize,
}

impl<'a> Chart<'a> {
    /// Finds a place for everything.
    pub(super) fn new(story: &'a RunTimeline, workloads: Vec<String>, violation: Option<&'a Violation>) -> Self {
        let mut places: Vec<LanePosition> = Vec::new();
        for (number, lane) in story.lanes.iter().enumerate() {
            let top = places.last().map_or(AXIS, |place: &LanePosition| place.top + place.height);
            let rows = pack(&lane.pods);
            let count = rows.iter().map(|row| row + 1).max().unwrap_or(0).max(MIN_ROWS);
            let pitch = if count > MANY_ROWS { 4 } else { 7 };
            let partitions = if story.cuts.iter().any(|partition| partition.what.0 == number) { PARTITIONS } else { 0 };
            places.push(LanePosition { top, height: PODS + count * pitch + MARKS + partitions, rows, pitch });
        }
        let height = places.last().map_or(AXIS, |place| place.top + place.height) + 1;
        Chart { story, scale: TimeScale::new(story.mended_us, story.end_us), workloads, violation, places, height }
    }

    /// Draws it, with the markup `names` to the left of the lanes.
    pub(super) fn draw(&self, names: &str) -> String {
        let mut out = String::new();
        self.axis(&mut out);
        for (number, lane) in self.story.lanes.iter().enumerate() {
            self.lane(&mut out, number, lane);
        }
        self.partition_edges(&mut out);
        self.failure(&mut out);
        skein_run_page::chart(names, self.scale, self.height, &out)
    }

    fn axis(&self, out: &mut String) {
        let formed = crate::run::FORM_US.min(self.scale.mended_us);
        let dense = self.scale.density();
        let settles =
            if dense > 1.5 { format!("settles (time drawn {dense:.0} times denser)") } else { "settles".into() };
        let phases = [
            ("forms", "the cluster forms".to_owned(), 0, formed),
            ("fire", "faults and users are at work".to_owned(), formed, self.scale.mended_us),
            ("settles", settles, self.scale.mended_us, self.scale.end_us),
        ];
        for (class, text, from_us, to_us) in phases.iter().filter(|phase| phase.2 < phase.3) {
            let (x, width) = (percent(self.scale.at(*from_us)), self.scale.width(*from_us, *to_us));
            let _ =
                write!(out, r#"<g class="phase {class}"><rect x="{x}" y="0" width="{}" height="19"/>"#, percent(width));
            let (dx, displayed) = (8, if width > text.len() as f64 * LETTER { text.as_str() } else { class });
            let displayed = if width > displayed.len() as f64 * LETTER { displayed } else { "" };
            let _ =
                write!(out, r#"<text x="{x}" dx="{dx}" y="13">{}</text><title>{text}</title></g>"#, escaped(displayed));
        }
        for tick in self.scale.ticks() {
            let (x, second) = (percent(self.scale.at(tick)), tick / 1_000_000);
            let _ = write!(out, r#"<line class="grid" x1="{x}" x2="{x}" y1="{AXIS}" y2="{}"/>"#, self.height);
            if self.is_covered(self.scale.at(tick)) {
                continue;
            }
            let anchor = if tick == 0 { "start" } else { "middle" };
            let _ = write!(out, r#"<text class="tick" x="{x}" y="36" text-anchor="{anchor}">{second} s</text>"#);
        }
    }

    /// Whether the name of the failed check is written here, in percent.
    fn is_covered(&self, at: f64) -> bool {
        self.violation.is_some_and(|violation| {
            let (from, width) = (self.scale.at(violation.at_us), violation.check.len() as f64 * LETTER + 2.0);
            (if from > LATE { from - width..from + 2.0 } else { from - 2.0..from + width }).contains(&at)
        })
    }

    fn lane(&self, out: &mut String, number: usize, lane: &NodeTimeline) {
        let (place, name) = (&self.places[number], escaped(&lane.name));
        let (top, height) = (place.top, place.height);
        let _ = write!(out, r#"<g class="lane" data-node="{name}" transform="translate(0 {top})">"#);
        let _ = write!(out, r#"<rect class="ground" x="0" y="0" width="100%" height="{height}"/>"#);
        self.shades(out, number, lane, height);
        self.leaders(out, lane, number);
        for idle in lane.idle.iter().filter(|idle| self.scale.width(idle.from_us, idle.to_us) > LABEL) {
            let (x, y) = (percent(self.scale.at(idle.from_us)), LEAD.0 + 10);
            let _ = write!(out, r#"<text class="idlename" x="{x}" dx="5" y="{y}">{}</text>"#, word(&idle.what).1);
        }
        for (pod, row) in lane.pods.iter().zip(&place.rows) {
            self.pod(out, pod, PODS + row * place.pitch, place.pitch - 2);
        }
        let partitions =
            if self.story.cuts.iter().any(|partition| partition.what.0 == number) { PARTITIONS } else { 0 };
        self.marks(out, number, height - partitions - MARKS / 2);
        let _ = write!(out, r#"<line class="edge" x1="0" x2="100%" y1="{height}" y2="{height}"/></g>"#);
    }

    /// Partitions, one-way cuts, and when the node does nothing.
    fn shades(&self, out: &mut String, number: usize, lane: &NodeTimeline, height: usize) {
        for part in &self.story.partitions {
            let side = part.what.get(number).copied().unwrap_or(0);
            let title = format!("The network had fallen apart: {}", self.sides(&part.what));
            let class = format!("partition side{}", side.min(3));
            self.rect(out, &class, part, (0, height), &format!(r#" data-side="{side}""#), &title);
        }
        let mut free_from = 0.0;
        for partition in self.story.cuts.iter().filter(|partition| partition.what.0 == number) {
            let to = self.name(partition.what.1);
            let title = format!("Nothing passed from {} to {to}", lane.name);
            self.rect(out, "cut", partition, (0, height), &format!(r#" data-to="{}""#, escaped(&to)), &title);
            let at = self.scale.at(partition.from_us);
            if at >= free_from && self.scale.width(partition.from_us, partition.to_us) > PARTITION_LABEL {
                let (x, y) = (percent(at), height - 4);
                let _ = write!(out, r#"<text class="cutname" x="{x}" dx="4" y="{y}">⇢ {}</text>"#, escaped(&to));
                free_from = at + PARTITION_LABEL;
            }
        }
        for idle in &lane.idle {
            let title = match &idle.what {
                IdleReason::Paused => "The machine stood still",
                IdleReason::Down(cause) if cause.is_empty() => "Its daemon did not run",
                IdleReason::Down(cause) => cause,
            };
            self.rect(out, &format!("idle {}", word(&idle.what).0), idle, (0, height), "", title);
        }
    }

    /// A strip in the leader's colour: thick where this node leads, thin where it follows another.
    fn leaders(&self, out: &mut String, lane: &NodeTimeline, number: usize) {
        for span in &lane.follows {
            let (leader, term) = (span.what.leader, span.what.term);
            let hue = hue(leader, self.story.lanes.len());
            let quorate = if span.what.quorate { "quorate" } else { "minority" };
            let backed = if span.what.quorate { "backed by more than half" } else { "not backed by more than half" };
            let data = format!(r#" data-term="{term}" style="--h:{hue}""#);
            if leader != number {
                let title = format!("{} follows {} in term {term}, {backed}", lane.name, self.name(leader));
                self.rect(out, &format!("follow {quorate}"), span, (LEAD.0 + 4, 4), &data, &title);
                continue;
            }
            let title = format!("{} leads in term {term}, {backed}", lane.name);
            self.rect(out, &format!("lead {quorate}"), span, LEAD, &data, &title);
            let text = term.to_string();
            if self.scale.width(span.from_us, span.to_us) > LABEL + text.len() as f64 * LETTER {
                let (x, y) = (percent(self.scale.at(span.from_us)), LEAD.0 + 9);
                let _ = write!(out, r#"<text class="term {quorate}" x="{x}" dx="5" y="{y}">term {term}</text>"#);
            }
        }
    }

    fn pod(&self, out: &mut String, span: &TimeSpan<RunningPod>, y: usize, height: usize) {
        let pod = &span.what;
        let group = self.workloads.iter().position(|workload| *workload == pod.workload).unwrap_or(0) % 6;
        let version = pod.image.bytes().fold(0u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into())) % 4;
        let data = format!(r#" rx="1.5" data-slot="{}""#, escaped(&pod.slot));
        let title = format!("{} of {}, {}", pod.name, pod.workload, pod.image);
        self.rect(out, &format!("pod w{group} v{version}"), span, (y, height), &data, &title);
    }

    /// Draws a lane's writes, replies and other events.
    fn marks(&self, out: &mut String, number: usize, y: usize) {
        let render = |description: &str| {
            !description.contains(" stands still for ") && !description.ends_with(" boots, start 1")
        };
        let moments = self.story.moments.iter().filter(|moment| moment.lane == Some(number) && render(&moment.what));
        for moment in moments {
            let (x, title) = (percent(self.scale.at(moment.at_us)), escaped(&moment.what));
            let (y1, y2, at) = (y - 6, y + 6, seconds(moment.at_us));
            let _ = write!(out, r#"<line class="moment" x1="{x}" x2="{x}" y1="{y1}" y2="{y2}">"#);
            let _ = write!(out, "<title>{title}\n{at}</title></line>");
        }
        for write in self.story.writes.iter().filter(|write| write.lane == number) {
            self.write(out, write, y);
        }
    }

    fn write(&self, out: &mut String, write: &UserWrite, y: usize) {
        let (class, output) = match write.reported {
            ReplyKind::Done => ("done", write.response.as_str()),
            ReplyKind::Warned => ("warned", write.response.as_str()),
            ReplyKind::Rejected => ("refused", write.response.as_str()),
            ReplyKind::Nothing => ("nothing", "no answer"),
        };
        let x = percent(self.scale.at(write.requested_us));
        let _ = write!(out, r#"<g class="write {class}">"#);
        if write.reported != ReplyKind::Nothing && self.scale.width(write.requested_us, write.answered_us) > 0.3 {
            let to = percent(self.scale.at(write.answered_us));
            let _ = write!(out, r#"<line class="wait" x1="{x}" x2="{to}" y1="{y}" y2="{y}"/>"#);
        }
        let took = seconds(write.answered_us - write.requested_us);
        let (description, output, at) = (escaped(&write.what), escaped(output), seconds(write.requested_us));
        let _ = write!(out, r##"<use href="#mark-{class}" x="{x}" y="{y}"/><title>{description}"##);
        let _ = write!(out, "\n{output}\nat {at}, after {took}</title></g>");
    }

    fn partition_edges(&self, out: &mut String) {
        for at_us in self.story.partitions.iter().flat_map(|part| [part.from_us, part.to_us]) {
            let x = percent(self.scale.at(at_us));
            let _ = write!(out, r#"<line class="parting" x1="{x}" x2="{x}" y1="{AXIS}" y2="{}"/>"#, self.height);
        }
    }

    /// The check that failed, marked at its time with its text.
    fn failure(&self, out: &mut String) {
        let Some(violation) = self.violation else { return };
        let at = self.scale.at(violation.at_us);
        let (x, late) = (percent(at), at > LATE);
        let (anchor, dx) = if late { ("end", -7) } else { ("start", 7) };
        let (check, description) = (escaped(violation.check), escaped(&violation.what));
        let _ = write!(out, r#"<g class="violation" data-check="{check}"><line x1="{x}" x2="{x}" y1="20" y2="100%"/>"#);
        let _ = write!(out, r##"<use href="#mark-violation" x="{x}" y="26"/>"##);
        let _ = write!(out, r#"<text x="{x}" dx="{dx}" y="31" text-anchor="{anchor}">{check}</text>"#);
        let _ = write!(out, "<title>{check}: {description}\n{}</title></g>", seconds(violation.at_us));
    }

    /// A rectangle over a span of time.
    fn rect<T>(
        &self,
        out: &mut String,
        class: &str,
        span: &TimeSpan<T>,
        (y, height): (usize, usize),
        data: &str,
        title: &str,
    ) {
        let (x, width) = (percent(self.scale.at(span.from_us)), percent(self.scale.width(span.from_us, span.to_us)));
        let _ = write!(out, r#"<rect class="{class}" x="{x}" width="{width}" y="{y}" height="{height}"{data}>"#);
        let (from, to) = (seconds(span.from_us), seconds(span.to_us));
        let took = seconds(span.to_us - span.from_us);
        let _ = write!(out, "<title>{}\n{from} to {to} ({took})</title></rect>", escaped(title));
    }

    fn sides(&self, sides: &[usize]) -> String {
        let most = sides.iter().max().copied().unwrap_or(0);
        let names = |side| {
            let lanes = (0..sides.len()).filter(|lane| sides[*lane] == side);
            lanes.map(|lane| self.name(lane)).collect::<Vec<_>>().join(" ")
        };
        (0..=most).map(names).collect::<Vec<_>>().join(" | ")
    }

    fn name(&self, lane: usize) -> String {
        self.story.lanes.get(lane).map(|lane| lane.name.clone()).unwrap_or_default()
    }
}

/// The class of what a node's doing nothing looks like, and its name.
fn word(idle: &IdleReason) -> (&'static str, &'static str) {
    match idle {
        IdleReason::Paused => ("paused", "paused"),
        IdleReason::Down(cause) if cause.contains("power") => ("power", "no power"),
        IdleReason::Down(cause) if cause.contains("has left") => ("down", "left"),
        IdleReason::Down(_) => ("down", "down"),
    }
}

/// A colour for each node, around the circle.
pub(super) fn hue(lane: usize, lanes: usize) -> usize {
    (lane * 360 / lanes.max(1) + 40) % 360
}

/// A row for each pod, so that none covers another: the first that is free.
fn pack(pods: &[TimeSpan<RunningPod>]) -> Vec<usize> {
    let mut free_from: Vec<u64> = Vec::new();
    let place = |pod: &TimeSpan<RunningPod>| {
        let row = free_from.iter().position(|free| *free <= pod.from_us).unwrap_or(free_from.len());
        if row == free_from.len() {
            free_from.push(0);
        }
        free_from[row] = pod.to_us;
        row
    };
    pods.iter().map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pods(spans: &[(u64, u64)]) -> Vec<TimeSpan<RunningPod>> {
        let pod =
            RunningPod { name: String::new(), slot: String::new(), workload: String::new(), image: String::new() };
        spans.iter().map(|(from_us, to_us)| TimeSpan { from_us: *from_us, to_us: *to_us, what: pod.clone() }).collect()
    }

    #[test]
    fn no_pod_covers_another_and_rows_are_used_again() {
        assert_eq!(pack(&pods(&[(0, 10), (5, 20), (10, 12), (11, 30), (12, 15)])), [0, 1, 0, 2, 0]);
    }

    #[test]
    fn each_node_has_a_colour_of_its_own() {
        for lanes in 1..=12 {
            let hues: std::collections::BTreeSet<usize> = (0..lanes).map(|lane| hue(lane, lanes)).collect();
            assert_eq!(hues.len(), lanes);
        }
    }
}
