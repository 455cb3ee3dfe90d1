//! The routes that say how much data claims have, and that fill a new one from a folder of this machine.

use std::sync::Arc;

use skein_history::Name;
use skein_history::report::List;
use skein_kube::authorize::Action;
use skein_kube::resource::PERSISTENT_VOLUME_CLAIMS;
use skein_kube::status::Status;
use skein_values::volumes::{FillRequest, VolumeUse};

use crate::backend::ApiRef;
use crate::shell::{Call, Origin, Shell};
use skein_kube::query::Query;

/// The claims that the caller may read, of one `namespace` and `name` if those are given.
pub(super) async fn list(shell: &Arc<Shell>, call: &Call, query: &Query) -> Result<List<VolumeUse>, Status> {
    let data = shell.backend.claim_data().ok_or_else(Status::no_such_resource)?;
    let given = |name| query.get(name).filter(|text| !text.is_empty());
    let known = shell.known.now(&*shell.backend).await?;
    let is_meant = |claim: &Name| {
        let (resource, user) = (PERSISTENT_VOLUME_CLAIMS.plural, &call.caller.user);
        let (namespace, name) = (&*claim.namespace, &*claim.name);
        let action = Action::Resource { verb: "get", group: "", resource, subresource: "", namespace, name };
        given("name").is_none_or(|asked| asked == name)
            && (user.is_master() || known.policy.allows(user, &action).is_some())
    };
    let claims = shell.backend.list(PERSISTENT_VOLUME_CLAIMS.kind(), given("namespace").map(Into::into)).await?;
    let keys = claims.iter().filter_map(|claim| claim.key.clone()).filter(|key| is_meant(&Name::of(key)));
    let (items, warnings) = data.describe(keys.collect()).await;
    Ok(List { items, warnings })
}

/// Begins the copy. It reads any path as the daemon's user, so it is for the node's own socket.
pub(super) async fn fill(shell: &Arc<Shell>, call: &Call) -> Result<(), Status> {
    if call.origin != Origin::Socket {
        let message = "fill is answered on the node's own socket only (run skein on the node itself)";
        return Err(Status::new(403, "Forbidden", message));
    }
    let FillRequest { namespace, name, path } = serde_json::from_slice(&call.body)
        .map_err(|error| Status::bad_request(format!("fill takes namespace, name and path: {error}")))?;
    let data = shell.backend.claim_data().ok_or_else(Status::no_such_resource)?;
    let absent = Status::new(404, "NotFound", format!("there is no claim {namespace}/{name}"));
    let claim = ApiRef { kind: PERSISTENT_VOLUME_CLAIMS.kind(), namespace: namespace.into(), name: name.into() };
    let claim = shell.backend.get(claim).await?.and_then(|claim| claim.key.clone()).ok_or(absent)?;
    data.fill(claim, path).await.map_err(|error| Status::new(422, "Invalid", error.to_string()))
}
