//! `compose up`: plans, has the cluster try the objects, applies them, and waits.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use skein_compose::address::Choice;
use skein_compose::plan::{self, OldVolumes, Request, Up};
use skein_compose::progress::{self, Service, Stage};
use skein_compose::{Cluster, Options, Project, path_of};
use skein_status::Status;
use tokio::time::{Instant, sleep};

use super::steps::{self, ASK_EVERY};
use super::{Disk, address, config_ps, content_ids, docker, images, logs, note, read, refresh, refusal, verdict, warn};
use crate::args::compose::{Deploying, LogsFlags, UpFlags};
use crate::client::{Client, ClientError};
use crate::failure::Failure;
use crate::screen::Screen;
use crate::table::Table;
use crate::verbs::volume::convert;
use crate::verbs::{image, status};

/// How long `up` waits while nothing at all changes, unless a Job that others need runs.
pub(super) const STANDSTILL_LIMIT: Duration = Duration::from_secs(900);
/// How long the log of a container that has exited may be read before its pod is stopped.
const LAST_LINES: Duration = Duration::from_secs(2);
/// For how long what was read of the cluster and of Docker is planned with. A build or a pull takes longer.
const FRESH_FOR: Duration = Duration::from_secs(2);
/// The exit code after Ctrl-C.
pub(super) const INTERRUPTED: u8 = 130;

/// How progress is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProgressMode {
    /// Drawn in place, on stdout.
    Table,
    /// A line for each change, on stderr.
    Lines,
    Nothing,
}

/// Runs `up`.
///
/// # Errors
/// When the project is refused, or a service does not come up.
pub(super) async fn up(
    client: &Client,
    options: &Options,
    flags: &UpFlags,
    shown: ProgressMode,
) -> Result<(), Failure> {
    let project = &super::load_to_deploy(client, options, &flags.creating.services).await?;
    let status = status::read(client).await?;
    let judge = flags.exit_code_from.as_deref();
    if let Some(name) = judge.filter(|name| !project.select(&flags.creating.services, false).contains(*name)) {
        return Err(Failure::usage(format!("--exit-code-from: {name} is not among the services")).next("name it too"));
    }
    let aborts = flags.abort_on_container_exit || judge.is_some();
    let request = Request {
        services: flags.creating.services.clone(),
        scale: flags.creating.scale.iter().cloned().collect(),
        // Else the code of an earlier run would pass for that of this one.
        force_recreate: flags.creating.force_recreate || aborts,
        no_recreate: flags.creating.no_recreate,
        recreate_deps: flags.always_recreate_deps,
        renew_unnamed: flags.renew_anon_volumes,
        no_start: flags.no_start,
        ..request(machine(client, &status))?
    };
    let (mut cluster, planned) = Box::pin(deploy(client, project, &flags.creating.deploying, request)).await?;
    if flags.no_start {
        return Ok(());
    }
    let config = project.config(&[]);
    let attached = planned.services.iter().filter(|name| config["services"][name.as_str()]["attach"] != false);
    let following = LogsFlags {
        follow: true,
        is_present_only: true,
        services: attached.cloned().collect(),
        ..LogsFlags::default()
    };
    let watch = async {
        let limit = flags.wait_timeout.filter(|seconds| *seconds > 0).map(Duration::from_secs);
        wait(client, &mut cluster, &planned.services, flags.wait, limit, shown).await?;
        cluster = verdict::settled(client, &project.name, verdict::UP_TIMEOUT).await?;
        verdict::print(&cluster, &project.name, &answering(&cluster, &status))?;
        config_ps::warn_of_troubles(client, &cluster).await?;
        if aborts {
            let (named, mut seen) = (Vec::from_iter(project.select(&flags.creating.services, false)), cluster.clone());
            let shown = Box::pin(logs::logs(client, &mut cluster, &following));
            let ended = Box::pin(abort(client, &mut seen, &named, &planned.services, judge));
            let ((), outcome) = futures::future::try_join(shown, ended).await?;
            return outcome.map_or(Ok(()), Err);
        }
        if flags.detach || flags.wait || following.services.is_empty() {
            return Ok(());
        }
        logs::logs(client, &mut cluster, &following).await
    };
    tokio::select! {
        outcome = Box::pin(watch) => outcome,
        _ = tokio::signal::ctrl_c() => {
            note("The services go on. To end them: skein compose down");
            Err(Failure::exit(INTERRUPTED))
        }
    }
}

