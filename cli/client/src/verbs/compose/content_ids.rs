//! What the names of a project's images stand for. `up` asks before it changes anything: a service whose image has moved is replaced,
//! whoever has built or pulled it, and none stops for an image that cannot be had.

use std::collections::BTreeMap;

use skein_compose::{Cluster, Image, Pulled, familiar};

use super::images::docker;
use super::stock::Stock;
use crate::client::Client;
use crate::failure::Failure;
use crate::verbs::image;

/// The program of each name, where the node tells it.
///
/// # Errors
/// When no machine has an image, and no registry gives it.
pub(super) async fn current(
    client: &Client,
    cluster: &Cluster,
    images: &[Image],
    may_pull: bool,
) -> Result<BTreeMap<String, Option<String>>, Failure> {
    let mut programs = BTreeMap::new();
    for one in images {
        let name = familiar(&one.name);
        if programs.contains_key(&name) {
            continue;
        }
        let can_pull = one.can_pull && may_pull;
        let fetch = || {
            Box::pin(image::fetch(
                client,
                &cluster.namespace,
                &one.name,
                if can_pull { "IfNotPresent" } else { "Never" },
            ))
        };
        let mut told = fetch().await;
        // This user's Docker may have a login that the node lacks.
        if told.is_err() && can_pull && docker(&["pull", "--quiet", "--", &one.name]).await.is_ok() {
            told = fetch().await;
        }
        match told {
            Ok(told) => drop(programs.insert(name, told["program"].as_str().map(str::to_owned))),
            Err(image::FetchError { failure, is_foreign }) if is_missing(client, cluster, &name, is_foreign).await => {
                return Err(Failure::new(format!("{}: {failure}", one.service))
                    .next("no service was changed; check the image's name, and that its registry answers"));
            }
            // The record keeps what it knows.
            Err(_) => {}
        }
    }
    Ok(programs)
}

/// Whether a pod would fail as this node has. A user may lack the right to ask, and an image may be for the other machines.
async fn is_missing(client: &Client, cluster: &Cluster, name: &str, is_foreign: bool) -> bool {
    let Ok(stock) = Stock::of(client, &cluster.namespace, name).await else { return false };
    let is_for_others = cluster.is_mixed() && is_foreign;
    stock.is_empty() && !is_for_others
}

/// For each name that has just been pulled or built, what has arrived if the cluster prefers another image.
pub(super) async fn pulled<'a>(
    client: &Client,
    namespace: &str,
    names: impl Iterator<Item = &'a String>,
) -> BTreeMap<String, Option<Pulled>> {
    let mut all = BTreeMap::new();
    for name in names {
        // Without an answer the cluster's choice holds.
        let told = Box::pin(image::fetch(client, namespace, name, "Never")).await.unwrap_or_default();
        let both = told["fetched"].as_str().zip(told["program"].as_str()).filter(|both| both.0 != both.1);
        all.insert(
            name.clone(),
            both.map(|both| Pulled { program: both.0.to_owned(), in_place_of: both.1.to_owned() }),
        );
    }
    all
}
