//! The logs that the engine has: which there are, and saving one before its container is removed.

use std::time::Duration;

use bollard::models::ContainerInspectResponse;
use bollard::query_parameters::ListContainersOptions;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use skein_model::runtime::{ContainerInfo, ContainerRef};
use skein_values::time::parse_rfc3339;
use tokio::time::timeout;

use super::api::DockerApi;
use super::{DockerEngine, INSPECTIONS_LIMIT, container, labels, logs, messages};
use crate::ended::EngineLog;
use crate::logs::LogOptions;
use crate::timestamp::now_ms;

/// Enough for the time of a log's first line, and how long the engine may take for it.
const STAMP_BYTES: u64 = 64;
const FIRST_LINE_TIMEOUT: Duration = Duration::from_secs(1);

impl DockerEngine {
    /// `None`: it is a sandbox, is not a pod's, or keeps no log.
    fn logging_container(&self, inspected: &ContainerInspectResponse) -> Option<ContainerInfo> {
        container::info(&self.owner, inspected, None)
            .filter(|info| !labels::is_sandbox(&info.id) && container::has_log(inspected))
    }

    /// Saves the log of a container that has ended.
    pub(super) async fn keep_log(&self, docker: &DockerApi, inspected: &ContainerInspectResponse) {
        let Some(info) = self.logging_container(inspected) else { return };
        let open = |options| logs::open(docker.docker.clone(), &self.log_readers, &info.id, inspected.clone(), options);
        Box::pin(self.ended_logs.keep(&info, has_all_log_files(inspected).await, open)).await;
    }

    /// Notes that the log goes with a container that may still run.
    pub(super) fn abandon_log(&self, inspected: &ContainerInspectResponse) {
        if let Some(info) = self.logging_container(inspected) {
            self.ended_logs.abandon(&info);
        }
    }

    /// Unlike a list for the agent, this changes nothing. The error is a user-facing message.
    pub(crate) async fn stored_logs(
        &self,
        only: Option<&ContainerRef>,
        is_desired: &(dyn Fn(&ContainerInfo) -> bool + Sync),
    ) -> Result<Vec<EngineLog>, String> {
        let docker = &self.connection.docker().await?;
        let all = match only {
            Some(id) => Vec::from_iter(self.find(id).await?),
            None => self.inspect_all(docker).await?,
        };
        let mut logs = Vec::new();
        for inspected in all {
            let Some(info) = self.logging_container(&inspected).filter(is_desired) else { continue };
            let mut rotated_ms = None;
            if only.is_none() && has_all_log_files(&inspected).await {
                let created_ms = inspected.created.as_deref().and_then(parse_rfc3339).unwrap_or(0);
                let first_ms = timeout(FIRST_LINE_TIMEOUT, self.first_line_ms(docker, &info.id, inspected)).await;
                // Without that time, any line may be missing.
                rotated_ms = Some((created_ms, first_ms.ok().flatten().unwrap_or_else(now_ms)));
            }
            logs.push(EngineLog { info, rotated_ms });
        }
        Ok(logs)
    }

    async fn inspect_all(&self, docker: &DockerApi) -> Result<Vec<ContainerInspectResponse>, String> {
        let filters = Some(self.owner.filter(None));
        let options = ListContainersOptions { all: true, filters, ..ListContainersOptions::default() };
        let listed = docker.list_containers(Some(options)).await.map_err(|error| messages::from_error(&error))?;
        let ids = Vec::from_iter(listed.into_iter().filter_map(|summary| summary.id));
        let inspections = stream::iter(ids).map(|engine_id| async move { self.inspect(docker, &engine_id).await });
        let all: Vec<_> = inspections.buffer_unordered(INSPECTIONS_LIMIT).boxed().try_collect().await?;
        Ok(all.into_iter().flatten().collect())
    }

    async fn first_line_ms(
        &self,
        docker: &DockerApi,
        id: &ContainerRef,
        inspected: ContainerInspectResponse,
    ) -> Option<u64> {
        let options = LogOptions { timestamps: true, limit_bytes: Some(STAMP_BYTES), ..LogOptions::default() };
        let mut log =
            Box::pin(logs::open(docker.docker.clone(), &self.log_readers, id, inspected, options)).await.ok()?;
        let start = log.next().await?.ok()?;
        parse_rfc3339(String::from_utf8_lossy(&start).split_once(' ')?.0)
    }
}

/// Whether Docker has as many files of a log as it keeps, so that it may have dropped an older one. An engine that keeps one file, has
/// another driver than `json-file`, or runs on another machine, gives no such sign.
async fn has_all_log_files(inspected: &ContainerInspectResponse) -> bool {
    let options = inspected.host_config.as_ref().and_then(|host| host.log_config.as_ref()?.config.as_ref());
    let files = options.and_then(|options| options.get("max-file")?.parse::<u32>().ok());
    let Some((path, files @ 2..)) = inspected.log_path.as_deref().zip(files) else { return false };
    let is_compressed = options.and_then(|options| options.get("compress")).is_some_and(|value| value == "true");
    tokio::fs::metadata(format!("{path}.{}{}", files - 1, if is_compressed { ".gz" } else { "" })).await.is_ok()
}
