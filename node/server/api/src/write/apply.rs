//! Server-side apply: a PATCH with the content type `application/apply-patch+yaml`.
//!
//! [`patch`](super::patch) passes such a request on to [`apply`]. (Plain `kubectl apply` merges on the client, and sends an
//! ordinary create or patch.) An apply has three steps:
//!
//! 1. Read the live object, and which field manager wrote each field.
//! 2. Merge the applied configuration into it. The rules are Kubernetes', and are implemented in `skein-kube`.
//! 3. Create or update the object through [`write`](crate::write), on the condition that it has not changed since step 1.
//!    Otherwise start again, since field ownership may have changed too.
//!
//! `managedFields` is not stored. It is derived from each field's author and from *notes*, hidden fields that an apply
//! writes along with the object.

use std::sync::Arc;

use skein_crdt_state::ManagerOperation;
use skein_kube::admission::PreparedWrite;
use skein_kube::apply::owners::{self, AuthoredFields};
use skein_kube::apply::{AppliedConfiguration, ApplyOptions, onto, release};
use skein_kube::status::Status;

use super::create::create_prepared;
use super::update::update;
use super::version::{lock, until_visible_again};
use super::{RACES_LIMIT, WriteParams};
use crate::admit::built_in;
use crate::backend::RenderedObject;
use crate::request::{ApiRequest, RequestTarget};
use crate::response::ApiResponse;
use crate::state::ApiState;
use crate::{access, namespaces, read};

/// Handles a server-side apply.
///
/// # Errors
/// When the body or the result is invalid, other managers own conflicting fields, or every retry lost a race.
pub(crate) async fn apply(
    api: &Arc<ApiState>,
    request: &ApiRequest<'_>,
    target: &RequestTarget,
) -> Result<ApiResponse, Status> {
    let options = ApplyOptions::from_query(request.query.iter())?;
    let (namespace, name) = (&*target.object.namespace, target.name());
    let applied = AppliedConfiguration::read(target.resource, namespace, name, &request.call.body, &options)?;
    let is_forced_apply = options.force && applied.resource_version.is_none();
    let request =
        ApiRequest { query: request.query.clone(), fields: request.fields.clone(), is_forced_apply, ..*request };
    apply_read(api, &request, target, &applied, &options).await
}

/// Applies a parsed body.
///
/// # Errors
/// As [`apply`].
pub(crate) async fn apply_read(
    api: &Arc<ApiState>,
    request: &ApiRequest<'_>,
    target: &RequestTarget,
    applied: &AppliedConfiguration,
    options: &ApplyOptions,
) -> Result<ApiResponse, Status> {
    for attempt in 1.. {
        // An error from the merge, such as a conflict with another field manager, is final.
        let planned = match api.backend.authored(target.object.clone()).await? {
            None => plan_create(target, applied, options)?,
            Some((current, authored)) => plan_update(api, target, (&current, authored), applied, options)?,
        };
        let seen_heads = planned.current.as_ref().map(|current| current.heads.clone());
        match planned.submit(api, request, target).await {
            // Another write came first. Wait until this node shows that write, or the retry would fail the same way.
            Err(status) if matches!(status.reason, "Conflict" | "AlreadyExists") && attempt < RACES_LIMIT => {
                until_visible_again(api, &target.object, seen_heads.as_deref()).await?;
            }
            result => return result,
        }
    }
    Err(Status::conflict(target.resource, target.name()))
}

/// The result of the merge, ready to be written.
struct ComputedWrite {
    /// The object that it replaces; `None` for a create.
    current: Option<RenderedObject>,
    prepared: PreparedWrite,
    change: WriteParams,
}

impl ComputedWrite {
    async fn submit(
        self,
        api: &Arc<ApiState>,
        request: &ApiRequest<'_>,
        target: &RequestTarget,
    ) -> Result<ApiResponse, Status> {
        let ComputedWrite { current, mut prepared, change } = self;
        let Some(current) = current else {
            // Permission to patch does not imply permission to create.
            let namespace = &target.object.namespace;
            let create = access::on_object(target.resource, "create", namespace, target.name(), None);
            access::authorize(api, &request.call.caller.user, &create).await?;
            let owner = namespaces::owner(api, target.resource, &target.object.namespace).await?;
            Box::pin(built_in::mutate(api, request, target, None, &mut prepared)).await?;
            return create_prepared(api, request, target.resource, owner, prepared, change).await;
        };
        let updated = update(api, request, target, &current, prepared, change).await?;
        Ok(updated.into_response(api, target))
    }
}

fn plan_create(
    target: &RequestTarget,
    applied: &AppliedConfiguration,
    options: &ApplyOptions,
) -> Result<ComputedWrite, Status> {
    let notes =
        owners::note_applied(target.resource, &AuthoredFields::default(), &[], &options.manager, &applied.fields)?;
    let change = WriteParams { if_heads: None, notes, operation: ManagerOperation::Apply, authored: None };
    let prepared = applied.clone().alone(target.resource, &target.object.namespace, target.name(), options)?;
    Ok(ComputedWrite { current: None, prepared, change })
}

fn plan_update(
    api: &ApiState,
    target: &RequestTarget,
    (current, authored): (&RenderedObject, AuthoredFields),
    applied: &AppliedConfiguration,
    options: &ApplyOptions,
) -> Result<ComputedWrite, Status> {
    let resource = target.resource;
    lock(api, target, current, applied.resource_version.as_deref())?;
    let owners = owners::owners(resource, &authored);
    let prepared = onto(resource, &current.value, applied, &owners, options)?;

    // Record the changes of field ownership that the new values alone would not show.
    let mut notes = owners::note_applied(resource, &authored, &owners, &options.manager, &applied.fields)?;
    let keeps_replica_count = prepared.object["spec"]["replicas"] == current.value["spec"]["replicas"];
    if notes.is_empty() && !keeps_replica_count {
        notes.extend(owners::note_scaled(&authored, &options.manager, &applied.fields));
    }
    if keeps_replica_count && options.is_of_scale() {
        notes.extend(release::by_unchanged_scale(resource, &authored));
    }
    notes.extend(release::by_force(
        resource,
        (&authored, &owners),
        (applied, options),
        (&current.value, &prepared.object),
    ));
    // Field ownership was computed for the version that was read.
    let if_heads = Some(current.heads.clone());
    notes.extend(owners::confirmations(resource, &authored, &applied.fields));
    let current = read::with_managed_fields(resource, current, &authored);
    let change = WriteParams { if_heads, notes, operation: ManagerOperation::Apply, authored: Some(authored) };
    Ok(ComputedWrite { current: Some(current), prepared, change })
}
