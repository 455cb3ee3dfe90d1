//! Deploys a loaded project, for `up`, `create`, `run` and `migrate`.
//!
//! [`ProjectDeployer`] turns the flags into a request, has `skein-compose-executor` prepare a checked plan, and hands that plan to a node as an
//! [operation]. If another command changes the project in between, it plans again.

use std::io::{self, IsTerminal as _};

use skein_compose::ClusterState;
use skein_compose::plan::{self, OldVolumes, UpPlan, UpRequest, reach};
use skein_compose_executor::deploy::{DeployRequest, PreparedUp};
use skein_compose_executor::images::{ImageFlags, PullPolicy};
use skein_compose_executor::{OperationPlan, ReplicaRelocation};
use skein_status::ClusterStatus;
use skein_status::operations::OperationCommand;
use skein_status::releases::ReleaseRequest;

use super::location::LoadedProject;
use super::workstation::ThisComputer;
use super::{edits, mounted_files, operation, releases};
use crate::args::deploy::CommonDeployFlags;
use crate::client::Client;
use crate::commands::history::confirm;
use crate::failure::CommandError;
use crate::printable::printable;
use crate::report::warn;
use crate::screen::print;

/// A project, and the flags that deploy it.
pub(super) struct ProjectDeployer<'a> {
    client: &'a Client,
    loaded: &'a LoadedProject,
    flags: &'a CommonDeployFlags,
    computer: ThisComputer<'a>,
    /// The node whose socket the client uses.
    node: Option<String>,
}

impl<'a> ProjectDeployer<'a> {
    pub(super) fn new(
        client: &'a Client,
        loaded: &'a LoadedProject,
        flags: &'a CommonDeployFlags,
        status: &ClusterStatus,
    ) -> Self {
        let computer = ThisComputer { has_project_files: loaded.directory().is_some(), ..ThisComputer::new(client) };
        ProjectDeployer {
            client,
            loaded,
            flags,
            computer,
            node: client.remote().is_none().then(|| status.node.clone()),
        }
    }

    pub(super) fn deployment(&self) -> DeployRequest<'_> {
        let pull = match self.flags.pull.as_deref() {
            Some("always") => Some(PullPolicy::Always),
            Some("missing") => Some(PullPolicy::IfNotPresent),
            Some("never") => Some(PullPolicy::Never),
            _ => None,
        };
        DeployRequest {
            cx: self.client.context(),
            project: &self.loaded.project,
            files: self.loaded.files(),
            directory: self.loaded.directory(),
            workstation: Some(&self.computer),
            node: self.node.as_deref(),
            images: ImageFlags { build: self.flags.build, no_build: self.flags.no_build, pull, is_preview: false },
        }
    }

    /// Plans and checks. All that can be rejected is rejected here.
    pub(super) async fn prepare(&self, request: UpRequest) -> Result<PreparedUp, CommandError> {
        Ok(self.deployment().prepare(self.loaded.locate(with_flags(self.flags, request))).await?)
    }

    /// Says what [`Self::deploy`] would do with the present images.
    pub(super) async fn preview(&self, request: UpRequest) -> Result<(), CommandError> {
        let images = ImageFlags { no_build: true, is_preview: true, ..ImageFlags::default() };
        let request = self.loaded.locate(with_flags(self.flags, request));
        let prepared = DeployRequest { images, ..self.deployment() }.prepare(request).await?;
        prepared.overwrite_warning.into_iter().for_each(warn);
        let mut lines = plan::preview(&prepared.cluster, &prepared.up.steps);
        lines.extend(plan::preview_stages(&plan::stages(&prepared.cluster, &prepared.up.steps)?));
        print(&String::from_iter(lines.iter().map(|line| printable(line) + "\n")))
    }

    /// Has a node run the plan. Returns what the plan was made for, and the plan. `run` makes no `release`.
    pub(super) async fn deploy(
        &self,
        request: UpRequest,
        release: Option<&ReleaseRequest>,
    ) -> Result<(ClusterState, UpPlan), CommandError> {
        let project = &self.loaded.project.name;
        let deploying = operation::with_retries(self.client, project, async || {
            let PreparedUp { cluster, up, overwrite_warning } = Box::pin(self.prepare(request.clone())).await?;
            if release.is_some_and(|release| release.is_atomic) && !cluster.is_upgrading && !cluster.is_empty() {
                releases::await_verdict(self.client, project).await?;
            }
            if let Some(warning) = overwrite_warning {
                warn(warning);
                // A script cannot answer, and must keep working.
                confirm("Replace it?", !io::stdin().is_terminal() || !io::stderr().is_terminal())?;
            }
            let before = OperationPlan::new(
                project,
                if request.is_for_run { OperationCommand::Run } else { OperationCommand::Up },
            );
            let before = as_release(before, release, &cluster, &up, self.loaded.project.has_update_schedule())?;
            let before = return_home(before, &cluster, &up, &self.loaded.locate(request.clone()));
            let change = edits::StartingPlan {
                before,
                starting: &up.steps,
                services: &up.services,
                node: request.node.as_deref(),
            };
            Box::pin(edits::run(self.client, &cluster, change)).await?;
            if request.is_for_run {
                mounted_files::watch(self.client, &up.watch).await;
            } else {
                mounted_files::watch_deployed(self.client, &up).await;
            }
            Ok((cluster, up))
        });
        Box::pin(deploying).await
    }
}

