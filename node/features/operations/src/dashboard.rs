//! The dashboard's Compose routes. Each previews a plan, or with `confirm` starts it as an operation. They use the same reader, checks
//! and executor as the command line, with the caller's rights.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use serde_json::{Value, json};
use skein_api::delegate::DelegatedClient;
use skein_api::state::{BufferedRequest, now_ms};
use skein_compose::plan::{self, UpRequest};
use skein_compose::{ClusterState, ProjectRecord};
use skein_compose_executor::deploy::{DeployRequest, PreparedUp};
use skein_compose_executor::images::{ImageFlags, NamespaceImages, PullPolicy};
use skein_compose_executor::{
    ExecutorContext, ExecutorError, ExecutorEvent, OperationPlan, Reporter, host, read, volumes,
};
use skein_handle::NodeHandle;
use skein_handle::members::name_of;
use skein_kube::query::Query;
use skein_kube::status::Status;
use skein_status::operations::{OperationCommand, OperationTarget};
use skein_status::releases::ReleaseRequest;
use skein_values::time::rfc3339;
use skein_web::actions::{self, NoFiles, PulledImage};
use skein_web::compose::{self, PastedProject};
use skein_web::project::cluster_of;
use tokio::sync::Semaphore;

use crate::delegated::{DelegatedApi, status_of};
use crate::routes::start_work;
use crate::runner::{AttemptWork, RunningAttempt};
use crate::{OperationService, body, invalid, random_id};

/// How many previews are made at once. YAML aliases can make one take tens of megabytes.
static PREVIEWS: Semaphore = Semaphore::const_new(2);

/// Collects the warnings of a preview.
#[derive(Default)]
struct WarningCollector(Mutex<Vec<String>>);

impl Reporter for WarningCollector {
    fn report(&self, event: ExecutorEvent) {
        if let ExecutorEvent::Warning(text) = event {
            self.0.lock().push(text);
        }
    }
}

/// Plans on a thread of its own, because planning a large file takes long, and the YAML parser panics on a few malformed texts.
pub(crate) async fn on_own_thread<S: Send + 'static, T: Send + 'static>(
    handle: &NodeHandle,
    state: S,
    plan: for<'a> fn(&'a S) -> LocalBoxFuture<'a, Result<T, ExecutorError>>,
) -> Result<T, ExecutorError> {
    let (runtime, stop) = (tokio::runtime::Handle::current(), handle.stop.child_token());
    // A pull that nobody waits for any more ends too.
    let _cancel = stop.clone().drop_guard();
    let planned = tokio::task::spawn_blocking(move || runtime.block_on(stop.run_until_cancelled(plan(&state)))).await;
    let planned = planned.map_err(|_| ExecutorError::invalid(["the text is malformed; check its tags and commas"]))?;
    planned.unwrap_or_else(|| Err(ExecutorError::failed("the daemon is stopping")))
}

/// A request to deploy, with who sent it.
#[derive(Clone)]
struct DeployCall {
    pasted: PastedProject,
    name: String,
    /// The node that serves the request.
    node: String,
    base: UpRequest,
}

impl DeployCall {
    async fn prepare(&self, cx: ExecutorContext<'_>, is_preview: bool) -> Result<PreparedUp, ExecutorError> {
        let cluster = read::workloads_and_secrets(cx, &self.name).await?;
        let input = self
            .pasted
            .load(&self.name, &cluster, self.base.clone())
            .map_err(|errors| ExecutorError::invalid([errors]))?;
        input.project.warnings.iter().chain(&input.warnings).for_each(|warning| cx.warn(warning));
        let deployment = DeployRequest {
            cx,
            project: &input.project,
            files: &input.source,
            directory: None,
            workstation: None,
            node: Some(&self.node),
            images: ImageFlags { is_preview, ..ImageFlags::default() },
        };
        deployment.prepare(input.request).await
    }

