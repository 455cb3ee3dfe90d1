//! Creates a pod's container: everything between its spec and a container that is ready to start.

use std::path::Path;
use std::sync::Arc;

use bollard::models::{ContainerCreateBody, ContainerInspectResponse};
use bollard::query_parameters::CreateContainerOptions;
use skein_model::runtime::{ContainerRef, ContainerSpec, ContainerState};
use tokio::task::spawn_blocking;

use super::address::EngineAddress;
use super::api::DockerApi;
use super::container::{self, NetworkTarget};
use super::podman::{self, PodmanInfo};
use super::{DockerEngine, claim_dirs, compose, image, messages, name_files, remove, selinux, termination};
use crate::engine::StartError;

impl DockerEngine {
    /// Creates it, or finds it created. The result is the engine's id.
    pub(super) async fn create(
        &self,
        docker: &DockerApi,
        spec: &ContainerSpec,
        joins: NetworkTarget<'_>,
    ) -> Result<String, StartError> {
        match self.existing(docker, spec).await? {
            Some(id) => Ok(id),
            None => self.submit(docker, spec, self.request(docker, spec, joins).await?).await,
        }
    }

    /// The engine's id of what an earlier start has left. One whose gate was never opened is of no use, and is removed.
    pub(super) async fn existing(
        &self,
        docker: &DockerApi,
        spec: &ContainerSpec,
    ) -> Result<Option<String>, StartError> {
        let mut inspected = match compose::desired_name(spec).is_some() || spec.extras.is_retained {
            true => self.find(&spec.id).await.map_err(StartError::create)?,
            false => self.created(docker, &container::name(spec), spec).await?,
        };
        let is_unstarted = |inspected: &ContainerInspectResponse| {
            container::state(inspected.state.as_ref()) == ContainerState::Created
        };
        // Its pod's registration with the freezer may be of an earlier mount, or missing.
        let needs_registration = spec.extras.freezing.is_some();
        if let Some(engine_id) = inspected
            .take_if(|inspected| self.never_ran(inspected) || (needs_registration && is_unstarted(inspected)))
            .and_then(|inspected| inspected.id)
        {
            remove(docker, &engine_id).await.map_err(StartError::create)?;
        }
        Ok(inspected.and_then(|inspected| inspected.id))
    }

    /// Prepares all that a container mounts, and returns the request for it.
    pub(super) async fn request(
        &self,
        docker: &DockerApi,
        spec: &ContainerSpec,
        joins: NetworkTarget<'_>,
    ) -> Result<ContainerCreateBody, StartError> {
        compose::check_writers(docker, spec).await?;
        if !spec.extras.engine.lan_links.is_empty() && !spec.network_of.as_ref().is_some_and(super::labels::is_sandbox)
        {
            return Err(StartError::configure(
                "lanLinks need the pod network, which this node lacks; skein doctor says why",
            ));
        }
        let network_of = match joins {
            NetworkTarget::AsSpecified => self.shared(spec.network_of.as_ref()).await?,
            NetworkTarget::Gated(engine_id) => Some(engine_id.to_owned()),
            NetworkTarget::Nothing => None,
        };
        self.restore_name_files(spec)?;
        let mut body = container::create_body(&self.owner, spec, network_of.as_deref());
        compose::weigh(spec, &mut body)?;
        Box::pin(self.set_cgroup_parent(docker, spec, &mut body)).await?;
        if let (Some(other), Some(host)) = (self.shared(spec.pid_of.as_ref()).await?, body.host_config.as_mut()) {
            host.pid_mode = Some(format!("container:{other}"));
        }
        if let Some(host) = body.host_config.as_mut().filter(|host| host.oom_score_adj.is_none()) {
            host.oom_score_adj = spec.extras.oom_score_adj.and_then(|desired| self.possible_oom_score(desired));
        }
        let source = self.image_of(spec);
        if source != spec.image {
            container::start_from(&mut body, &source, spec);
        }
        Box::pin(self.defer_to_log_defaults(docker, spec, &source, &mut body)).await?;
        let security = &spec.security;
        if security.user.is_none() && (security.non_root || security.group.is_some()) {
            let of_image = image::user(docker, &source).await.map_err(StartError::create)?;
            if security.non_root {
                container::check_non_root(spec, &of_image).map_err(StartError::configure)?;
            }
            // A group needs a user beside it, with Docker.
            body.user = security.group.map(|group| container::with_group(&of_image, group));
        }
        Box::pin(self.pass_gate(docker, spec, &source)).await?;
        if let Some(host) = body.host_config.as_mut().filter(|_| !spec.mounts.is_empty()) {
            let mut mounts = self.mounts(docker, spec).await?;
            Box::pin(self.filler.prepare(docker, &self.owner, spec, &source, &mut mounts)).await?;
            host.mounts = Some(mounts);
            body.labels.get_or_insert_default().insert(claim_dirs::LABEL.to_owned(), self.dirs_label(spec).await?);
        }
        self.mount_socket(spec, &mut body).await?;
        self.message_files.prepare(spec, &mut body);
        if let Some(podman) = docker.podman {
            self.adapt(podman, docker, spec, &source, &mut body).await?;
        }
        Ok(body)
    }