/// An `up` without steps needs no operation, unless the node must learn whose rights the scheduled updates have.
fn as_release(
    plan: OperationPlan,
    request: Option<&ReleaseRequest>,
    cluster: &ClusterState,
    up: &UpPlan,
    has_schedule: bool,
) -> Result<OperationPlan, CommandError> {
    let Some(request) = request.filter(|_| has_schedule || !up.steps.is_empty()) else { return Ok(plan) };
    if cluster.is_upgrading && (request.is_atomic || has_schedule) {
        let feature = if request.is_atomic { "--atomic" } else { "x-skein.update" };
        return Err(CommandError::new(format!(
            "{feature} works only once all nodes are upgraded, so nothing was changed"
        ))
        .next("see: skein status"));
    }
    Ok(plan.as_release(cluster, ReleaseRequest { services: up.services.clone(), ..request.clone() }))
}

/// Adds the flags to a request.
pub(super) fn with_flags(flags: &CommonDeployFlags, request: UpRequest) -> UpRequest {
    UpRequest {
        no_deps: flags.no_deps,
        home: flags.home.clone(),
        address: flags.address,
        adopt: flags.adopt,
        accept_reach: flags.accept_reach,
        accept_no_snapshot: flags.accept_no_snapshot,
        replicated: flags.replicated,
        ignore: flags.ignore.clone(),
        remove_orphans: flags.remove_orphans,
        old_volumes: match (flags.import_volumes, flags.empty_volumes) {
            (true, _) => OldVolumes::Import,
            (_, true) => OldVolumes::Leave,
            _ => OldVolumes::Prompt,
        },
        shared: flags.share_path.clone(),
        ..request
    }
}

/// Brings the services with claims back to the home of a migrated project. They run wherever they are, so a failure only warns.
fn return_home(plan: OperationPlan, cluster: &ClusterState, up: &UpPlan, request: &UpRequest) -> OperationPlan {
    let Some(record) = cluster.record_secret().and_then(skein_compose::ProjectRecord::from_secret) else { return plan };
    let Some(node) = request.node_to_return_to(&record) else { return plan };
    let Some(due) = reach::homeward(cluster, &up.services, node) else { return plan };
    match ReplicaRelocation::new(cluster, &due, node, &request.random) {
        Ok(relocation) => plan.relocate(relocation.optional()),
        Err(problem) => {
            warn(format!("not all services have returned to {node}: {problem}"));
            plan
        }
    }
}
