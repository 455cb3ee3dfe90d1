//! Leaves the log of a Compose service without `logging` to the engine, if the engine's owner has configured logging.
//!
//! 1. Docker's API shows its `log-driver` but not its `log-opts`, and its configuration may be in flags or in any file. But it gives both to
//!    a container that names neither. So a trial container is created and inspected, once for each run of the engine. It never starts.
//! 2. An engine without any setting keeps a file that grows until the disk is full. There a service gets skein's rotation, as the
//!    containers of Kubernetes pods and sandboxes do everywhere.
//! 3. As under Docker, only a new container gets new settings. The log is no part of the shape by which a retained container is reused.

use bollard::models::{ContainerCreateBody, HostConfig, HostConfigLogConfig};
use bollard::query_parameters::CreateContainerOptions;
use skein_model::runtime::ContainerSpec;

use super::api::DockerApi;
use super::container::FILE_LOG_DRIVERS;
use super::trial::TrialKind;
use super::{DockerEngine, labels, messages, remove};
use crate::engine::StartError;

impl DockerEngine {
    /// Takes skein's rotation out of a request where the engine's own settings apply. `image` is the container's.
    pub(super) async fn defer_to_log_defaults(
        &self,
        docker: &DockerApi,
        spec: &ContainerSpec,
        image: &str,
        body: &mut ContainerCreateBody,
    ) -> Result<(), StartError> {
        let Some(host) = body.host_config.as_mut().filter(|_| leaves_log_to_engine(spec)) else { return Ok(()) };
        let failed = |reason| StartError::create(format!("the trial for the engine's log settings failed: {reason}"));
        if self.has_log_settings(docker, image).await.map_err(failed)? {
            host.log_config = None;
        }
        Ok(())
    }

    /// Rule 1. A service's own image is used, since not every engine can import the pause image.
    async fn has_log_settings(&self, docker: &DockerApi, image: &str) -> Result<bool, String> {
        let _alone = self.trials.finding_log_settings.lock().await;
        if let Some(has_settings) = self.trials.has_log_settings() {
            return Ok(has_settings);
        }
        let name = TrialKind::LogDefaults.container_name(&self.owner.node);
        // A daemon that was killed may have left one.
        remove(docker, &name).await?;
        let body = ContainerCreateBody {
            image: Some(image.to_owned()),
            // The image may have no command.
            entrypoint: Some(vec!["true".to_owned()]),
            host_config: Some(HostConfig { network_mode: Some("none".to_owned()), ..HostConfig::default() }),
            ..ContainerCreateBody::default()
        };
        let options = CreateContainerOptions { name: Some(name.clone()), ..CreateContainerOptions::default() };
        docker.create_container(Some(options), body).await.map_err(|error| messages::from_error(&error))?;
        let inspected = self.inspect(docker, &name).await;
        remove(docker, &name).await?;
        let log = inspected?.ok_or("its container is gone")?.host_config.and_then(|host| host.log_config);
        let has_settings = log.as_ref().is_some_and(is_configured);
        // The options may have a token.
        let driver = log.and_then(|log| log.typ);
        tracing::debug!(
            ?driver,
            has_settings,
            reason = "a trial container has shown them",
            "the engine's log settings"
        );
        self.trials.note_log_settings(has_settings);
        Ok(has_settings)
    }
}

/// Whether a container is a Compose service's, its hook's or that of `compose run`, and says nothing about its log.
fn leaves_log_to_engine(spec: &ContainerSpec) -> bool {
    let extras = &spec.extras;
    extras.engine.log.is_none() && (extras.retention.is_some() || extras.engine.labels.contains_key(labels::NAME))
}

/// Whether these are other settings than those of an engine that nobody has configured.
fn is_configured(log: &HostConfigLogConfig) -> bool {
    log.typ.as_deref().is_some_and(|driver| !FILE_LOG_DRIVERS.contains(&driver))
        || log.config.as_ref().is_some_and(|options| !options.is_empty())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;
    use skein_model::runtime::extras::LogRetention;

    use super::super::container::tests::spec;
    use super::*;

    #[test]
    fn any_other_driver_or_option_counts_as_a_setting() {
        for (log, expected) in [
            (json!({"Type": "json-file", "Config": {}}), false),
            (json!({"Type": "k8s-file"}), false),
            (json!({"Type": "json-file", "Config": {"max-size": "1g"}}), true),
            (json!({"Type": "journald"}), true),
            (json!({"Type": "none", "Config": {}}), true),
        ] {
            assert_eq!(is_configured(&serde_json::from_value(log.clone()).unwrap()), expected, "{log}");
        }
    }

    #[test]
    fn only_a_compose_service_without_logging_leaves_it_to_the_engine() {
        let mut container = spec();
        assert!(!leaves_log_to_engine(&container));
        container.extras.engine.labels.insert(labels::NAME.to_owned(), "shop-web-1".to_owned());
        assert!(leaves_log_to_engine(&container));
        container.extras.engine.log = Some(LogRetention::DEFAULT);
        assert!(!leaves_log_to_engine(&container));
    }
}
