//! Brings services to the machine on which something needs them or their volumes.
//!
//! A holder that is tied to the machine has the leader put copies there, while the services still run. Only then do they restart, and
//! follow the holder.

use std::time::Duration;

use serde_json::Value;
use skein_compose::Cluster;
use skein_compose::plan::Request;
use skein_compose::plan::reach::{self, Move};
use tokio::time::{Instant, sleep};

use super::holder::{Holder, interruptible};
use super::steps::ASK_EVERY;
use super::up::{self, INTERRUPTED, ProgressMode};
use super::{refresh, warn};
use crate::client::Client;
use crate::failure::Failure;
use crate::verbs::volume::convert;

/// How long the leader may take to note that a machine needs a copy.
const CHOICE_DELAY: Duration = Duration::from_secs(2);
/// How long the services may take to get their place on the machine.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// For `up` at the home of a project that has migrated, where people and their jobs count on `docker exec`. The services run wherever
/// they are, so a failure only warns.
pub(super) async fn for_up(
    client: &Client,
    cluster: &mut Cluster,
    (project, services): (&str, &[String]),
    request: &Request,
) -> Result<(), Failure> {
    let Some(machine) = request.machine.as_deref().filter(|_| !request.no_recreate && !request.no_start) else {
        return Ok(());
    };
    let record = cluster.record(project)?.filter(|record| record.docker_names.is_some() && record.migrating.is_none());
    let is_home = record.is_some_and(|record| record.home.as_deref() == Some(machine));
    let Some(due) = reach::homeward(cluster, services, machine).filter(|_| is_home) else { return Ok(()) };
    match Box::pin(bring(client, cluster, &due, machine)).await {
        Err(failure) if failure != Failure::exit(INTERRUPTED) => {
            warn(format!("not all services have returned to {machine}: {failure}"));
            Ok(())
        }
        outcome => outcome,
    }
}

/// For a pod of `run`, which would otherwise wait for ever for a volume that is in use on another machine.
pub(super) async fn for_run(
    client: &Client,
    cluster: &mut Cluster,
    pod: &Value,
    progress: ProgressMode,
) -> Result<(), Failure> {
    let Some((machine, due)) = reach::needed_by(cluster, pod)? else { return Ok(()) };
    Box::pin(bring(client, cluster, &due, machine)).await?;
    up::wait(client, cluster, &Vec::from_iter(due.services), false, None, progress).await
}

async fn bring(client: &Client, cluster: &mut Cluster, due: &Move, machine: &str) -> Result<(), Failure> {
    let mut holder = Holder::new(client, cluster, &due.claims, None)?.on(machine);
    let namespace = cluster.namespace.clone();
    let held = interruptible(async {
        holder.create().await?;
        sleep(CHOICE_DELAY).await;
        for claim in &due.claims {
            convert::await_copies(client, &format!("{namespace}/{claim}")).await?;
        }
        holder.pause(&due.services, &format!("to move to {machine}")).await?;
        holder.container().await.map(drop)
    });
    let held = Box::pin(held).await;
    if held.is_err() {
        // It must not keep the claims from where the services can run.
        holder.release().await.err().into_iter().for_each(warn);
        return holder.resume(cluster).await.and(held);
    }
    let arrived = async {
        holder.resume(cluster).await?;
        let begun = Instant::now();
        while !reach::have_arrived(cluster, &due.services, machine) {
            if begun.elapsed() > ARRIVAL_TIMEOUT {
                return Err(Failure::new(format!("{machine} does not take {}", holder.paused.join(", ")))
                    .next("see: skein status"));
            }
            sleep(ASK_EVERY).await;
            refresh(client, cluster).await?;
        }
        Ok(())
    };
    let arrived = arrived.await;
    holder.release().await.and(arrived)
}
