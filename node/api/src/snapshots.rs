//! Says at an update which claims will get no snapshot before it.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use skein_kube::resource::PERSISTENT_VOLUME_CLAIMS;
use skein_kube::status::Status;
use skein_model::objects::volume_claim::named_by;
use skein_values::json::elements;

use super::routes::Target;
use super::shell::Shell;

/// How long a write waits for the claims' machines. Without their answer it goes on, and the claim's event tells later.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(2);

/// The warnings for a write that gives a workload another image.
pub(super) async fn warnings(shell: &Shell, target: &Target, old: &Value, new: &Value) -> Result<Vec<String>, Status> {
    let pod = &new["spec"]["template"]["spec"];
    let named = named_by(pod);
    let templates = elements(&new["spec"]["volumeClaimTemplates"]).filter_map(|it| it["metadata"]["name"].as_str());
    let prefixes: Vec<String> = templates.map(|template| format!("{template}-{}-", target.name())).collect();
    let is_update =
        !(named.is_empty() && prefixes.is_empty()) && images(pod) != images(&old["spec"]["template"]["spec"]);
    let Some(data) = shell.backend.claim_data().filter(|_| is_update) else { return Ok(Vec::new()) };
    let is_its = |name: &str| named.iter().any(|it| it == name) || prefixes.iter().any(|it| name.starts_with(it));
    let claims = shell.backend.list(PERSISTENT_VOLUME_CLAIMS.kind(), Some(target.object.namespace.clone())).await?;
    let keys = claims.iter().filter_map(|claim| claim.key.clone()).filter(|key| is_its(key.name()));
    Ok(match tokio::time::timeout(MEASURE_TIMEOUT, data.describe(keys.collect())).await {
        Ok((claims, _)) => claims.iter().filter_map(skein_values::volumes::VolumeUse::warning).collect(),
        Err(_) => vec!["its claims could not be measured in time, and may get no snapshot before this update".into()],
    })
}

fn images(pod: &Value) -> BTreeSet<&str> {
    let containers = elements(&pod["initContainers"]).chain(elements(&pod["containers"]));
    containers.filter_map(|container| container["image"].as_str()).collect()
}
