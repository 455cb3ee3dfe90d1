//! `compose migrate`: stops a project, has its data copied into replicated claims, and starts it on those. The rules are in
//! `skein_compose::plan`.
//!
//! The record is written before anything stops, and says what to start again. A failure does that, unless a new container has run: from
//! then on the claims have the newest data.

mod address;
mod back;
mod handover;
mod machine;
mod own_files;
mod report;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use skein_compose::address::{COMMAND, Choice, is_balancer};
use skein_compose::plan::{self, DownRequest, MigrateRequest, Migration, Part, Request, Up};
use skein_compose::progress::{self, Stage};
use skein_compose::{Cluster, Migrating, Options, Problem, Project, Record, note_beside, path_of};
use skein_values::volumes::{ConvertRequest, FillRequest};

use self::address::Offer;
pub(super) use self::machine::warn_of_changed_originals;
use super::address::Stored;
use super::start_stop::Typed;
use super::up::{self, ProgressMode};
use super::{Disk, config_ps, docker, load, note, read, refusal, steps, verdict, warn};
use crate::args::compose::{Deploying, Ending};
use crate::args::migrate::MigrateFlags;
use crate::client::Client;
use crate::docker_user::OwnerRules;
use crate::failure::Failure;
use crate::verbs::undo::confirm;
use crate::verbs::volume::convert;
use crate::verbs::{image, status};

/// How long the end of `migrate` waits for copies that move to where the others of their service are.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs `migrate`.
///
/// # Errors
/// When something stands in its way, the user does not agree, or a step fails.
pub(super) async fn run(
    client: Result<Client, Failure>,
    options: &Options,
    flags: &MigrateFlags,
    progress: ProgressMode,
) -> Result<(), Failure> {
    if flags.dry_run && !flags.back {
        return Box::pin(report::dry_run(client.ok(), options, flags)).await;
    }
    let client = client?;
    if client.remote().is_some() {
        return Err(Failure::new("migrate copies files of the machine that it is typed on, so it takes no kubeconfig")
            .next("on the project's machine, in its folder: sudo skein compose migrate"));
    }
    let request = Request { is_migrating: true, ..up::request(Some(status::read(&client).await?.machine))? };
    if flags.back {
        return Box::pin(back::run(&client, options, flags, request, progress)).await;
    }
    let name = skein_compose::name(options, &Disk).map_err(|problems| refusal(&problems))?;
    let mut cluster = read(&client, &name).await?;
    verdict::add_forecasts(&client, &mut cluster).await;
    let before = Running::of(&cluster, &name).await?;
    let (project, services) = load_with(options, &before)?;
    let deploying = flags.deploying();
    let request = Request { services, ..request };
    let mover = Mover { client: &client, options, project: &project, deploying: &deploying, request, progress };
    Box::pin(mover.run(cluster, flags, before)).await
}

/// What of a project runs, or ran before a migration that was interrupted.
struct Running {
    /// Its containers and services. The claims are those of that migration.
    migrating: Migrating,
    /// The services of Docker's containers.
    in_docker: BTreeSet<String>,
    /// Whether any of those runs now.
    has_containers: bool,
}

impl Running {
    async fn of(cluster: &Cluster, project: &str) -> Result<Self, Failure> {
        let mut migrating = cluster.record(project)?.and_then(|record| record.migrating).unwrap_or_default();
        let mut containers = docker::containers().await.map_err(|error| image::no_docker(&error))?;
        containers.retain(|one| one.project.as_deref() == Some(project));
        migrating.containers.extend(containers.iter().filter(|one| one.is_running).map(|one| one.name.clone()));
        let runs = |stage: Stage| !matches!(stage, Stage::Stopped | Stage::Completed | Stage::Failed);
        let services = progress::services(cluster, &[])?.into_iter();
        migrating.services.extend(services.filter(|one| runs(one.state)).map(|one| one.service));
        let ran = containers.iter().filter(|one| migrating.containers.contains(&one.name));
        let in_docker = ran.filter_map(|one| one.service.clone()).collect();
        Ok(Running { migrating, in_docker, has_containers: containers.iter().any(|one| one.is_running) })
    }
}

/// The project, and the services to start: those of `up`, and those of other profiles that run.
fn load_with(options: &Options, running: &Running) -> Result<(Project, Vec<String>), Failure> {
    let usual = load(options, &[])?;
    let all = running.in_docker.iter().chain(&running.migrating.services);
    let more = Vec::from_iter(all.filter(|name| usual.inactive.contains(*name)).cloned());
    if more.is_empty() {
        return Ok((usual, Vec::new()));
    }
    let options = Options { services: more.clone(), ..options.clone() };
    let project = skein_compose::load(&options, &Disk).map_err(|problems| refusal(&problems))?;
    Ok((project, [usual.services(), more].concat()))
}

