//! The status of a persistent lab: each host's daemon, engine, cluster view, containers and partitions. Everything is queried
//! live, except which hosts are off. The peers' views are added to the timeline, so that it covers everything shown.

use super::{PersistentLab, Runtime};
use crate::containers::running_pods;
use crate::failure::LabResult;
use crate::timeline::Event;
use crate::watch;

const TITLES: [&str; 7] = ["HOST", "ADDRESS", "DAEMON", "ENGINE", "PODS", "SEES", "CUTS"];

impl PersistentLab {
    /// The state of all hosts as a table.
    ///
    /// # Errors
    /// When iproute2 or nft cannot be started, or the timeline cannot be written.
    pub fn status(&mut self) -> LabResult<String> {
        let mut rows = vec![TITLES.map(str::to_owned)];
        for number in self.cluster.members() {
            rows.push(self.row(number)?);
        }
        let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..TITLES.len()).map(width).collect();
        let mut text = String::new();
        for row in &rows {
            let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
            text.push_str(cells.collect::<Vec<_>>().join("  ").trim_end());
            text.push('\n');
        }
        let faults = watch::refresh(&self.directory)?.faults;
        text.extend(faults.iter().map(|fault| format!("In effect: {fault}\n")));
        Ok(text)
    }

    fn row(&mut self, number: usize) -> LabResult<[String; 7]> {
        let off = self.record.off.contains(&number);
        let daemon = self.cluster.daemon(number);
        let daemon = if daemon.is_running() { format!("pid {}", daemon.pid()) } else { "not running".to_owned() };
        let host = self.host(number)?;
        let engine = match (self.record.runtime, host.engine()) {
            (Runtime::Process, _) => "none",
            (Runtime::Docker, Ok(_)) => "running",
            (Runtime::Docker, Err(_)) => "not running",
        };
        // An unresponsive engine's containers are unknown.
        let pods = if off { Ok(Vec::new()) } else { running_pods(host) };
        let pods = pods.map_or_else(|_| "?".to_owned(), |pods| pods.len().to_string());
        let sees = watch::peers::request_view(&self.cluster.api(number));
        self.timeline().record(Event::PeerView { host: number, view: sees.clone() })?;
        let sees = sees.describe();
        let partitions = if off { vec!["switched off".to_owned()] } else { self.cluster.lab().faults(number)? };
        let partitions = if partitions.is_empty() { "-".to_owned() } else { partitions.join("; ") };
        Ok([host.name.clone(), host.address().to_string(), daemon, engine.to_owned(), pods, sees, partitions])
    }
}
