//! The measurements of one subject: a day by minutes and a week by half hours.
//!
//! 1. A step keeps the sum of its processor samples and the highest of its memory samples, so no resolution hides a spike of memory.
//! 2. Points merge in any order and grouping. So replaying the minutes from disk gives the same series as the samples did.
//! 3. A tier drops the step that it got first, not the one with the lowest time: a wrong clock cannot push out right values.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

pub(crate) const MINUTE_MS: u64 = 60_000;
const DAY_MINUTES: u32 = 24 * 60;
const COARSE_MINUTES: u32 = 30;
/// How many steps each tier keeps. The spare ones are for steps that a late restart has split.
const MAX_FINE_STEPS: usize = DAY_MINUTES as usize + 32;
const MAX_COARSE_STEPS: usize = (7 * DAY_MINUTES / COARSE_MINUTES) as usize + 16;
/// How many of the last steps are searched for that of a new point. A restart is noticed a little after its time.
const LOOK_BACK: usize = 4;
/// By how many steps a tier grows. Doubling would waste a third of the memory.
const GROWTH: usize = 32;

/// The number of a time's minute, counted from the Unix epoch.
pub(crate) fn minute_of(at_ms: u64) -> u32 {
    u32::try_from(at_ms / MINUTE_MS).unwrap_or(u32::MAX)
}

/// What was measured in some stretch of time. Its fields are part of the format on disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Point {
    pub(crate) samples: u16,
    /// The sum of the samples, in thousandths of a core.
    pub(crate) cpu_millis: u32,
    /// The highest sample.
    pub(crate) bytes: u64,
    pub(crate) restarts: u16,
}

impl Point {
    pub(crate) fn sample(cpu_millis: u64, bytes: u64) -> Self {
        Point { samples: 1, cpu_millis: u32::try_from(cpu_millis).unwrap_or(u32::MAX), bytes, restarts: 0 }
    }

    fn merge(&mut self, other: Point) {
        self.samples = self.samples.saturating_add(other.samples);
        self.cpu_millis = self.cpu_millis.saturating_add(other.cpu_millis);
        self.bytes = self.bytes.max(other.bytes);
        self.restarts = self.restarts.saturating_add(other.restarts);
    }

    /// `rounds` is how often the machine was sampled meanwhile, so that a job of seconds does not look busy for half an hour.
    pub(crate) fn value(self, rounds: u16) -> Value {
        let samples = u64::from(self.samples.max(rounds));
        Value {
            cpu_millis: (self.samples > 0).then(|| (u64::from(self.cpu_millis) + samples / 2) / samples),
            bytes: (self.samples > 0 || self.bytes > 0).then_some(self.bytes),
            restarts: self.restarts.into(),
        }
    }
}

/// One step of a graph. `None`: nothing ran, or nothing was measured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Value {
    #[serde(rename = "c", skip_serializing_if = "Option::is_none")]
    pub(crate) cpu_millis: Option<u64>,
    #[serde(rename = "b", skip_serializing_if = "Option::is_none")]
    pub(crate) bytes: Option<u64>,
    #[serde(rename = "r")]
    pub(crate) restarts: u64,
}

impl Value {
    /// Adds what ran beside it.
    pub(crate) fn add(&mut self, other: Value) {
        let sum = |a: Option<u64>, b: Option<u64>| a.into_iter().chain(b).reduce(u64::saturating_add);
        self.cpu_millis = sum(self.cpu_millis, other.cpu_millis);
        self.bytes = sum(self.bytes, other.bytes);
        self.restarts = self.restarts.saturating_add(other.restarts);
    }
}

/// The span and the resolution of a graph.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Range {
    Hours,
    Day,
    Week,
    /// What the route answered before it had ranges.
    DayByMinutes,
}

impl Range {
    pub(crate) fn named(name: &str) -> Option<Range> {
        match name {
            "hours" => Some(Range::Hours),
            "day" => Some(Range::Day),
            "week" => Some(Range::Week),
            _ => None,
        }
    }

    pub(crate) fn step_minutes(self) -> u32 {
        match self {
            Range::Hours | Range::DayByMinutes => 1,
            Range::Day => 5,
            Range::Week => COARSE_MINUTES,
        }
    }

    pub(crate) fn steps(self) -> usize {
        let minutes = match self {
            Range::Hours => 3 * 60,
            Range::Day | Range::DayByMinutes => DAY_MINUTES,
            Range::Week => 7 * DAY_MINUTES,
        };
        (minutes / self.step_minutes()) as usize
    }
}

/// A range whose last step has the time `end_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Window {
    pub(crate) range: Range,
    pub(crate) end_ms: u64,
}

impl Window {
    fn index_of(self, minute: u32) -> Option<usize> {
        let step_minutes = self.range.step_minutes();
        let age = (minute_of(self.end_ms) / step_minutes).checked_sub(minute / step_minutes)?;
        (self.range.steps() - 1).checked_sub(age as usize)
    }

    pub(crate) fn contains(self, at_ms: u64) -> bool {
        self.index_of(minute_of(at_ms)).is_some()
    }
}