/// Plans, with what this machine has. `foreign`: the host paths of other namespaces' pods.
async fn plan(
    (options, project): (&Options, &Project),
    cluster: &Cluster,
    flags: &MigrateFlags,
    request: &Request,
    foreign: &[(String, PathBuf)],
) -> Result<Migration, Failure> {
    // Only paths are read from it, and a profile that is never used need not load.
    let whole = skein_compose::load(&Options { profiles: vec!["*".to_owned()], ..options.clone() }, &Disk).ok();
    let mount_points = machine::mount_points(&request.docker_volumes).await?;
    let firewall = OwnerRules::read().await;
    let request = MigrateRequest {
        up: request,
        whole: whole.as_ref(),
        keep: &flags.keep_path,
        max_bytes: flags.max_size,
        foreign,
        mount_points: &mount_points,
        survey: &machine::contents,
    };
    let mut planned = plan::migrate(project, &Disk, cluster, &request).map_err(|problems| refusal(&problems))?;
    let has_peers = cluster.all("Node").count() > 1;
    planned.warnings.extend(firewall.iter().flat_map(|rules| rules.warnings(has_peers)).map(Problem::plain));
    Ok(planned)
}

/// Plans the `up` that follows the copying, when the project's own containers have stopped.
fn plan_start(project: &Project, planned: &Migration, mut request: Request) -> Result<Up, Vec<Problem>> {
    let is_own = |one: &plan::DockerContainer| one.project.as_ref() == Some(&project.name);
    let has_ports = request.docker_containers.iter().any(|one| is_own(one) && one.is_running);
    request.docker_containers.retain(|one| !is_own(one));
    let listens = |address: &str, port, protocol: &str| !has_ports && up::listens(address, port, protocol);
    plan::up(project, &Disk, &planned.after, &request, &listens)
}

struct Mover<'a> {
    client: &'a Client,
    options: &'a Options,
    project: &'a Project,
    deploying: &'a Deploying,
    request: Request,
    progress: ProgressMode,
}

