//! The engine's part in sharing images: it lists, exports and pulls them for `skein-images`, and starts pods from what that chose.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bollard::Docker;
use bollard::query_parameters::{ListImagesOptions, TagImageOptions};
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use serde_json::{Value, json};
use skein_images::{Body, EngineImage, Ensured, Wish};
use skein_model::runtime::reference::{Reference, familiar};
use skein_model::runtime::{ContainerSpec, Login, PullPolicy};
use tokio::sync::{Mutex, mpsc};

use super::connection::Connection;
use super::{DockerEngine, image, messages};
use crate::engine::ImageError;

/// How many parts of an export are read ahead.
const PARTS_AHEAD: usize = 8;

impl DockerEngine {
    pub(crate) fn image_engine(&self) -> Arc<dyn skein_images::Engine> {
        Arc::new(ImageEngine { connection: self.connection.clone(), inspected: Mutex::default() })
    }

    pub(super) async fn ensure_shared(
        &self,
        image: &str,
        policy: PullPolicy,
        logins: &[Login],
        slot: &str,
    ) -> Option<Result<(), ImageError>> {
        let shared = self.shared.get()?;
        let logins = image::to_try(image, logins).await;
        let wish = Wish { image: image.to_owned(), policy, logins, slot: slot.to_owned() };
        match shared.ensure(&wish).await? {
            Ok(Ensured { id: Some(id), is_new: true }) => self.images.pulled(&id, &image::full(image)),
            Ok(Ensured { id: Some(id), is_new: false }) => self.images.used(&id),
            Ok(Ensured { id: None, .. }) => {}
            Err(error) => {
                let permanent = policy == PullPolicy::Never && matches!(error, skein_images::Error::Missing(_));
                return Some(Err(ImageError { message: error.to_string(), permanent }));
            }
        }
        Some(Ok(()))
    }

    /// What a container is made from: the name if that stands for the chosen image, so that `docker ps` shows it; or else the id.
    pub(super) async fn image_of(&self, docker: &Docker, spec: &ContainerSpec) -> String {
        let Some(chosen) = self.shared.get().and_then(|shared| shared.chosen(&spec.slot, &spec.image)) else {
            return spec.image.clone();
        };
        if image::id(docker, &spec.image).await.as_ref() == Some(&chosen) { spec.image.clone() } else { chosen }
    }
}

struct ImageEngine {
    connection: Connection,
    /// What the engine says of each image, by id. An image never changes.
    inspected: Mutex<BTreeMap<String, Value>>,
}

/// The repositories from which an image came, by its names with digests.
///
/// The containerd store gives every image such a name, with its id as the digest. Recent engines say which ones they have built.
/// Of the others, one with a bare name is taken for a build: if it is Docker Hub's it is public, and no secret guards it.
fn pulled_from(id: &str, digests: &[String], inspected: &Value) -> BTreeSet<String> {
    let is_built = inspected["Identity"]["Build"].as_array().is_some_and(|builds| !builds.is_empty());
    let repository = |named: &String| {
        let reference = Reference::parse(named)?;
        let name = reference.familiar().name;
        let is_own_registry = ["localhost:7500/", "127.0.0.1:7500/"].iter().any(|own| named.starts_with(own));
        let is_unknown = reference.digest.as_deref() == Some(id) && inspected["Identity"]["Pull"].is_null();
        let is_own = is_built || is_own_registry || (is_unknown && !name.contains('/'));
        (!is_own).then_some(name)
    };
    digests.iter().filter_map(repository).collect()
}

impl skein_images::Engine for ImageEngine {
    fn images(&self) -> BoxFuture<'_, Result<Vec<EngineImage>, String>> {
        Box::pin(async move {
            let docker = self.connection.docker().await?;
            let listed = docker.list_images(None::<ListImagesOptions>).await.map_err(|error| messages::of(&error))?;
            let (mut inspected, mut images) = (self.inspected.lock().await, Vec::new());
            inspected.retain(|id, _| listed.iter().any(|summary| summary.id == *id));
            for summary in listed {
                if !inspected.contains_key(&summary.id) {
                    match docker.inspect_image(&summary.id).await {
                        Ok(found) => drop(inspected.insert(summary.id.clone(), json!(found))),
                        // One that is damaged, or was just removed, must not keep the others from running.
                        Err(error) => tracing::debug!("image {} is not shared: {}", summary.id, messages::of(&error)),
                    }
                }
                let Some(found) = inspected.get(&summary.id) else { continue };
                let rootfs = json!({"diff_ids": found["RootFS"]["Layers"]});
                images.push(EngineImage {
                    names: summary
                        .repo_tags
                        .iter()
                        .chain(&summary.repo_digests)
                        .filter_map(|it| familiar(it))
                        .collect(),
                    pulled_from: pulled_from(&summary.id, &summary.repo_digests, found),
                    created_ms: u64::try_from(summary.created).unwrap_or(0).saturating_mul(1000),
                    config: json!({"architecture": found["Architecture"], "rootfs": rootfs, "config": found["Config"]}),
                    id: summary.id,
                });
            }
            Ok(images)
        })
    }

    fn export<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Body, String>> {
        Box::pin(async move {
            // An engine answers once it has the whole archive ready.
            let (docker, id) = (self.connection.docker().await?.with_timeout(image::SILENCE_LIMIT), id.to_owned());
            let (sender, mut receiver) = mpsc::channel::<io::Result<bytes::Bytes>>(PARTS_AHEAD);
            tokio::spawn(async move {
                let mut parts = docker.export_image(&id).boxed();
                while let Some(part) = parts.next().await {
                    let part = part.map_err(|error| io::Error::other(messages::of(&error)));
                    if sender.send(part).await.is_err() {
                        return;
                    }
                }
            });
            Ok(stream::poll_fn(move |context| receiver.poll_recv(context)).boxed())
        })
    }

    fn pull<'a>(&'a self, name: &'a str, login: Option<&'a Login>) -> BoxFuture<'a, Result<String, String>> {
        Box::pin(async move {
            let docker = self.connection.docker().await?;
            image::pull(&docker, name, login).await?;
            image::id(&docker, name).await.ok_or_else(|| "it was removed right after its pull".to_owned())
        })
    }

    fn rename<'a>(&'a self, from: &'a str, to: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let docker = self.connection.docker().await?;
            let to = Reference::parse(to).ok_or_else(|| format!("\"{to}\" is not a valid image reference"))?;
            let options = TagImageOptions { repo: Some(to.name), tag: to.tag };
            docker.tag_image(from, Some(options)).await.map_err(|error| messages::of(&error))?;
            if let Err(why) = image::remove(&docker, from).await {
                tracing::debug!("an image keeps the name {from}: {why}");
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_is_told_from_a_pull_in_both_of_dockers_stores() {
        let [id, other] = ["a", "b"].map(|digit| format!("sha256:{}", digit.repeat(64)));
        for (name, digest, identity, is_pulled) in [
            ("web", &other, json!(null), true),
            ("localhost:7500/web", &other, json!(null), false),
            ("web", &id, json!(null), false),
            ("team/web", &id, json!(null), true),
            ("team/web", &id, json!({"Build": [{}]}), false),
            ("web", &id, json!({"Pull": [{}]}), true),
        ] {
            let found = pulled_from(&id, &[format!("{name}@{digest}")], &json!({"Identity": identity}));
            assert_eq!(found.contains(name), is_pulled, "{name} {identity}");
            assert_eq!(found.is_empty(), !is_pulled, "{name} {identity}");
        }
    }
}
