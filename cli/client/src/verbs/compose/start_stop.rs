//! `stop`, `start`, `restart`, `kill`, `rm` and `down`: the verbs that end or bring back what `up` has made.

use skein_compose::plan::{self, Along, DockerContainer, Here, ServiceSource, Step};
use skein_compose::progress::{self, Stage};
use skein_compose::{Cluster, Options, Record};

use super::up::{self, ProgressMode};
use super::{Disk, cp_top_kill, docker, images, load, logs, note, refusal, steps, warn};
use crate::args::compose::{DownFlags, Ending, KillFlags, RmFlags};
use crate::client::Client;
use crate::failure::Failure;
use crate::verbs::{image, status, undo};

/// A project in the cluster, and where its verb was typed.
pub(super) struct Typed<'a> {
    pub(super) client: &'a Client,
    pub(super) options: &'a Options,
    pub(super) name: String,
    pub(super) cluster: Cluster,
    pub(super) progress: ProgressMode,
}

/// What a [`Here`] refers to.
struct Computer {
    record: Record,
    machine: Option<String>,
    hostname: String,
}

impl Computer {
    fn here<'a>(&'a self, options: &Options, docker: &'a [DockerContainer]) -> Here<'a> {
        let folder = skein_compose::folder(options, &Disk);
        let machine = self.machine.as_deref();
        Here { record: &self.record, files: &Disk, machine, hostname: &self.hostname, folder, docker }
    }
}

/// Fails if a service that was told to end may still write to its data, on a machine that is away.
fn unconfirmed(away: &[(String, String)]) -> Result<(), Failure> {
    let places = Vec::from_iter(away.iter().map(|(service, machine)| format!("{service} on {machine}"))).join(" and ");
    if away.is_empty() {
        return Ok(());
    }
    Err(Failure::new(format!("{places} may still run: that machine cannot be reached"))
        .next("it ends as soon as the machine is back; skein status shows when that is"))
}

