//! Says at an update which claims will get no snapshot before it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use serde_json::Value;
use skein_api::routes::Target;
use skein_api::table::Adviser;
use skein_kube::resource::PERSISTENT_VOLUME_CLAIMS;
use skein_kube::status::Status;
use skein_model::objects::volume_claim::named_by;
use skein_values::json::elements;

use crate::Storage;

/// How long a write waits for the claims' machines. Without their answer it goes on, and the claim's event tells later.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(2);

impl Adviser for Storage {
    fn warnings<'a>(
        &'a self,
        target: &'a Target,
        old: &'a Value,
        new: &'a Value,
    ) -> BoxFuture<'a, Result<Vec<String>, Status>> {
        Box::pin(warnings(self, target, old, new))
    }
}

/// The warnings for a write that gives a workload another image.
async fn warnings(storage: &Storage, target: &Target, old: &Value, new: &Value) -> Result<Vec<String>, Status> {
    let pod = &new["spec"]["template"]["spec"];
    let named = named_by(pod);
    let templates = elements(&new["spec"]["volumeClaimTemplates"]).filter_map(|it| it["metadata"]["name"].as_str());
    let prefixes: Vec<String> = templates.map(|template| format!("{template}-{}-", target.name())).collect();
    let is_update =
        !(named.is_empty() && prefixes.is_empty()) && images(pod) != images(&old["spec"]["template"]["spec"]);
    if !is_update {
        return Ok(Vec::new());
    }
    let is_mounted = |name: &str| named.iter().any(|it| it == name) || prefixes.iter().any(|it| name.starts_with(it));
    let claims =
        storage.handle.api.backend.list(PERSISTENT_VOLUME_CLAIMS.kind(), Some(target.object.namespace.clone())).await?;
    let keys = claims.iter().filter_map(|claim| claim.key.clone()).filter(|key| is_mounted(key.name()));
    Ok(match tokio::time::timeout(MEASURE_TIMEOUT, storage.describe_claims(keys.collect())).await {
        Ok((claims, _)) => claims.iter().filter_map(skein_values::volumes::VolumeUse::warning).collect(),
        Err(_) => vec!["its claims could not be measured in time, and may get no snapshot before this update".into()],
    })
}

fn images(pod: &Value) -> BTreeSet<&str> {
    let containers = elements(&pod["initContainers"]).chain(elements(&pod["containers"]));
    containers.filter_map(|container| container["image"].as_str()).collect()
}