impl Mover<'_> {
    async fn run(&self, mut cluster: Cluster, flags: &MigrateFlags, before: Running) -> Result<(), Failure> {
        let Mover { client, project, .. } = *self;
        let old = cluster.record(&project.name)?;
        let earlier = &before.migrating;
        let is_current = || !before.has_containers && machine::are_unchanged(&cluster, &earlier.claims);
        if earlier.is_copied && (plan::mounts_any(&cluster, &earlier.claims) || is_current()) {
            note("A migration was interrupted after all was copied, and is finished now.");
            self.start().await?;
            return self.finish().await;
        }
        let leftovers = cluster.take_claims(&earlier.claims);
        let request = up::complete(project, self.deploying, self.request.clone(), &cluster).await?;
        let request = Box::pin(up::with_images(client, project, self.deploying, request, &cluster)).await?;
        let foreign = machine::foreign_paths(client, &cluster.namespace, &request).await?;
        let planned = plan((self.options, project), &cluster, flags, &request, &foreign).await?;
        let objects = Box::pin(self.check(&planned, request)).await?.translation.objects;
        report::print(&planned, &project.name)?;
        if !leftovers.is_empty() {
            note("A migration was interrupted. What it has copied goes to the trash, and all is copied again.");
        } else if planned.parts.is_empty()
            && planned.conversions.is_empty()
            && !before.has_containers
            && !cluster.is_empty()
        {
            note("There is nothing to move.");
            flags.address.iter().for_each(|_| warn(format!("--address has no effect; type: {COMMAND}")));
            return Ok(());
        }
        handover::announce(&project.name).await?;
        let offer = Offer { client, cluster: &cluster, objects: &objects, stored: Stored::read(client).await? };
        let address =
            offer.choose(flags, planned.record.address.map_or(Choice::None, Choice::Address)).await?.address();
        confirm(&format!("Stop {}, copy its data, and start it on the copies?", project.name), flags.yes)?;
        if let Some(address) = address {
            super::address::reserve(client, address, &objects).await?;
        }
        let claims = planned.parts.iter().map(name_of).chain(earlier.claims.iter().cloned()).collect();
        let migrating = Migrating { claims, is_copied: false, ..before.migrating };
        let mut record = Record { migrating: Some(migrating.clone()), address, ..planned.record.clone() };
        self.save(&record).await?;
        let moved = async {
            steps::remove_all(client, &leftovers).await?;
            Box::pin(self.copy(&planned, &migrating, &mut record)).await?;
            Box::pin(self.start()).await
        };
        let outcome = tokio::select! {
            outcome = moved => outcome,
            _ = tokio::signal::ctrl_c() => Err(Failure::new("the migration was interrupted")),
        };
        match outcome {
            Ok(()) => self.finish().await,
            Err(failure) => Err(Box::pin(self.give_up(failure, &migrating, old, &record.parked)).await),
        }
    }

    /// Finds what would fail later: obstacles, too little room, and all that `up` refuses. Prints all that `up` would warn of.
    async fn check(&self, planned: &Migration, request: Request) -> Result<Up, Failure> {
        let Mover { client, project, .. } = *self;
        if planned.record.home != request.machine || planned.record.folder != project.folder {
            let home = planned.record.home.as_deref().unwrap_or("another machine");
            return Err(Failure::new(format!(
                "the project's data is in {} on {home}",
                planned.record.folder.display()
            ))
            .next("type this there"));
        } else if !planned.obstacles.is_empty() {
            return Err(refusal(&planned.obstacles));
        }
        machine::check_room(client, planned)?;
        machine::try_parts(client, planned).await?;
        for name in &planned.conversions {
            convert::convert(client, conversion(&planned.after, name, true)).await?;
        }
        let has_ports =
            request.docker_containers.iter().any(|one| one.is_running && one.project.as_ref() == Some(&project.name));
        let mut trial = plan_start(project, planned, request).map_err(|all| refusal(&all))?;
        if has_ports {
            // The cluster would warn of the project's own containers, which have these ports only until they stop.
            let balancers = trial.trials.extract_if(.., |one| is_balancer(one)).collect();
            up::try_out(client, &Up { trials: balancers, ..trial.clone() }).await?;
        }
        trial.trials.extend(planned.parts.iter().map(|part| part.claim.clone()));
        up::try_out(client, &trial).await?.iter().for_each(warn);
        trial.translation.warnings.iter().chain(&planned.warnings).for_each(warn);
        Ok(trial)
    }

    async fn save(&self, record: &Record) -> Result<(), Failure> {
        let secret = record.secret();
        Ok(self.client.apply(&path_of(&secret), &secret, false).await.map(drop)?)
    }

    async fn typed(&self) -> Result<Typed<'_>, Failure> {
        let cluster = read(self.client, &self.project.name).await?;
        Ok(Typed {
            client: self.client,
            options: self.options,
            name: self.project.name.clone(),
            cluster,
            progress: self.progress,
        })
    }

    /// Stops the project, and gives each claim its data.
    async fn copy(&self, planned: &Migration, migrating: &Migrating, record: &mut Record) -> Result<(), Failure> {
        note(format!("Stopping {}.", self.project.name));
        machine::stop_containers(&self.project.name, &migrating.containers).await?;
        self.typed().await?.stop_all().await?;
        for part in &planned.parts {
            Box::pin(self.fill(&planned.after.namespace, part)).await?;
        }
        for name in &planned.conversions {
            convert::convert(self.client, conversion(&planned.after, name, false)).await?;
            note(format!("The volume {name} is converted."));
        }
        let containers = docker::containers().await.map_err(|error| image::no_docker(&error))?;
        let own = containers.into_iter().filter(|one| one.returns && one.project.as_ref() == Some(&self.project.name));
        record.parked.extend(own.map(|one| one.name));
        record.migrating = Some(Migrating { is_copied: true, ..migrating.clone() });
        self.save(record).await
    }

    async fn fill(&self, namespace: &str, part: &Part) -> Result<(), Failure> {
        let (client, name) = (self.client, name_of(part));
        let modified_ms = machine::modified_ms(&part.path, u64::MAX)?;
        client.apply(&path_of(&part.claim), &part.claim, false).await?;
        let claim = format!("{namespace}/{name}");
        let request =
            FillRequest { namespace: namespace.to_owned(), name, path: modified_ms.map(|_| part.path.clone()) };
        machine::begin_fill(client, &json!(request)).await?;
        convert::await_data(client, &claim, &part.title).await?;
        client.patch(&path_of(&part.claim), &part.filled(modified_ms.unwrap_or(0))).await?;
        note(format!("{} is copied and compared.", part.title));
        Ok(())
    }

    async fn start(&self) -> Result<(), Failure> {
        let Mover { client, project, .. } = *self;
        let record = read(client, &project.name).await?.record(&project.name)?;
        machine::set_restart(&record.map(|record| record.parked).unwrap_or_default(), "no").await?;
        let (mut cluster, planned) =
            Box::pin(up::deploy(client, project, self.deploying, self.request.clone())).await?;
        up::wait(client, &mut cluster, &planned.services, false, None, self.progress).await
    }

    /// Ends the migration, whose claims have the newest data from now on.
    async fn commit(&self) -> Result<Cluster, Failure> {
        let cluster = read(self.client, &self.project.name).await?;
        let mut record =
            cluster.record(&self.project.name)?.ok_or_else(|| Failure::new("the project's record is gone"))?;
        for (claim, path) in cluster.moved_paths(&self.project.folder) {
            machine::write_note(&note_beside(&path), &format!("{}/{claim}", cluster.namespace));
        }
        let claims = record.migrating.take().map(|it| it.claims).unwrap_or_default();
        Box::pin(handover::complete(self.options, self.project, &cluster, &claims)).await;
        self.save(&record).await?;
        Ok(cluster)
    }

    async fn finish(&self) -> Result<(), Failure> {
        let cluster = self.commit().await?;
        for claim in cluster.claim_names() {
            convert::await_copies(self.client, &format!("{}/{claim}", cluster.namespace)).await?;
        }
        let here = self.request.machine.as_deref().unwrap_or("");
        let images = machine::await_images(self.client, self.project, here);
        crate::progress::during("copying the images to a second machine", images).await?;
        let settled = verdict::settled(self.client, &self.project.name, VERDICT_TIMEOUT);
        let cluster = crate::progress::during("waiting for the second copies", settled).await?;
        verdict::print(&cluster, &self.project.name, here)?;
        config_ps::warn_of_troubles(self.client, &cluster).await?;
        if !cluster.originals().is_empty() {
            note(
                "The originals stay, and get nothing that services write. Your edits of them arrive with up or restart.",
            );
            note("To go back to Docker: sudo skein compose migrate --back");
        }
        Ok(())
    }

    /// Has the project run as it did, unless a new container has run. Returns how the command fails.
    async fn give_up(
        &self,
        failure: Failure,
        migrating: &Migrating,
        old: Option<Record>,
        parked: &BTreeSet<String>,
    ) -> Failure {
        let outcome = async {
            let cluster = read(self.client, &self.project.name).await?;
            if plan::has_run_on(&cluster, &migrating.claims) {
                self.commit().await?;
                return Ok(
                    "the data has moved, and services have run on it; see skein compose logs, or go back with --back",
                );
            }
            machine::set_restart(parked, "always").await?;
            Box::pin(self.roll_back(cluster, migrating, old)).await?;
            Ok::<_, Failure>("the project runs again as it did, on its original data")
        };
        match outcome.await {
            Ok(next) => failure.next(next),
            Err(second) => {
                second.tell();
                failure.next("the original data is as it was; once the cause is gone, type this command again")
            }
        }
    }

    async fn roll_back(&self, mut cluster: Cluster, migrating: &Migrating, old: Option<Record>) -> Result<(), Failure> {
        let Mover { client, project, .. } = *self;
        let was_deployed = plan::mounts_any(&cluster, &migrating.claims);
        let was_dockers = migrating.services.is_empty() && !migrating.containers.is_empty();
        if was_deployed || was_dockers {
            let request = DownRequest { project: project.name.clone(), ..DownRequest::default() };
            let down = plan::down_whole(&cluster, &request)?;
            steps::run(client, &mut cluster, &down.steps).await?;
        }
        steps::remove_all(client, &cluster.take_claims(&migrating.claims)).await?;
        match old {
            Some(old) => self.save(&Record { migrating: None, ..old }).await?,
            None => {
                steps::delete(client, &Record { project: project.name.clone(), ..Record::default() }.secret()).await?;
            }
        }
        machine::start_containers(&migrating.containers).await?;
        let services = Vec::from_iter(migrating.services.iter().cloned());
        if services.is_empty() {
            Ok(())
        } else if was_deployed {
            let request = Request { services, ..self.request.clone() };
            Box::pin(up::deploy(client, project, self.deploying, request)).await.map(drop)
        } else {
            self.typed().await?.start(&Ending { timeout: None, services }, plan::Along::Nothing, false, false).await
        }
    }
}

fn name_of(part: &Part) -> String {
    part.claim["metadata"]["name"].as_str().into_iter().collect()
}

fn conversion(cluster: &Cluster, name: &str, dry_run: bool) -> ConvertRequest {
    let class = skein_values::volume_replicas::CLASS.to_owned();
    ConvertRequest { namespace: cluster.namespace.clone(), name: name.to_owned(), class, size: None, dry_run }
}