    async fn preview(&self, api: &DelegatedApi) -> Result<Value, ExecutorError> {
        let warnings = WarningCollector::default();
        let prepared = self.prepare(ExecutorContext { api, reporter: &warnings }, true).await?;
        Ok(compose::preview(&prepared.cluster, prepared.up, without_repeats(&warnings.0.lock())))
    }

    async fn plan(&self, run: &RunningAttempt) -> Result<OperationPlan, ExecutorError> {
        let PreparedUp { cluster, up, .. } = self.prepare(run.context(), false).await?;
        let request = ReleaseRequest { services: up.services, ..ReleaseRequest::default() };
        let plan = OperationPlan::new(&self.name, OperationCommand::Up).as_release(&cluster, request);
        Ok(plan.starting(&cluster, &up.steps)?)
    }
}

fn without_repeats(lines: &[String]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    lines.iter().filter(|line| seen.insert(*line)).cloned().collect()
}

/// `/skein/v1/page/compose`.
pub(crate) async fn deploy(service: &Arc<OperationService>, call: &BufferedRequest) -> Result<Value, Status> {
    let (handle, pasted) = (&service.handle, body::<PastedProject>(call)?);
    let permit = PREVIEWS.acquire().await;
    let name = on_own_thread(handle, pasted.clone(), |pasted| {
        async { pasted.name().map_err(|errors| ExecutorError::invalid([errors])) }.boxed_local()
    });
    let deploy = DeployCall {
        name: name.await.map_err(status_of)?,
        node: handle.query(|node, _| name_of(node, &node.me())).await?,
        base: UpRequest { user: call.user(), now_s: now_ms() / 1000, random: random_id()?, ..UpRequest::default() },
        pasted,
    };
    let Some(revision) = deploy.pasted.confirm.clone() else {
        let api = DelegatedApi(DelegatedClient::for_request(&handle.api, call));
        return on_own_thread(handle, (deploy, api), |(deploy, api)| deploy.preview(api).boxed_local())
            .await
            .map_err(status_of);
    };
    drop(permit);
    let work = || {
        let (handle, deploy) = (handle.clone(), deploy.clone());
        AttemptWork::Prepare(Box::new(move |run| {
            async move { on_own_thread(&handle, (deploy, run), |(deploy, run)| deploy.plan(run).boxed_local()).await }
                .boxed()
        }))
    };
    let target = OperationTarget::Project(deploy.name.clone());
    Ok(json!(start_work(service, call, (&target, OperationCommand::Up), Some(revision), &work).await?))
}

/// Plans a button of a project's page, and checks it against the project's home.
async fn plan_action(
    cx: ExecutorContext<'_>,
    request: &actions::ActionRequest,
) -> Result<(ClusterState, ProjectRecord, actions::ActionPlan), ExecutorError> {
    let cluster = read::project(cx, &request.namespace).await?;
    let record = request.record(&cluster).map_err(|errors| ExecutorError::invalid([errors]))?;
    let planned = request.plan(&cluster, &rfc3339(now_ms())).map_err(|errors| ExecutorError::invalid([errors]))?;
    host::check_start(cx, &record, &planned.starting, &NoFiles).await?;
    Ok((cluster, record, planned))
}

async fn preview_action(api: &DelegatedApi, request: &actions::ActionRequest) -> Result<Value, ExecutorError> {
    let warnings = WarningCollector::default();
    let cx = ExecutorContext { api, reporter: &warnings };
    let (cluster, _, mut planned) = plan_action(cx, request).await?;
    let claims = Vec::from_iter(planned.updated_claims.iter().map(String::as_str));
    planned.snapshot_warnings = volumes::snapshot_warnings(cx, &cluster.namespace, &claims).await?;
    planned.warnings.extend(without_repeats(&warnings.0.lock()));
    Ok(json!(planned))
}

