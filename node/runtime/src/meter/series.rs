//! A day of one measurement, with one value for each minute of the wall clock.

use std::collections::VecDeque;

/// The time between two values, in milliseconds.
pub const STEP_MS: u64 = 60_000;
/// How many values are kept; the oldest go.
pub const MAX_STEPS: u64 = 24 * 60;

/// The values, some of which may be missing, as while the machine slept.
#[derive(Debug, Clone, Default)]
pub struct Series {
    /// The number of the last value's step, counted from the Unix epoch.
    last: u64,
    values: VecDeque<Option<u64>>,
}

impl Series {
    /// Records a value. It replaces those of its step and of later ones, which a clock that was set back leaves.
    pub fn record(&mut self, at_ms: u64, value: Option<u64>) {
        let step = at_ms / STEP_MS;
        if step <= self.last {
            let replaced = usize::try_from(self.last - step + 1).unwrap_or(usize::MAX);
            self.values.truncate(self.values.len().saturating_sub(replaced));
        } else if !self.values.is_empty() {
            self.values.extend((self.last + 1..step).take(MAX_STEPS as usize).map(|_| None));
        }
        self.values.push_back(value);
        self.values.drain(..self.values.len().saturating_sub(MAX_STEPS as usize));
        self.last = step;
    }

    /// The [`MAX_STEPS`] values up to the step of `end_ms`, the oldest first.
    #[must_use]
    pub fn day_until(&self, end_ms: u64) -> Vec<Option<u64>> {
        let value = |age: u64| {
            let back = self.last.checked_sub((end_ms / STEP_MS).checked_sub(age)?)?;
            *self.values.iter().rev().nth(usize::try_from(back).ok()?)?
        };
        (0..MAX_STEPS).rev().map(value).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: u64 = 1_000_000 * STEP_MS;

    fn recorded(minutes: impl IntoIterator<Item = u64>) -> Series {
        let mut series = Series::default();
        minutes.into_iter().for_each(|minute| series.record(NOON + minute * STEP_MS + 7, Some(minute)));
        series
    }

    #[test]
    fn minutes_without_a_value_are_gaps() {
        let day = recorded([0, 1, 3]).day_until(NOON + 4 * STEP_MS);
        assert_eq!(day.len() as u64, MAX_STEPS);
        assert!(day.ends_with(&[None, Some(0), Some(1), None, Some(3), None]));
    }

    #[test]
    fn only_a_day_is_kept() {
        let series = recorded(0..3000);
        assert_eq!(series.values.len() as u64, MAX_STEPS);
        assert_eq!(series.day_until(NOON + 2999 * STEP_MS), (1560..3000).map(Some).collect::<Vec<_>>());
        let after_sleep = recorded([0, 1 << 30]).day_until(NOON + (STEP_MS << 30));
        assert_eq!(after_sleep.into_iter().flatten().collect::<Vec<_>>(), [1 << 30]);
    }

    #[test]
    fn a_clock_that_is_set_back_replaces_the_later_values() {
        assert!(recorded([0, 1, 2, 3, 1]).day_until(NOON + 2 * STEP_MS).ends_with(&[None, Some(0), Some(1), None]));
    }
}
