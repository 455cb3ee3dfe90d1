//! Copies images from this machine's Docker to the hosts of a lab, which reach no registry.

use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::os::fd::AsRawFd as _;
use std::process::{Child, Command, Stdio};

use parking_lot::Mutex;

use crate::failure::{LabError, LabResult, ensure};
use crate::interrupt;
use crate::netns::run;

/// Saved images, which can be loaded into any number of labs. The file has no name, so nothing of it outlives this process.
pub struct ImageArchive {
    names: Vec<String>,
    file: File,
    /// `docker save`, until somebody has waited for it.
    saving: Mutex<Option<DockerCall>>,
}

/// A running `docker`, and its error output.
struct DockerCall {
    child: Child,
    errors: File,
}

impl ImageArchive {
    /// Pulls the images that this machine lacks, and begins to save all of them in the background.
    ///
    /// # Errors
    /// When this machine's Docker cannot provide an image.
    pub fn save(names: &[String]) -> LabResult<Self> {
        let file = tempfile::tempfile()?;
        let mut saving = None;
        if !names.is_empty() {
            names.iter().try_for_each(|name| pull_if_missing(name))?;
            saving = Some(DockerCall::spawn(docker().args(["save", "--"]).args(names).stdout(file.try_clone()?))?);
        }
        Ok(Self { names: names.to_vec(), file, saving: Mutex::new(saving) })
    }

    /// A line for the timeline; `None` if there are no images.
    pub(crate) fn description(&self) -> Option<String> {
        (!self.names.is_empty()).then(|| format!("loaded {}", self.names.join(", ")))
    }

    /// Loads the images into the engines at these URLs, all at once.
    pub(crate) fn load(&self, engines: &[String]) -> LabResult<()> {
        if self.names.is_empty() {
            return Ok(());
        }
        ensure(!engines.is_empty(), || "this lab has no engines to load images into".to_owned())?;
        self.saving.lock().take().map_or(Ok(()), |call| call.wait("the images cannot be saved"))?;
        let mut calls = Vec::new();
        for url in engines {
            // Each reader needs a position of its own.
            let archive = File::open(format!("/proc/self/fd/{}", self.file.as_raw_fd()))?;
            calls.push(DockerCall::spawn(docker().args(["--host", url, "load"]).stdin(archive).stdout(Stdio::null()))?);
        }
        calls.into_iter().try_for_each(|call| call.wait("the images cannot be loaded"))
    }
}

impl DockerCall {
    fn spawn(command: &mut Command) -> LabResult<Self> {
        let errors = tempfile::tempfile()?;
        Ok(Self { child: command.stderr(errors.try_clone()?).spawn()?, errors })
    }

    fn wait(mut self, failure: &str) -> LabResult<()> {
        if interrupt::wait(&mut self.child, None)?.success() {
            return Ok(());
        }
        let mut errors = String::new();
        self.errors.rewind()?;
        self.errors.read_to_string(&mut errors)?;
        Err(LabError::new(format!("{failure}: {}", errors.trim())))
    }
}

impl Drop for DockerCall {
    fn drop(&mut self) {
        // It has usually ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn docker() -> Command {
    let mut docker = Command::new("docker");
    docker.stdin(Stdio::null());
    docker
}

fn pull_if_missing(image: &str) -> LabResult<()> {
    if run(docker().args(["image", "inspect", "--", image])).is_ok() {
        return Ok(());
    }
    let failure = format!("this machine's Docker has no image {image}; pull or build it there first");
    DockerCall::spawn(docker().args(["pull", "--", image])).map_err(|error| error.while_doing(&failure))?.wait(&failure)
}