/// Points with the first minutes of their steps, in the order of their arrival.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tier(VecDeque<(u32, Point)>);

impl Tier {
    pub(crate) fn add(&mut self, minute: u32, point: Point, max_steps: usize) {
        if let Some((_, known)) = self.0.iter_mut().rev().take(LOOK_BACK).find(|(known, _)| *known == minute) {
            return known.merge(point);
        }
        if self.0.len() >= max_steps {
            self.0.pop_front();
        } else if self.0.len() == self.0.capacity() {
            self.0.reserve_exact(GROWTH);
        }
        self.0.push_back((minute, point));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, Point)> {
        self.0.iter().copied()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Series {
    fine: Tier,
    coarse: Tier,
}

impl Series {
    /// The most memory that one takes, in bytes.
    #[cfg(test)]
    pub(crate) const MAX_BYTES: usize = (MAX_FINE_STEPS + MAX_COARSE_STEPS) * size_of::<(u32, Point)>();

    pub(crate) fn add(&mut self, minute: u32, point: Point) {
        self.fine.add(minute, point, MAX_FINE_STEPS);
        self.coarse.add(minute - minute % COARSE_MINUTES, point, MAX_COARSE_STEPS);
    }

    /// One point for each step, the oldest first.
    pub(crate) fn points(&self, window: Window) -> Vec<Point> {
        let tier = if window.range == Range::Week { &self.coarse } else { &self.fine };
        let mut points = vec![Point::default(); window.range.steps()];
        for (minute, point) in tier.iter() {
            if let Some(index) = window.index_of(minute) {
                points[index].merge(point);
            }
        }
        points
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOON: u32 = 30_000_000;
    const WEEK: u32 = 7 * DAY_MINUTES;

    fn values(series: &Series, range: Range, end: u32) -> Vec<Value> {
        let window = Window { range, end_ms: u64::from(end) * MINUTE_MS };
        series.points(window).into_iter().map(|point| point.value(0)).collect()
    }

    fn steady(minutes: std::ops::Range<u32>) -> Series {
        let mut series = Series::default();
        minutes.for_each(|minute| series.add(NOON + minute, Point::sample(10, 100)));
        series
    }

    #[test]
    fn minutes_without_a_sample_are_gaps() {
        let mut series = steady(0..2);
        series.add(NOON + 3, Point::sample(0, 0));
        let bytes = Vec::from_iter(values(&series, Range::Hours, NOON + 4).iter().map(|value| value.bytes));
        assert!(bytes.ends_with(&[None, Some(100), Some(100), None, Some(0), None]), "{bytes:?}");
    }

    #[test]
    fn a_week_is_whole_and_bounded() {
        let series = steady(0..3 * WEEK);
        for range in [Range::Hours, Range::Day, Range::Week, Range::DayByMinutes] {
            let expected = Value { cpu_millis: Some(10), bytes: Some(100), restarts: 0 };
            assert_eq!(values(&series, range, NOON + 3 * WEEK - 1), vec![expected; range.steps()]);
        }
        let steps = series.fine.0.capacity() + series.coarse.0.capacity();
        assert!(steps * size_of::<(u32, Point)>() <= Series::MAX_BYTES, "{steps}");
    }

    #[test]
    fn a_clock_that_jumps_erases_nothing() {
        for wrong in [0, NOON - 2 * WEEK, NOON + 52 * WEEK, u32::MAX] {
            let mut series = steady(0..60);
            series.add(wrong, Point::sample(999, 999));
            for range in [Range::Hours, Range::Week] {
                assert_eq!(values(&series, range, NOON + 59), values(&steady(0..60), range, NOON + 59));
            }
        }
    }

    #[test]
    fn a_short_job_is_averaged_over_the_machines_samples() {
        assert_eq!(Point::sample(1200, 5).value(120), Value { cpu_millis: Some(10), bytes: Some(5), restarts: 0 });
    }

    proptest! {
        #[test]
        fn no_range_loses_a_peak_or_a_restart(all in prop::collection::vec((0..180_u32, any::<u64>(), 0..9_u16), 1..200)) {
            let mut series = Series::default();
            for (minute, bytes, restarts) in all.iter().copied() {
                series.add(NOON + minute, Point { restarts, ..Point::sample(1, bytes) });
            }
            for range in [Range::Hours, Range::Day, Range::Week] {
                let values = values(&series, range, NOON + 179);
                prop_assert_eq!(values.iter().filter_map(|it| it.bytes).max(), all.iter().map(|it| it.1).max());
                let restarts: u64 = all.iter().map(|it| u64::from(it.2)).sum();
                prop_assert_eq!(values.iter().map(|it| it.restarts).sum::<u64>(), restarts);
            }
        }

        #[test]
        fn any_window_has_all_its_steps(end_ms: u64, minute: u32) {
            let mut series = Series::default();
            series.add(minute, Point::sample(u64::MAX, u64::MAX));
            prop_assert_eq!(series.points(Window { range: Range::Week, end_ms }).len(), 336);
        }
    }
}