    /// Has the engine create a container, or takes a retained one. The result is the engine's id.
    pub(super) async fn submit(
        &self,
        docker: &DockerApi,
        spec: &ContainerSpec,
        mut body: ContainerCreateBody,
    ) -> Result<String, StartError> {
        if spec.extras.is_retained
            && let Some(engine_id) = Box::pin(self.reuse(docker, spec, &mut body)).await?
        {
            return Ok(engine_id);
        }
        let name = container::name(spec);
        let options = CreateContainerOptions { name: Some(name.clone()), ..CreateContainerOptions::default() };
        let created = docker.create_container(Some(options), body).await;
        if spec.extras.is_retained && created.as_ref().is_err_and(|error| !messages::is_conflict(error)) {
            self.forget_uncreated(&spec.id).await?;
        }
        match created {
            Ok(created) => {
                self.retained.note_created(&spec.id, &created.id);
                Ok(created.id)
            }
            Err(error) if messages::is_conflict(&error) => {
                // One with a gate is an earlier daemon's, which nobody would open. The next start removes it.
                let usable = self.created(docker, &name, spec).await?.filter(|inspected| !self.never_ran(inspected));
                usable
                    .and_then(|inspected| inspected.id)
                    .ok_or_else(|| StartError::create(messages::from_error(&error)))
            }
            Err(error) if messages::is_missing(&error) => {
                Err(StartError::create(absent(spec, &messages::from_error(&error))))
            }
            Err(error) => Err(StartError::create(messages::from_error(&error))),
        }
    }

    /// Completes a request for Podman. `source` is the container's image.
    async fn adapt(
        &self,
        podman: PodmanInfo,
        docker: &DockerApi,
        spec: &ContainerSpec,
        source: &str,
        body: &mut ContainerCreateBody,
    ) -> Result<(), StartError> {
        if let Some(sandbox) = spec.network_of.as_ref().filter(|id| super::labels::is_sandbox(id)) {
            let files = self
                .name_files
                .mounts(sandbox)
                .map_err(|error| StartError::create(format!("its files in sandboxes/ are missing: {error}")))?;
            podman::join_sandbox(body.host_config.get_or_insert_default(), files);
        }
        let user = match &body.user {
            Some(user) => user.clone(),
            None => image::user(docker, source).await.map_err(|reason| StartError::create(absent(spec, &reason)))?,
        };
        let is_root = matches!(user.split(':').next(), Some("" | "0" | "root"));
        podman.adapt(body, &spec.image, is_root).map_err(StartError::configure)
    }

    /// Labels what a created container mounts, if SELinux confines it. `spec` is `None` for a sandbox.
    pub(super) async fn label_mounts(
        &self,
        inspected: &ContainerInspectResponse,
        spec: Option<&ContainerSpec>,
    ) -> Result<(), StartError> {
        // The paths of an engine elsewhere are not this machine's.
        if !selinux::is_confined(inspected) || matches!(self.connection.address(), EngineAddress::Tcp(_)) {
            return Ok(());
        }
        let inspected = inspected.clone();
        let mounts: Vec<_> = spec.into_iter().flat_map(|spec| spec.mounts.clone()).collect();
        let data_dir = self.volumes.data_dir().to_owned();
        let own = [name_files::DIR, termination::DIR].map(|dir| data_dir.join(dir));
        let is_own_file = move |path: &Path| own.iter().any(|dir| path.starts_with(dir));
        let labelled = spawn_blocking(move || selinux::label_mounts(&inspected, &mounts, &data_dir, is_own_file)).await;
        labelled.map_err(|error| StartError::create(error.to_string()))?.map_err(StartError::configure)
    }

    /// The engine's id of a container of the same pod that another one shares something with.
    async fn shared(&self, other: Option<&ContainerRef>) -> Result<Option<String>, StartError> {
        let Some(other) = other else { return Ok(None) };
        let inspected = self.find(other).await.map_err(StartError::create)?;
        let gone = || StartError::create(format!("container \"{}\" of its pod is not there", other.container));
        inspected.and_then(|inspected| inspected.id).ok_or_else(gone).map(Some)
    }

    async fn dirs_label(&self, spec: &ContainerSpec) -> Result<String, StartError> {
        let volumes = Arc::clone(&self.volumes);
        let mounts = spec.mounts.clone();
        let label = spawn_blocking(move || claim_dirs::label(volumes.data_dir(), &mounts));
        label.await.map_err(|error| StartError::create(error.to_string()))
    }

    /// The existing container of that name, if it is the intended one.
    pub(super) async fn created(
        &self,
        docker: &DockerApi,
        name: &str,
        spec: &ContainerSpec,
    ) -> Result<Option<ContainerInspectResponse>, StartError> {
        match self.inspect(docker, name).await.map_err(StartError::create)? {
            None => Ok(None),
            Some(inspected) if self.is(&inspected, &spec.id) => Ok(Some(inspected)),
            Some(_) => Err(StartError::create(format!("a container \"{name}\" exists and is not this node's"))),
        }
    }
}

fn absent(spec: &ContainerSpec, reason: &str) -> String {
    format!("image \"{}\" is not on this node: {reason}", spec.image)
}
