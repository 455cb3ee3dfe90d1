//! The PUT and PATCH handlers: they compute the new object and its precondition. `update.rs` stores it.

use std::sync::Arc;

use serde_json::{Value, json};
use skein_crdt_state::Edit;
use skein_kube::admission::{Prepared, prepare_read_patch, prepare_update};
use skein_kube::apply::{is_apply, only_for_apply, owners, release};
use skein_kube::patch::Patch;
use skein_kube::status::Status;

use super::update::{needs_managed_fields, update};
use super::version::{lock, until_shown_again, wait_to_see};
use super::{Change, RACES_LIMIT};
use crate::backend::{Authored, Rendered};
use crate::response::{ApiResponse, Versioned, set_version};
use crate::routes::{ApiRequest, Target};
use crate::state::ApiState;
use crate::{apply, read};

/// Answers a replace (PUT).
///
/// # Errors
/// When the object is not valid, does not exist, or is not the one that the client saw.
pub async fn replace(api: &Arc<ApiState>, asked: &ApiRequest<'_>, target: &Target) -> Result<ApiResponse, Status> {
    let (body, options) = (&asked.call.body, asked.write_options()?);
    let prepare =
        |current: &Rendered| prepare_update(target.resource, &current.value, body, asked.content_type(), &options);
    let (mut current, mut authored) = read::managed(api, target).await?;
    let mut prepared = prepare(&current)?;
    if wait_to_see(api, &target.object, &current, prepared.resource_version.as_deref()).await? {
        (current, authored) = read::managed(api, target).await?;
        prepared = prepare(&current)?;
    }
    let if_heads = lock(api, target, &current, prepared.resource_version.as_deref())?;
    // Without a resourceVersion, managedFields may be stale. Only a request to clear them is honoured.
    if if_heads.is_none() && prepared.managed_fields != Some(json!([{}])) {
        prepared.managed_fields = None;
    }
    let notes = owners_notes(target, &current, &authored, &mut prepared)?;
    let change = Change { if_heads, notes, authored: Some(authored), ..Change::default() };
    let after = update(api, asked, target, &current, prepared, change).await?;
    Ok(after.into_answer(api, target))
}

/// Answers a patch.
///
/// # Errors
/// When it cannot be applied, the result is not valid, the object does not exist or is not the one that the client saw.
pub async fn patch(api: &Arc<ApiState>, asked: &ApiRequest<'_>, target: &Target) -> Result<ApiResponse, Status> {
    if is_apply(asked.content_type()) {
        return apply::apply(api, asked, target).await;
    }
    only_for_apply(asked.query.iter())?;
    let (body, options) = (&asked.call.body, asked.write_options()?);
    // Its tests and list indexes are valid only for the version that was read.
    let (patch, warnings) = Patch::read_with(asked.content_type(), body, options.field_validation)?;
    let (is_json_patch, named_fields) = (matches!(patch, Patch::Json(_)), patch.named_fields(target.resource));
    for race in 1.. {
        let (current, authored, patched) = read_for_patch(api, asked, target, &patch).await?;
        let patched = patched.as_ref().unwrap_or(&current.value);
        let mut prepared = prepare_read_patch(target.resource, patched, &patch, warnings.clone(), &options)?;
        if race == 1 && wait_to_see(api, &target.object, &current, prepared.resource_version.as_deref()).await? {
            continue;
        }
        let named = lock(api, target, &current, prepared.resource_version.as_deref())?;
        let retry = is_json_patch && named.is_none() && race < RACES_LIMIT;
        let if_heads = if is_json_patch { Some(current.heads.clone()) } else { named };
        let mut notes = owners_notes(target, &current, &authored, &mut prepared)?;
        notes.extend(owners::confirmations(target.resource, &authored, &named_fields));
        let change = Change { if_heads, notes, authored: Some(authored), ..Change::default() };
        match update(api, asked, target, &current, prepared, change).await {
            Err(status) if status.reason == "Conflict" && retry => {
                until_shown_again(api, &target.object, Some(&current.heads)).await?;
            }
            other => return Ok(other?.into_answer(api, target)),
        }
    }
    Err(Status::conflict(target.resource, target.name()))
}

/// The current object with its stored fields, and the value that the patch applies to if that is another. Most patches need neither
/// `managedFields` nor a second copy.
async fn read_for_patch(
    api: &ApiState,
    asked: &ApiRequest<'_>,
    target: &Target,
    patch: &Patch,
) -> Result<(Rendered, Authored, Option<Value>), Status> {
    let found = api.backend.authored(target.object.clone()).await?;
    let (shown, authored) = found.ok_or_else(|| Status::not_found(target.resource, target.name()))?;
    let version = api.hub.version_of(&shown);
    let mut current = Rendered { value: shown.value.load().into(), ..Arc::unwrap_or_clone(shown) };
    if patch.ignores_managed_fields() && !needs_managed_fields(api, asked, target, &current).await? {
        set_version(current.value.make_mut(), version);
        return Ok((current, authored, None));
    }
    read::set_managed_fields(target.resource, current.value.make_mut(), &authored);
    let versioned = Versioned { value: &current.value, version }.to_value();
    Ok((current, authored, Some(versioned)))
}

/// The edits that carry out a client's change to managedFields, or else take from appliers what it removes.
fn owners_notes(
    target: &Target,
    current: &Rendered,
    authored: &Authored,
    prepared: &mut Prepared,
) -> Result<Vec<Edit>, Status> {
    let changed = prepared.managed_fields.take().filter(|wanted| *wanted != current.value["metadata"]["managedFields"]);
    let Some(wanted) = changed else {
        return Ok(release::by_update(target.resource, authored, (&current.value, &prepared.object)));
    };
    let (notes, warning) = owners::rewrite(target.resource, authored, &wanted)?;
    prepared.warnings.extend(warning);
    Ok(notes)
}
