//! A schedule: fault commands with their times, as a text file. A line is a time and a command, such as `5s cut db1,client1`.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use clap::Parser;

use crate::failure::{LabError, LabResult, ensure};
use crate::fault::{FaultAction, FaultCommand, parse_duration};

/// The latest time of a step.
pub(super) const MAX_LENGTH: Duration = Duration::from_hours(7 * 24);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Schedule {
    /// In the order of their times.
    pub(super) steps: Vec<Step>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Step {
    /// Since the application first served its clients.
    pub(super) at: Duration,
    pub(super) action: FaultAction,
}

#[derive(Parser)]
#[command(no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
struct StepCommand {
    #[command(subcommand)]
    command: FaultCommand,
}

impl Schedule {
    pub(super) fn read(file: &Path) -> LabResult<Self> {
        let text =
            std::fs::read_to_string(file).map_err(|error| LabError::new(format!("{}: {error}", file.display())))?;
        Self::parse(&text).map_err(|error| LabError::new(format!("{}:{error}", file.display())))
    }

    /// An error begins with the number of its line.
    pub(super) fn parse(text: &str) -> LabResult<Self> {
        let mut steps: Vec<Step> = Vec::new();
        for (line, number) in text.trim_start_matches('\u{feff}').lines().zip(1..) {
            let Some(step) = parse_step(line).map_err(|error| error.while_doing(number))? else { continue };
            ensure(steps.last().is_none_or(|previous| previous.at <= step.at), || {
                format!("{number}: this time is before that of the previous line; times count from the beginning")
            })?;
            steps.push(step);
        }
        Ok(Self { steps })
    }

    pub(super) fn highest_host(&self) -> Option<usize> {
        self.steps.iter().flat_map(|step| step.action.hosts()).max()
    }

    /// Fails if a step names a service or a host that the run will not have.
    pub(super) fn check_targets(&self, services: &[String], hosts: usize) -> LabResult<()> {
        for step in &self.steps {
            if let Some(unknown) = step.action.services().into_iter().find(|name| !services.contains(name)) {
                let known = services.join(", ");
                return Err(LabError::new(format!(
                    "\"{step}\": there is no service {unknown}; the project has {known}"
                )));
            }
            if let Some(unknown) = step.action.hosts().into_iter().find(|host| !(1..=hosts).contains(host)) {
                return Err(LabError::new(format!("\"{step}\": there is no host {unknown}; the run has 1 to {hosts}")));
            }
        }
        Ok(())
    }
}

/// `None` for an empty line or a comment.
fn parse_step(line: &str) -> LabResult<Option<Step>> {
    let command = line.split_once('#').map_or(line, |(command, _)| command);
    let mut words = command.split_whitespace();
    let Some(time) = words.next() else { return Ok(None) };
    let at = parse_duration(time).map_err(|reason| LabError::new(format!("{reason}. A line is like: 5s cut db1")))?;
    ensure(at <= MAX_LENGTH, || "a schedule ends within seven days".to_owned())?;
    let parsed = StepCommand::try_parse_from(words).map_err(|error| {
        let message = error.to_string();
        let reason = Vec::from_iter(message.lines().take_while(|line| !line.is_empty()).map(str::trim)).join(" ");
        let reason = reason.strip_prefix("error: ").unwrap_or("there is no command");
        LabError::new(format!("{reason}. The commands are cut, delay, pause, kill, fill, heal and start"))
    })?;
    Ok(Some(Step { at, action: parsed.command.action()? }))
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}s {}", self.at.as_millis() as f64 / 1000.0, self.action)
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.steps.iter().try_for_each(|step| writeln!(f, "{step}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_prints_as_it_is_read() -> LabResult<()> {
        let text = "0s cut a,b\n1.5s cut a from b --one-way in --loss 20\n2s delay a 100ms\n2s delay a from b,c 1500ms --jitter 20ms\n\
                    3s pause a\n4s kill a,b\n5s kill a --power\n6s fill a\n7s heal a,b\n8s heal\n9s cut 3 --one-way out\n\
                    10s cut 1,2 from 3 --relay\n11s kill 1\n12s kill 1 --engine\n13s kill 1 --host\n14s start 1\n15s heal 1,2\n";
        assert_eq!(Schedule::parse(text)?.to_string(), text);
        Ok(())
    }

    #[test]
    fn a_file_as_editors_save_it_reads_like_a_clean_one() -> LabResult<()> {
        let saved = "\u{feff}# The primary.\r\n\r\n  500ms\tcut  h3 # for a while\r\n1m start a";
        assert_eq!(Schedule::parse(saved)?.to_string(), "0.5s cut 3\n60s start a\n");
        Ok(())
    }

    #[test]
    fn a_wrong_line_is_rejected_with_its_number_and_a_remedy() {
        for (line, message) in [
            ("cut a", "2: \"cut\" is no time"),
            ("5s", "2: there is no command"),
            ("5s break a", "The commands are cut"),
            ("0s heal", "2: this time is before"),
            ("5s cut a and b", "cut db1 from db2"),
            ("5s cut a,1", "mixes services and hosts"),
            ("5s cut a,", "an empty name"),
            ("5s cut a from 2", "name services on both sides"),
            ("5s cut a,b from b", "b cannot be on both sides"),
            ("5s cut 1,2 from 2,3", "host 2 cannot be on both sides"),
            ("5s cut 1 from 2 --loss 20", "for single hosts"),
            ("5s cut a --relay", "two groups of hosts"),
            ("5s delay a soon", "\"soon\" is no time"),
            ("5s delay a 10ms --jitter 20ms", "cannot be greater"),
            ("5s cut a --loss 0.5", "a whole percentage"),
            ("5s pause 2", "takes services"),
            ("5s kill a --host", "takes --power"),
        ] {
            let error = Schedule::parse(&format!("1s heal\n{line}")).err().map(|error| error.to_string());
            assert!(error.as_ref().is_some_and(|error| error.contains(message)), "{line}: {error:?}");
        }
    }
}
