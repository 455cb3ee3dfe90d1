//! `compose build` and `compose pull`, and all else for which Docker's own program is run.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::process::Stdio;

use serde_json::Value;
use skein_compose::plan::DockerVolume;
use skein_compose::{Build, Declared, Image, Project, Record, familiar, hash, path_of, pulled};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::stock::Stock;
use super::{note, read, warn};
use crate::args::compose::{BuildFlags, Deploying};
use crate::client::{Client, ClientError};
use crate::failure::Failure;
use crate::verbs::image;

/// For an image's name, what has arrived under it.
type Arrived = BTreeMap<String, String>;

/// The flags of `pull`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pulling {
    pub(super) ignore_failures: bool,
    pub(super) ignore_buildable: bool,
    pub(super) quiet: bool,
}

/// What `docker` prints.
pub(super) async fn docker(args: &[&str]) -> io::Result<String> {
    let output = Command::new("docker").args(args).stdin(Stdio::null()).output().await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

/// The project's volumes in this computer's Docker. A computer without Docker has none.
pub(super) async fn docker_volumes(
    project: &Project,
    imports: bool,
    is_new: bool,
) -> Result<Vec<DockerVolume>, Failure> {
    let config = project.config(&[]);
    let all = config["volumes"].as_object().into_iter().flatten();
    let wanted: Vec<&str> = all.filter_map(|(_, volume)| volume["name"].as_str()).collect();
    let listed = match docker(&["volume", "ls", "--quiet"]).await {
        Ok(listed) => listed,
        Err(error) if imports => return Err(image::no_docker(&error).next("run this where docker volume ls works")),
        Err(error) => {
            if is_new && error.kind() != io::ErrorKind::NotFound {
                warn(format!(
                    "if Docker has volumes of this project, they are not seen; use sudo to import them: {error}"
                ));
            }
            return Ok(Vec::new());
        }
    };
    let mut all = unnamed_volumes(&project.name).await.map_err(|error| image::no_docker(&error))?;
    all.retain(|name, _| !wanted.contains(&name.as_str()));
    all.extend(listed.lines().filter(|name| wanted.contains(name)).map(|name| (name.to_owned(), None)));
    if imports && is_new && all.is_empty() {
        return Err(Failure::new(format!("this machine's Docker has none of the volumes of {}", project.name))
            .next("docker volume ls lists them; if the project had another name, give it with -p"));
    }
    let mut volumes = Vec::new();
    for (name, place) in all {
        let filter = format!("--filter=volume={name}");
        let users = docker(&["ps", "--format={{.Names}}", filter.as_str()]).await;
        let users = users.map_err(|error| image::no_docker(&error))?;
        volumes.push(DockerVolume { name, place, users: users.lines().map(str::to_owned).collect() });
    }
    Ok(volumes)
}

/// The volumes whose names Docker has chosen, each with its place. Only their containers tell whose they are.
async fn unnamed_volumes(project: &str) -> io::Result<BTreeMap<String, Option<String>>> {
    let (filter, mut all) = (format!("--filter=label=com.docker.compose.project={project}"), BTreeMap::new());
    let services = "--filter=label=com.docker.compose.oneoff=False";
    // The newest comes first, and a volume is shared only with containers that were made later.
    for id in docker(&["ps", "--all", "--quiet", filter.as_str(), services]).await?.lines() {
        let found: Value = serde_json::from_str(&docker(&["container", "inspect", id]).await?)?;
        let service = found[0]["Config"]["Labels"]["com.docker.compose.service"].as_str().unwrap_or("");
        for mount in found[0]["Mounts"].as_array().into_iter().flatten() {
            let is_chosen = |name: &&str| name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
            if let (Some(name), Some(path)) = (mount["Name"].as_str().filter(is_chosen), mount["Destination"].as_str())
            {
                all.insert(name.to_owned(), Some(format!("{service}:{path}")));
            }
        }
    }
    Ok(all)
}

/// An image's `VOLUME`s and exposed ports. The node has no login to a private registry, which this user's Docker may have.
async fn inspect(client: &Client, namespace: &str, one: &Image) -> Result<Declared, Failure> {
    let (name, policy) = (one.name.as_str(), if one.can_pull { "IfNotPresent" } else { "Never" });
    let told = image::fetch(client, namespace, name, policy).await;
    let failure = match told.map(|told| ["volumes", "ports"].map(|key| serde_json::from_value(told[key].clone()).ok()))
    {
        // A node of an earlier release does not tell the ports.
        Ok([Some(volumes), ports]) => return Ok(Declared { volumes, ports, ..Declared::default() }),
        Ok([None, _]) => Failure::new("this node has no engine that could tell"),
        Err(error) => error.failure,
    };
    let ask = ["image", "inspect", "--format={{json .Config}}", "--", name];
    let mut config = docker(&ask).await;
    if config.is_err() && one.can_pull && docker(&["pull", "--quiet", "--", name]).await.is_ok() {
        config = docker(&ask).await;
    }
    let config: Value = config.ok().and_then(|text| serde_json::from_str(&text).ok()).ok_or(failure)?;
    let keys = |of: &str| config[of].as_object().into_iter().flatten().map(|(key, _)| key.clone()).collect();
    Ok(Declared { volumes: keys("Volumes"), ports: Some(keys("ExposedPorts")), ..Declared::default() })
}

/// What the images declare of which the record does not know it, by service.
pub(super) async fn declared(
    client: &Client,
    namespace: &str,
    images: &[Image],
    arrived: &Arrived,
    record: Option<&Record>,
) -> BTreeMap<String, Declared> {
    let mut all = BTreeMap::<String, Declared>::new();
    for one in images {
        let name = familiar(&one.name);
        let id = arrived.get(&name).or(record.and_then(|record| record.images.get(&name)));
        let image = format!("{name} {}", id.map_or("", String::as_str));
        let known = record.and_then(|record| record.declared.get(&one.service));
        if known.is_some_and(|known| known.image == image && known.ports.is_some()) {
            continue;
        }
        // The volumes of the image that it keeps are noted, and those of the undone one are not its own.
        let undone = record.and_then(|record| record.hold_of(&one.service)).map(|hold| &hold.undone);
        if undone.is_some_and(|undone| undone.image == one.name && undone.program.as_ref() == id) {
            continue;
        }
        match Box::pin(inspect(client, namespace, one)).await {
            Ok(declared) => drop(all.insert(one.service.clone(), Declared { image, ..declared })),
            Err(why) => warn(format!(
                "{}: if {name} has a VOLUME that the file does not mount, stop and restart discard its files, since it cannot be inspected: {why}",
                one.service
            )),
        }
    }
    all
}

async fn pull_one(client: &Client, namespace: &str, name: &str, arrived: &mut Arrived) -> Result<(), Failure> {
    let before = Stock::of(client, namespace, name).await?.ids();
    Box::pin(image::fetch(client, namespace, name, "Always")).await.map_err(|error| error.failure)?;
    let after = Stock::of(client, namespace, name).await?.ids();
    arrived.extend(pulled(&before, &after).map(|id| (familiar(name), id)));
    Ok(())
}

/// A project's build as one of its namespace.
async fn for_namespace(project: &Project, name: &str, build: &Build) -> Build {
    let all = project.images(&project.services().into_iter().collect());
    let others = all.iter().filter(|one| one.build.is_some() && one.name != name).map(|one| one.name.as_str());
    let text = match build.file() {
        // One that cannot be read here is in a remote context, or Docker will say why.
        Some(path) => tokio::fs::read_to_string(path).await.ok(),
        None => build.input.clone(),
    };
    build.for_namespace(&project.namespace(), &Vec::from_iter(others), text.as_deref().unwrap_or(""))
}

/// Builds an image and pushes it, so that the cluster has it before a pod asks. Returns its name and what identifies it.
async fn build_one(
    client: &Client,
    project: &Project,
    (name, build): (&str, &Build),
    more: &[String],
    record: Option<&Record>,
) -> Result<(String, String), Failure> {
    let namespace = project.namespace();
    let stock = Stock::of(client, &namespace, name).await?;
    let (tag, owner) =
        (stock.full_name.as_deref().unwrap_or(name), stock.full_name.as_ref().map(|_| namespace.as_str()));
    let build = if owner.is_some() { for_namespace(project, name, build).await } else { build.clone() };
    let platform = Box::pin(super::architecture::flag(client, &build.args)).await?;
    note(format!("Building {name}."));
    let mut command = Command::new("docker");
    // The context comes last.
    let (flags, context) = build.args.split_at(build.args.len().saturating_sub(1));
    command.args(flags).args(platform).args(more).args(context).stdout(io::stderr()).kill_on_drop(true);
    command.stdin(if build.input.is_some() { Stdio::piped() } else { Stdio::null() });
    let mut building = command.spawn().map_err(|error| image::no_docker(&error))?;
    if let (Some(mut input), Some(text)) = (building.stdin.take(), &build.input) {
        input.write_all(text.as_bytes()).await.map_err(|error| image::no_docker(&error))?;
    }
    if !building.wait().await.map_err(|error| image::no_docker(&error))?.success() {
        return Err(Failure::new(format!("Docker cannot build {name}")).next("its output above says why"));
    }
    // An image's own id may differ between builds that give the same files and settings.
    let facts = docker(&["image", "inspect", "--format={{json .RootFS}}{{json .Config}}", tag]).await;
    let id = hash(&facts.map_err(|error| image::no_docker(&error))?);
    let is_known = record.is_some_and(|record| record.images.get(&familiar(name)) == Some(&id));
    if !is_known || stock.is_anothers_build() || Stock::of(client, &namespace, name).await?.is_empty() {
        let digest = Box::pin(image::push(client, tag, owner, None)).await?;
        note(format!("{} has {name} as {digest}.", image::holder(owner)));
    }
    Ok((familiar(name), id))
}

/// Builds and pulls what `up` needs first. The nodes pull what is merely missing.
pub(super) async fn provide(
    client: &Client,
    project: &Project,
    images: &[Image],
    flags: &Deploying,
    record: Option<&Record>,
) -> Result<Arrived, Failure> {
    let (mut arrived, mut seen) = (Arrived::new(), BTreeSet::new());
    let namespace = project.namespace();
    let is_built = |name: &str| images.iter().any(|other| other.name == name && other.build.is_some());
    for one in images {
        let pulls = match flags.pull.as_deref() {
            Some("always") => one.can_pull,
            Some("missing" | "never") => false,
            _ => one.can_pull && one.pulls_always,
        };
        if (one.build.is_none() && is_built(&one.name)) || !seen.insert(one.name.as_str()) {
            continue;
        }
        let Some(build) = one.build.as_ref().filter(|_| !flags.no_build) else {
            if pulls {
                note(format!("Pulling {}.", one.name));
                pull_one(client, &namespace, &one.name, &mut arrived).await?;
            }
            continue;
        };
        let mut builds = flags.build || one.builds_always;
        if !builds {
            let stock = Stock::of(client, &namespace, &one.name).await?;
            builds = stock.is_anothers_build();
            if !builds && (pulls || stock.is_empty()) {
                // As in Docker, what no registry has is built.
                builds = !one.can_pull || pull_one(client, &namespace, &one.name, &mut arrived).await.is_err();
            }
        }
        if builds {
            let (name, id) = Box::pin(build_one(client, project, (one.name.as_str(), build), &[], record)).await?;
            arrived.insert(name, id);
        }
    }
    Ok(arrived)
}

/// The services for which the flags of `up` ask for a new image.
pub(super) fn asked_anew(images: &[Image], flags: &Deploying) -> BTreeSet<String> {
    let is_built = |name: &str| images.iter().any(|other| other.name == name && other.build.is_some());
    let pulls = flags.pull.as_deref() == Some("always");
    let renewed = images.iter().filter(|one| (pulls && one.can_pull) || (flags.build && is_built(&one.name)));
    renewed.map(|one| one.service.clone()).collect()
}

/// Notes new images in the project's record, so that the next `up` replaces their pods. `renewed` are the services that it was done for.
async fn remember(client: &Client, project: &Project, arrived: Arrived, renewed: &[String]) -> Result<(), Failure> {
    let cluster = read(client, &project.name).await?;
    let Some(mut record) = cluster.record(&project.name)? else { return Ok(()) };
    let released = record.release(renewed);
    if !arrived.is_empty() || !released.is_empty() {
        record.note_pulls(&super::content_ids::pulled(client, &cluster.namespace, arrived.keys()).await);
        record.images.extend(arrived);
        let secret = record.secret();
        client.apply(&path_of(&secret), &secret, false).await?;
    }
    released.iter().for_each(note);
    Ok(())
}

/// Runs `build`.
pub(super) async fn build(client: &Client, project: &Project, flags: &BuildFlags) -> Result<(), Failure> {
    let switches = [(flags.no_cache, "--no-cache"), (flags.pull, "--pull"), (flags.quiet, "--quiet")];
    let mut more: Vec<String> = switches.iter().filter(|switch| switch.0).map(|switch| switch.1.to_owned()).collect();
    more.extend(flags.build_arg.iter().map(|arg| format!("--build-arg={arg}")));
    let images = project.images(&project.select(&flags.services, false));
    if images.iter().all(|one| one.build.is_none()) {
        warn("no service has a build");
    }
    for one in &images {
        if let Some(build) = &one.build {
            let built = Box::pin(build_one(client, project, (one.name.as_str(), build), &more, None)).await?;
            let users = project.services().into_iter().filter(|service| project.image(service) == one.name);
            remember(client, project, Arrived::from([built]), &Vec::from_iter(users)).await?;
        }
    }
    Ok(())
}

/// Runs `pull`.
pub(super) async fn pull(client: &Client, project: &Project, services: &[String], how: Pulling) -> Result<(), Failure> {
    let namespace = project.namespace();
    let (mut arrived, mut seen, mut outcome) = (Arrived::new(), BTreeSet::new(), Ok(()));
    let mut renewed = Vec::new();
    for one in project.images(&project.select(services, false)) {
        if !one.can_pull || (how.ignore_buildable && one.build.is_some()) {
            continue;
        }
        renewed.push(one.service);
        if !seen.insert(one.name.clone()) {
            continue;
        }
        match pull_one(client, &namespace, &one.name, &mut arrived).await {
            Ok(()) if how.quiet => {}
            Ok(()) => note(format!("The cluster has {}.", one.name)),
            Err(failure) if how.ignore_failures || one.build.is_some() => warn(failure),
            Err(failure) => {
                outcome = Err(failure);
                renewed.pop();
                break;
            }
        }
    }
    remember(client, project, arrived, &renewed).await?;
    outcome
}

/// `down --rmi`. A tag that the project has not built may be all that others have of an image, so the cluster keeps it.
pub(super) async fn remove(client: &Client, project: &Project, services: &[String], all: bool) -> Result<(), Failure> {
    let (chosen, mut seen) = (project.select(services, false), BTreeSet::new());
    for one in project.images(&chosen) {
        let is_local = one.name == format!("{}-{}", project.name, one.service).to_lowercase();
        if !chosen.contains(&one.service) || !(all || is_local) || !seen.insert(one.name.clone()) {
            continue;
        }
        let mut tag = one.name.clone();
        if one.build.is_some() {
            let namespace = project.namespace();
            let full_name = Stock::of(client, &namespace, &one.name).await?.full_name;
            let path = image::path_of(&one.name, full_name.as_ref().map(|_| namespace.as_str()))?;
            tag = full_name.unwrap_or(tag);
            match client.delete(&path).await {
                Ok(()) | Err(ClientError::Refused { code: 404, .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        match docker(&["image", "rm", "--", tag.as_str()]).await {
            Ok(_) => note(format!("The image {} is removed.", one.name)),
            Err(error) => warn(format!("this machine's Docker has not removed {}: {error}", one.name)),
        }
    }
    Ok(())
}