async fn plan_confirmed_action(
    run: &RunningAttempt,
    request: &actions::ActionRequest,
) -> Result<OperationPlan, ExecutorError> {
    let (cx, mut request) = (run.context(), request.clone());
    let images = NamespaceImages { cx, namespace: &request.namespace.clone(), workstation: None };
    for (name, pull) in &mut request.images {
        cx.note(format!("Pulling {name}."));
        let unchanged = |error: ExecutorError| error.advise("no service was changed");
        let image = Box::pin(images.fetch(name, PullPolicy::Always)).await.map_err(|failed| unchanged(failed.error))?;
        let program = image
            .content_id
            .ok_or_else(|| unchanged(ExecutorError::failed(format!("this machine cannot say what {name} is now"))))?;
        *pull = Some(PulledImage { program, fetched: image.fetched, volumes: image.volumes });
    }
    let (cluster, record, planned) = plan_action(cx, &request).await?;
    Box::pin(volumes::prepare_snapshots(cx, &cluster, &planned.starting)).await?;
    let (plan, stopping) =
        (OperationPlan::new(&record.project, command_of(&request)), Vec::from_iter(plan::services_in(&planned.ending)));
    let plan = match request.command {
        actions::ProjectAction::Stop => plan.terminate(&planned.ending, None, &stopping),
        actions::ProjectAction::Down => plan.terminate(&planned.ending, None, &[]),
        actions::ProjectAction::Update => {
            let services = Vec::from_iter(plan::services_in(&planned.starting));
            plan.as_release(&cluster, ReleaseRequest { services, ..ReleaseRequest::default() })
        }
        _ => plan.pause(&planned.ending, None, &stopping),
    };
    Ok(plan.starting(&cluster, &planned.starting)?)
}

fn command_of(request: &actions::ActionRequest) -> OperationCommand {
    match request.command {
        actions::ProjectAction::Stop => OperationCommand::Stop,
        actions::ProjectAction::Start => OperationCommand::Start,
        actions::ProjectAction::Restart => OperationCommand::Restart,
        actions::ProjectAction::Update => OperationCommand::Update,
        actions::ProjectAction::Down => OperationCommand::Down,
    }
}

/// `/skein/v1/page/project-plan`.
pub(crate) async fn act(service: &Arc<OperationService>, call: &BufferedRequest) -> Result<Value, Status> {
    let (handle, request) = (&service.handle, body::<actions::ActionRequest>(call)?);
    cluster_of(&request.namespace).map_err(invalid)?;
    let api = DelegatedApi(DelegatedClient::for_request(&handle.api, call));
    let Some(revision) = request.confirm.clone() else {
        let _permit = PREVIEWS.acquire().await;
        return on_own_thread(handle, (api, request), |(api, request)| preview_action(api, request).boxed_local())
            .await
            .map_err(status_of);
    };
    let cluster = read::workloads_and_secrets(
        ExecutorContext { api: &api, reporter: &WarningCollector::default() },
        &request.namespace,
    )
    .await;
    let target = OperationTarget::Project(request.record(&cluster.map_err(status_of)?).map_err(invalid)?.project);
    let work = || {
        let (handle, request) = (handle.clone(), request.clone());
        AttemptWork::Prepare(Box::new(move |run| {
            async move {
                on_own_thread(&handle, (run, request), |(run, request)| {
                    plan_confirmed_action(run, request).boxed_local()
                })
                .await
            }
            .boxed()
        }))
    };
    Ok(json!(start_work(service, call, (&target, command_of(&request)), Some(revision), &work).await?))
}

/// `/skein/v1/conversion`, for whoever may get the claim.
pub(crate) async fn conversion(
    service: &OperationService,
    call: &BufferedRequest,
) -> Result<volumes::ConversionStatus, Status> {
    let query = Query::parse(call.uri.query())?;
    let [Some(namespace), Some(name), Some(class)] =
        ["namespace", "name", "class"].map(|key| query.get(key).filter(|value| !value.is_empty()))
    else {
        return Err(Status::bad_request("a conversion needs ?namespace=NAME&name=CLAIM&class=CLASS"));
    };
    let api = DelegatedApi(DelegatedClient::for_request(&service.handle.api, call));
    volumes::conversion_status(api.unwatched(), namespace, name, class).await.map_err(status_of)
}