impl Typed<'_> {
    async fn computer(&self) -> Result<Computer, Failure> {
        let unknown = || Record { project: self.name.clone(), ..Record::default() };
        Ok(Computer {
            record: self.cluster.record(&self.name)?.unwrap_or_else(unknown),
            machine: up::machine(self.client, &status::read(self.client).await?),
            hostname: up::hostname()?,
        })
    }

    /// The services that the verb means; there may be none. As in Docker, `-p` without `-f` reads no files.
    fn select(&self, named: &[String], along: Along) -> Result<Vec<String>, Failure> {
        let options = Options { services: named.to_vec(), ..self.options.clone() };
        let has_files =
            (options.name.is_none() || !options.files.is_empty()) && skein_compose::folder(&options, &Disk).is_some();
        let loaded = has_files.then(|| skein_compose::load(&options, &Disk));
        let source = match &loaded {
            None => ServiceSource::Name,
            Some(Ok(project)) => ServiceSource::Files(project),
            Some(Err(problems)) => {
                // A wrong name is told below, with what the cluster has.
                let first = problems.first().filter(|_| named.is_empty());
                first.into_iter().for_each(|why| warn(format!("the profiles are those of the last up, since: {why}")));
                ServiceSource::Profiles(&options.profiles)
            }
        };
        Ok(plan::select(&self.cluster, source, named, along)?)
    }

    /// Says which of these services run with files that have been edited since.
    pub(super) async fn warn_of_edits(&self, services: &[String]) {
        // A warning that cannot be found out is no reason to refuse the verb.
        if self.cluster.has_copies()
            && let Ok(computer) = self.computer().await
        {
            plan::outdated(&self.cluster, services, &computer.here(self.options, &[])).iter().for_each(warn);
        }
    }

    /// Those of these services whose containers have ended by themselves.
    fn ended(&self, services: &[String]) -> Result<Vec<String>, Failure> {
        let all = progress::services(&self.cluster, services)?.into_iter();
        Ok(all.filter(|one| matches!(one.state, Stage::Completed | Stage::Failed)).map(|one| one.service).collect())
    }

    /// Does steps that end containers, and keeps the end of their logs.
    async fn end(&mut self, services: &[String], planned: &[Step], timeout: Option<u32>) -> Result<(), Failure> {
        if services.is_empty() {
            return Ok(());
        }
        let before = self.cluster.clone();
        let ending = steps::end(self.client, &mut self.cluster, planned, timeout);
        Box::pin(logs::keep(self.client, &before, services, ending)).await
    }

    pub(super) async fn stop(&mut self, which: &Ending) -> Result<(), Failure> {
        let services = self.select(&which.services, Along::Nothing)?;
        if services.is_empty() {
            return Ok(());
        }
        self.stop_services(&services, which.timeout).await
    }

    /// Stops the services of all profiles.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only migrate needs it"))]
    pub(super) async fn stop_all(&mut self) -> Result<(), Failure> {
        let services = plan::select(&self.cluster, ServiceSource::Name, &[], Along::Nothing)?;
        if services.is_empty() { Ok(()) } else { self.stop_services(&services, None).await }
    }

    async fn stop_services(&mut self, services: &[String], timeout: Option<u32>) -> Result<(), Failure> {
        let planned = plan::stop(&self.cluster, services)?;
        let away = progress::out_of_reach(&self.cluster, &plan::ended_workloads(&planned));
        self.end(services, &planned, timeout).await?;
        unconfirmed(&away)
    }

    /// `start`, and with `restarts` `restart`. With `wait` the services must become healthy.
    pub(super) async fn start(
        &mut self,
        which: &Ending,
        along: Along,
        restarts: bool,
        wait: bool,
    ) -> Result<(), Failure> {
        let services = self.select(&which.services, along)?;
        if !restarts && self.cluster.is_empty() {
            return Err(Failure::new("there is no container to start").next("skein compose up makes them"));
        } else if services.is_empty() {
            return Ok(());
        }
        let computer = self.computer().await?;
        let containers = docker::containers().await.map_err(|error| image::no_docker(&error))?;
        let planned = plan::start(&self.cluster, &services, restarts, &computer.here(self.options, &containers));
        let planned = planned.map_err(|problems| refusal(&problems))?;
        planned.warnings.iter().for_each(warn);
        if computer.machine.is_some() && computer.machine == computer.record.home {
            #[cfg(target_os = "linux")]
            super::migrate::warn_of_changed_originals(&self.cluster);
        }
        let ending = if restarts { services.clone() } else { self.ended(&services)? };
        self.end(&ending, &planned.ending, which.timeout).await?;
        Box::pin(super::edits::before(self.client, &mut self.cluster, (&self.name, &services), &planned.starting))
            .await?;
        up::wait(self.client, &mut self.cluster, &services, wait, None, self.progress).await
    }

    /// As in Docker, a service that is killed stays stopped whatever its `restart` says.
    pub(super) async fn kill(&mut self, flags: &KillFlags) -> Result<(), Failure> {
        if matches!(flags.signal.to_uppercase().as_str(), "KILL" | "SIGKILL" | "9") {
            return self.stop(&Ending { timeout: Some(0), services: flags.services.clone() }).await;
        }
        let services = self.select(&flags.services, Along::Nothing)?;
        self.warn_of_edits(&services).await;
        cp_top_kill::signal(self.client, &self.cluster, &services, &flags.signal).await
    }

    pub(super) async fn rm(&mut self, flags: &RmFlags) -> Result<(), Failure> {
        if flags.stop {
            self.stop(&Ending { timeout: None, services: flags.services.clone() }).await?;
            self.cluster = super::read(self.client, &self.name).await?;
        }
        let services = self.select(&flags.services, Along::Nothing)?;
        let planned = if services.is_empty() { Vec::new() } else { plan::rm(&self.cluster, &services, flags.volumes)? };
        if planned.is_empty() {
            note("No service is stopped.");
            return Ok(());
        }
        let removed = Vec::from_iter(planned.iter().filter_map(Step::removed)).join(", ");
        undo::confirm(&format!("Remove {removed}?"), flags.force)?;
        steps::run(self.client, &mut self.cluster, &planned).await
    }

    pub(super) async fn down(&mut self, flags: &DownFlags) -> Result<(), Failure> {
        let Computer { machine, hostname, .. } = self.computer().await?;
        let request = plan::DownRequest {
            project: self.name.clone(),
            services: flags.which.services.clone(),
            volumes: flags.volumes,
            remove_orphans: flags.remove_orphans,
            computer: machine.unwrap_or(hostname),
        };
        let planned =
            plan::down(self.options, &Disk, &self.cluster, &request).map_err(|problems| refusal(&problems))?;
        // Only the files tell which images were built.
        let project = flags.rmi.as_ref().map(|_| load(self.options, &request.services)).transpose()?;
        planned.notes.iter().for_each(note);
        let away = progress::out_of_reach(&self.cluster, &plan::ended_workloads(&planned.steps));
        steps::end(self.client, &mut self.cluster, &planned.steps, flags.which.timeout).await?;
        unconfirmed(&away)?;
        let Some(project) = project else { return Ok(()) };
        images::remove(self.client, &project, &request.services, flags.rmi.as_deref() == Some("all")).await
    }
}