/// Stops `all` once one of `named` has exited. Returns how the command fails, after the logs have ended.
async fn abort(
    client: &Client,
    cluster: &mut Cluster,
    named: &[String],
    all: &[String],
    judge: Option<&str>,
) -> Result<Option<Failure>, Failure> {
    let (first, code) = loop {
        let mut exits = progress::exits(cluster, named, judge)?;
        exits.sort_by_key(|exit| (Some(exit.0.as_str()) != judge, exit.1 == 0));
        if let Some(exit) = exits.into_iter().next() {
            break exit;
        }
        sleep(ASK_EVERY).await;
        refresh(client, cluster).await?;
    };
    sleep(LAST_LINES).await;
    note(format!("{first} exited with {code}, so all services stop."));
    refresh(client, cluster).await?;
    let planned = plan::stop(cluster, all)?;
    Box::pin(steps::run(client, cluster, &planned)).await?;
    Ok(match judge.filter(|judge| *judge != first) {
        Some(judge) => Some(Failure::new(format!("{judge} was stopped before it had an exit code"))),
        None => (code != 0).then(|| Failure::exit(code)),
    })
}

/// This computer's name, in small letters and without its domain.
pub(super) fn hostname() -> Result<String, Failure> {
    let name = crate::platform::hostname().map_err(|error| Failure::new(format!("this computer's name: {error}")))?;
    Ok(name.split('.').next().unwrap_or("").to_lowercase())
}

/// The node that this computer is. A kubeconfig does not tell, so then one must have both its name and its address.
pub(super) fn machine(client: &Client, status: &Status) -> Option<String> {
    if client.remote().is_none() {
        return Some(status.machine.clone());
    }
    let name = hostname().ok()?;
    let address: SocketAddr = status.machines.iter().find(|machine| machine.name == name)?.api.parse().ok()?;
    UdpSocket::bind((address.ip(), 0)).is_ok().then_some(name)
}

/// Who asks, and where.
pub(super) fn request(machine: Option<String>) -> Result<Request, Failure> {
    let mut random = [0_u8; 16];
    getrandom::fill(&mut random).map_err(|error| Failure::new(format!("there are no random numbers: {error}")))?;
    Ok(Request {
        machine,
        hostname: hostname()?,
        user: ["SUDO_USER", "USER", "USERNAME"]
            .into_iter()
            .find_map(|name| std::env::var(name).ok())
            .unwrap_or_else(|| "somebody".to_owned()),
        now_s: SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs()),
        random: format!("{:032x}", u128::from_le_bytes(random)),
        ..Request::default()
    })
}

