//! A lab that other commands can open while it stands: that of `up`, which outlives its command, and that of `run`. `faults` injects
//! faults, `status` observes it, and `inside` runs programs on its hosts. Hosts, engines and daemons are implemented in `lab` and `cluster`.

mod faults;
pub mod inside;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::failure::{LabError, LabResult, ensure};
use crate::images::ImageArchive;
use crate::lab::{Host, Lab};
use crate::timeline::Timeline;
use crate::watch::{self, WatchSettings, WatchedProject};
use crate::{daemon, leftovers};

/// The default lab directory.
pub const DIRECTORY: &str = "/tmp/skein-lab";
/// The variable that names another lab directory.
pub const DIRECTORY_VARIABLE: &str = "SKEIN_LAB_DIR";
/// The file in a lab's directory that describes it. A directory without it was never finished.
const RECORD: &str = "lab.json";

/// The container runtime of a lab's hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Runtime {
    /// An engine on each host.
    Docker,
    /// Plain processes.
    Process,
}

/// The saved description of a persistent lab.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct LabRecord {
    runtime: Runtime,
    skein: PathBuf,
    /// The hosts that were switched off.
    off: BTreeSet<usize>,
    /// The subnet of each host's pods, as far as it is known.
    subnets: BTreeMap<usize, String>,
}

/// A running persistent lab.
pub struct PersistentLab {
    directory: PathBuf,
    record: LabRecord,
    cluster: Cluster,
}

impl PersistentLab {
    /// Brings up `count` hosts with a daemon each, all members of one cluster, and detaches them. Cleans up if that
    /// fails or is interrupted.
    ///
    /// # Errors
    /// When the directory is in use, a prerequisite is missing, or the cluster does not form.
    pub fn up(directory: &Path, count: usize, runtime: Runtime, images: &[String]) -> LabResult<Self> {
        let (engines, bare) = if runtime == Runtime::Docker { (count, 0) } else { (0, count) };
        let images = ImageArchive::save(images)?;
        let mut this = Self::form(build_in(directory, |directory| Lab::build_in(directory, engines, bare))?, &images)?;
        this.watch(None)?;
        this.cluster.detach();
        Ok(this)
    }

    /// Forms a cluster on new hosts, and loads the images meanwhile. The lab ends when it is dropped.
    pub(crate) fn form(lab: Lab, images: &ImageArchive) -> LabResult<Self> {
        let (directory, count, engines) = (lab.directory().to_owned(), lab.hosts().len(), engine_urls(&lab));
        let runtime = if engines.is_empty() { Runtime::Process } else { Runtime::Docker };
        let (cluster, loaded) = std::thread::scope(|scope| {
            let loading = scope.spawn(|| images.load(&engines));
            (Cluster::form(lab, count), loading.join())
        });
        let record =
            LabRecord { runtime, skein: daemon::binary()?.to_owned(), off: BTreeSet::new(), subnets: BTreeMap::new() };
        let mut this = Self { record, directory, cluster: cluster? };
        loaded.map_err(|_| LabError::new("the thread that loaded the images panicked"))??;
        this.learn_subnets()?;
        let hosts = if count == 1 { "1 host".to_owned() } else { format!("{count} hosts, {}", this.runtime_name()) };
        this.timeline().note(&format!("up: {hosts}"))?;
        images.description().map_or(Ok(()), |description| this.timeline().note(&description))?;
        Ok(this)
    }

    /// Starts the lab's watcher.
    pub(crate) fn watch(&self, project: Option<WatchedProject>) -> LabResult<()> {
        watch::start(self.cluster.lab(), &WatchSettings { skein: self.record.skein.clone(), project })
    }

    /// Copies images from this machine's Docker to every host. An image that this machine lacks is pulled first.
    ///
    /// # Errors
    /// When this machine's Docker cannot provide an image, or a host has no running engine.
    pub fn load(&self, images: &[String]) -> LabResult<String> {
        self.cluster.lab().hosts().iter().try_for_each(|host| host.engine().map(drop))?;
        let images = ImageArchive::save(images)?;
        images.load(&engine_urls(self.cluster.lab()))?;
        self.report(images.description().unwrap_or_default())
    }

    /// Adds the pods' subnets that the first host to respond knows.
    fn learn_subnets(&mut self) -> LabResult<()> {
        let nodes =
            self.cluster.members().into_iter().find_map(|number| self.cluster.api(number).get("/api/v1/nodes").ok());
        for node in nodes.iter().filter_map(|nodes| nodes["items"].as_array()).flatten() {
            let number = node["metadata"]["name"].as_str().and_then(crate::fault::host_number);
            self.record.subnets.extend(number.zip(node["spec"]["podCIDR"].as_str().map(str::to_owned)));
        }
        self.write_record()
    }

    /// Adds a line to the timeline, and returns it.
    pub(crate) fn report(&self, description: String) -> LabResult<String> {
        self.timeline().note(&description)?;
        Ok(description)
    }