/// Whether a program of this computer has a port.
pub(super) fn listens(address: &str, port: u16, protocol: &str) -> bool {
    let error = match protocol {
        "TCP" => TcpListener::bind((address, port)).err(),
        "UDP" => UdpSocket::bind((address, port)).err(),
        _ => None,
    };
    error.is_some_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// Adds the flags to a request, and what this computer's Docker has.
pub(super) async fn complete(
    project: &Project,
    flags: &Deploying,
    request: Request,
    cluster: &Cluster,
) -> Result<Request, Failure> {
    let is_new = cluster.record(&project.name)?.is_none();
    Ok(Request {
        no_deps: flags.no_deps,
        home: flags.home.clone(),
        address: flags.address,
        adopt: flags.adopt,
        replicated: flags.replicated,
        ignore: flags.ignore.clone(),
        remove_orphans: flags.remove_orphans,
        old_volumes: match (flags.import_volumes, flags.empty_volumes) {
            (true, _) => OldVolumes::Import,
            (_, true) => OldVolumes::Leave,
            _ => OldVolumes::Ask,
        },
        docker_volumes: images::docker_volumes(project, flags.import_volumes, is_new).await?,
        docker_containers: docker::containers().await.map_err(|error| image::no_docker(&error))?,
        docker_networks: super::neighbours::docker_networks(project).await.map_err(|error| image::no_docker(&error))?,
        shared: flags.share_path.clone(),
        ..request
    })
}

/// Pulls and builds, and adds to a request what the images are.
pub(super) async fn with_images(
    client: &Client,
    project: &Project,
    flags: &Deploying,
    mut request: Request,
    cluster: &Cluster,
) -> Result<Request, Failure> {
    let mut record = cluster.record(&project.name)?;
    let chosen = project.images(&project.select(&request.services, !request.no_deps));
    request.images = Box::pin(images::provide(client, project, &chosen, flags, record.as_ref())).await?;
    request.renewed_images = images::asked_anew(&chosen, flags);
    record.iter_mut().for_each(|record| drop(record.release(&request.renewed_images)));
    request.pulled = Box::pin(content_ids::pulled(client, &cluster.namespace, request.images.keys())).await;
    let may_pull = flags.pull.as_deref() != Some("never");
    request.programs = Box::pin(content_ids::current(client, cluster, &chosen, may_pull)).await?;
    let mut known = request.images.clone();
    known.extend(request.programs.iter().filter_map(|(name, program)| Some((name.clone(), program.clone()?))));
    request.declared = Box::pin(images::declared(client, &cluster.namespace, &chosen, &known, record.as_ref())).await;
    Ok(request)
}

/// Makes the cluster as the files say. All that can be refused is refused before the first service changes.
pub(super) async fn deploy(
    client: &Client,
    project: &Project,
    flags: &Deploying,
    request: Request,
) -> Result<(Cluster, Up), Failure> {
    let begun = Instant::now();
    let mut cluster = read(client, &project.name).await?;
    let request = complete(project, flags, request, &cluster).await?;
    // What the files alone rule out is refused before a long build.
    plan::up(project, &Disk, &cluster, &request, &listens).map_err(|all| refusal(&all))?;
    let mut request = Box::pin(with_images(client, project, flags, request, &cluster)).await?;
    if begun.elapsed() > FRESH_FOR {
        cluster = read(client, &project.name).await?;
        request.docker_containers = docker::containers().await.map_err(|error| image::no_docker(&error))?;
    }
    let planned = plan::up(project, &Disk, &cluster, &request, &listens).map_err(|all| refusal(&all))?;
    planned.translation.warnings.iter().for_each(warn);
    if request.old_volumes != plan::OldVolumes::Leave {
        refuse_half_converted(client, &cluster, &planned).await?;
    }
    warn_of_data(client, project, &cluster, &request, &planned).await?;
    try_out(client, &planned).await?;
    if let Some(Choice::Address(chosen)) = flags.address {
        address::Stored::read(client).await?.check(client, &cluster, chosen, &planned.translation.objects).await?;
        address::reserve(client, chosen, &planned.translation.objects).await?;
    }
    if !request.is_for_run {
        Box::pin(super::homecoming::for_up(client, &mut cluster, (&project.name, &planned.services), &request)).await?;
    }
    Box::pin(super::edits::before(client, &mut cluster, (&project.name, &planned.services), &planned.steps)).await?;
    Ok((cluster, planned))
}

/// A claim is gone for a moment while it is converted. If that was interrupted, an empty one must not take its name.
async fn refuse_half_converted(client: &Client, cluster: &Cluster, planned: &Up) -> Result<(), Failure> {
    for name in plan::recreated_claims(cluster, &planned.steps) {
        if convert::is_interrupted(client, &cluster.namespace, name).await? {
            let claim = format!("{}/{name}", cluster.namespace);
            return Err(Failure::new(format!("the conversion of the volume {name} was interrupted"))
                .next(format!("finish it with skein volume convert {claim} --to copies (or local); to give its data up, add --empty-volumes")));
        }
    }
    Ok(())
}

/// Says which edits of moved folders no service sees, and which updates no undo will take back with their data.
async fn warn_of_data(
    client: &Client,
    project: &Project,
    cluster: &Cluster,
    request: &Request,
    planned: &Up,
) -> Result<(), Failure> {
    let Some(record) = cluster.record(&project.name)? else { return Ok(()) };
    if request.machine.is_some() && request.machine == record.home {
        #[cfg(target_os = "linux")]
        super::migrate::warn_of_changed_originals(cluster);
    }
    let claims = plan::updated_claims(cluster, &planned.steps);
    if !claims.is_empty() {
        let used = convert::usage(client, &cluster.namespace, "").await?.items;
        used.iter().filter(|one| claims.contains(&one.name.as_str())).filter_map(|one| one.warning()).for_each(warn);
    }
    Ok(())
}

/// Has the cluster try the objects, and returns its warnings.
pub(super) async fn try_out(client: &Client, planned: &Up) -> Result<Vec<String>, Failure> {
    if let Some(namespace) = &planned.namespace
        && matches!(client.get(&path_of(namespace)).await, Err(ClientError::Refused { code: 404, .. }))
    {
        client.apply(&path_of(namespace), namespace, false).await?;
    }
    let mut refusals = Vec::new();
    let mut warnings = Vec::new();
    for object in &planned.trials {
        match client.apply(&path_of(object), object, true).await {
            Ok(more) => warnings.extend(more),
            Err(ClientError::Refused { code: 400 | 403 | 422, message, .. }) => refusals.push(message),
            Err(error) => return Err(error.into()),
        }
    }
    if refusals.is_empty() { Ok(warnings) } else { Err(refusal(&refusals)) }
}

/// Shows how far the services are, until all run, or with `healthy` until all are healthy.
pub(super) async fn wait(
    client: &Client,
    cluster: &mut Cluster,
    named: &[String],
    healthy: bool,
    limit: Option<Duration>,
    progress: ProgressMode,
) -> Result<(), Failure> {
    let (begun, mut changed, mut screen) = (Instant::now(), Instant::now(), Screen::stdout());
    let mut known: BTreeMap<String, (String, Stage, Instant)> = BTreeMap::new();
    let mut was_mixed: BTreeMap<String, bool> = BTreeMap::new();
    loop {
        refresh(client, cluster).await?;
        let services = progress::services(cluster, named)?;
        if progress == ProgressMode::Table {
            screen.draw(&lines(&services))?;
        }
        let mut open = Vec::new();
        for service in &services {
            let new = || (String::new(), service.state, Instant::now());
            let (words, stage, since) = known.entry(service.service.clone()).or_insert_with(new);
            if *stage != service.state {
                (*stage, *since) = (service.state, Instant::now());
            }
            if *words != service.status {
                words.clone_from(&service.status);
                changed = Instant::now();
                if progress == ProgressMode::Lines {
                    note(format!("{}: {}", service.service, service.status));
                }
            }
            let next = format!("see: skein compose logs {}", service.service);
            // What runs after a rollback is not what was asked for.
            if was_mixed.insert(service.service.clone(), service.is_mixed) == Some(false) && service.is_mixed {
                let what = format!("{} was rolled back, or changed by somebody else", service.service);
                return Err(Failure::new(what).next("see: skein history"));
            }
            if !service.is_up(healthy, since.elapsed().as_secs()).map_err(|why| Failure::new(why).next(next))? {
                open.push(service);
            }
        }
        let Some(first) = open.first() else { return Ok(()) };
        let is_stuck = changed.elapsed() > STANDSTILL_LIMIT && open.iter().all(|one| one.state != Stage::Running);
        if limit.map_or(is_stuck, |limit| begun.elapsed() > limit) {
            return Err(Failure::new(format!("{} is not up: {}", first.service, first.status))
                .next("the cluster keeps trying; see: skein compose ps"));
        }
        sleep(ASK_EVERY).await;
    }
}

fn lines(services: &[Service]) -> Vec<String> {
    let mut table = Table::new(&["SERVICE", "MACHINE", "STATUS"]);
    for service in services {
        let machines: Vec<&str> = service.containers.iter().map(|one| one.machine.as_str()).collect();
        table.rows.push(vec![service.service.clone(), machines.join(" "), service.status.clone()]);
    }
    table.lines()
}

/// The machine that answers. A user who may not read the Nodes gets its address, which the verdict could not look up.
fn answering(cluster: &Cluster, status: &Status) -> String {
    let machine = status.machines.iter().find(|machine| machine.name == status.machine);
    let address = machine.and_then(|machine| machine.api.parse::<SocketAddr>().ok());
    let address = address.filter(|_| cluster.address(&status.machine).is_none());
    address.map_or_else(|| status.machine.clone(), |address| address.ip().to_string())
}