    /// Opens the lab in `directory`.
    ///
    /// # Errors
    /// When there is no lab, or it is broken. The message says what to do.
    pub fn open(directory: &Path) -> LabResult<Self> {
        let directory = std::path::absolute(directory)?;
        let written = std::fs::read(directory.join(RECORD)).map_err(|_| {
            let up = command(&directory, "up 3");
            LabError::new(format!("no lab stands in {}; bring one up: {up}", directory.display()))
        })?;
        let broken = |failure: LabError| {
            let down = command(&directory, "down");
            failure.while_doing(format!("the lab in {} is broken; take it away: {down}", directory.display()))
        };
        let record: LabRecord = serde_json::from_slice(&written).map_err(|e| broken(e.into()))?;
        // The binary may have been deleted since. That matters only to commands that start a daemon.
        let _ = daemon::use_binary(&record.skein);
        let cluster = Lab::find(&directory).and_then(Cluster::find).map_err(broken)?;
        Ok(Self { directory, record, cluster })
    }

    /// Removes the lab in `directory`, or its remains, even if the program that built it crashed. Returns whether there
    /// was anything to remove.
    ///
    /// # Errors
    /// When the directory is not a lab's (it is left untouched), or something could not be removed.
    pub fn down(directory: &Path) -> LabResult<bool> {
        let directory = std::path::absolute(directory)?;
        ensure(!directory.exists() || leftovers::is_claimed(&directory), || {
            format!(
                "{} is not a lab's directory, and was not touched; name the right one with --dir",
                directory.display()
            )
        })?;
        if leftovers::left_of(&directory).is_empty() {
            return Ok(false);
        }
        leftovers::remove(&directory);
        let left = leftovers::left_of(&directory);
        ensure(left.is_empty(), || format!("this could not be taken away: {}; try once more", left.join("; ")))?;
        Ok(true)
    }

    /// The lab's directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The lab's cluster.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The lab's timeline.
    pub fn timeline(&self) -> Timeline {
        Timeline::from_directory(&self.directory)
    }

    /// The command line that runs `verb` on this lab.
    pub fn command(&self, verb: &str) -> String {
        command(&self.directory, verb)
    }

    /// The host with that number.
    ///
    /// # Errors
    /// When there is no such host. The message gives the valid numbers.
    pub fn host(&self, number: usize) -> LabResult<&Host> {
        let hosts = self.cluster.lab().hosts();
        let found = hosts.iter().find(|host| host.number == number);
        found.ok_or_else(|| LabError::new(format!("there is no host {number}; the lab has 1 to {}", hosts.len())))
    }

    /// Usage hints for a new lab.
    pub fn how_to_use(&self) -> String {
        let kubeconfig = crate::cluster::kubeconfig_path(self.cluster.lab(), 1);
        let lines = [
            (self.command("status"), "who runs, who leads, what is cut"),
            (self.command("exec 1 -- kubectl get nodes"), "any program on a host; KUBECONFIG is set there"),
            (self.command("shell 2"), "a shell on a host"),
            (self.command("cut 3"), "disconnect a host; see cut --help for other faults"),
            (self.command("timeline"), "what was done, and what the peers saw"),
            (self.command("down"), "take all of it away"),
        ];
        let width = lines.iter().map(|(typed, _)| typed.len()).max().unwrap_or(0);
        let mut text = format!(
            "The lab stands in {}: {} hosts, {}.\nThe skein on them is {}.\n\
             Their network is theirs alone: a program reaches it from one of the hosts.\nKUBECONFIG={}\n",
            self.directory.display(),
            self.cluster.lab().hosts().len(),
            self.runtime_name(),
            self.record.skein.display(),
            kubeconfig.display()
        );
        for (typed, description) in lines {
            text.push_str(&format!("  {typed:width$}  {description}\n"));
        }
        text
    }

    fn runtime_name(&self) -> &'static str {
        match self.record.runtime {
            Runtime::Docker => "a Docker engine each",
            Runtime::Process => "containers as plain processes",
        }
    }

    /// Replaces the record atomically, so that a killed command leaves the old one intact.
    fn write_record(&self) -> LabResult<()> {
        let (file, beside) = (self.directory.join(RECORD), self.directory.join("lab.json.new"));
        std::fs::write(&beside, serde_json::to_vec(&self.record)?)?;
        Ok(std::fs::rename(beside, file)?)
    }
}

/// Builds hosts in a directory that the user has chosen.
pub(crate) fn build_in(directory: &Path, build: impl FnOnce(&Path) -> LabResult<Lab>) -> LabResult<Lab> {
    let directory = std::path::absolute(directory)?;
    let down = command(&directory, "down");
    ensure(!directory.join(RECORD).exists(), || {
        format!("a lab stands in {} already; choose another --dir, or take that lab down: {down}", directory.display())
    })?;
    // Build the binary first, while there is nothing to clean up.
    daemon::binary()?;
    build(&directory)
        .map_err(|failure| LabError::new(format!("{failure}\nIf something is left of an earlier lab: {down}")))
}

fn engine_urls(lab: &Lab) -> Vec<String> {
    lab.hosts().iter().filter_map(|host| Some(host.engine().ok()?.url())).collect()
}

fn command(directory: &Path, verb: &str) -> String {
    let program = crate::built::lab_name();
    if directory == Path::new(DIRECTORY) {
        return format!("{program} {verb}");
    }
    format!("{program} --dir {} {verb}", directory.display())
}
