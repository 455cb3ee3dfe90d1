//! What controllers write of an object's status. Of such a write the status counts and nothing else.

use serde_json::{Value, json};

use super::{WriteOptions, check_type_of, same, text};
use crate::apply::is_apply;
use crate::patch::Patch;
use crate::resource::{self, Resource};
use crate::schema::readiness::for_status;
use crate::status::Status;
use crate::structure::{FieldValidation, normalise_part};
use crate::{body, convert};

/// A status that a client has written.
#[derive(Debug, Clone, PartialEq)]
pub struct WrittenStatus {
    /// All of it; an empty object: none.
    pub status: Value,
    /// The version that the object must have, if the client named one.
    pub resource_version: Option<String>,
    /// Whether it holds for what was read and for nothing else, as a patch that goes by places in lists.
    pub rests_on_old: bool,
    /// For the client.
    pub warnings: Vec<String>,
}

/// Reads a replacement of `old`, which is the object as it is shown in the version that it is stored in.
///
/// # Errors
/// 400 when it cannot be read or is about another object, 409 when another life is meant.
pub fn replaced_status(
    resource: &Resource,
    old: &Value,
    bytes: &[u8],
    content_type: Option<&str>,
    options: &WriteOptions,
) -> Result<WrittenStatus, Status> {
    let (new, warnings) = body::read_with_status(content_type, bytes, options.field_validation)?;
    let resource_version =
        Some(text(new["metadata"].get("resourceVersion")).to_owned()).filter(|text| !text.is_empty());
    let written = WrittenStatus { status: json!({}), resource_version, rests_on_old: false, warnings };
    checked(resource, old, new, written, options.field_validation)
}

/// Reads a patch of `old`, which is the object as it is shown in the version that it is stored in. Nobody owns fields of a status, so what is applied
/// is laid onto what is there.
///
/// # Errors
/// As [`replaced_status`], and 415 or 422 when the patch cannot be read or applied.
pub fn patched_status(
    resource: &Resource,
    old: &Value,
    bytes: &[u8],
    content_type: Option<&str>,
    options: &WriteOptions,
) -> Result<WrittenStatus, Status> {
    let (patch, warnings) = if is_apply(content_type) {
        let (applied, warnings) = body::read_yaml(bytes, options.field_validation)?;
        check_type_of(resource.kind_name, &resource.api_version(), &applied)?;
        let said = ["metadata", "status"].into_iter();
        let said = said.filter_map(|field| Some((field.to_owned(), applied.get(field)?.clone())));
        (Patch::Strategic(Value::Object(said.collect())), warnings)
    } else {
        Patch::read_with(content_type, bytes, options.field_validation)?
    };
    let shown = convert::from_stored(resource, old);
    let new = patch.apply_to(for_status(resource.schema), shown.as_ref().unwrap_or(old))?;
    let (resource_version, rests_on_old) = (patch.resource_version(), matches!(patch, Patch::Json(_)));
    let written = WrittenStatus { status: json!({}), resource_version, rests_on_old, warnings };
    checked(resource, old, new, written, options.field_validation)
}

fn checked(
    resource: &Resource,
    old: &Value,
    mut new: Value,
    mut written: WrittenStatus,
    fields: FieldValidation,
) -> Result<WrittenStatus, Status> {
    if !new.is_object() {
        return Err(super::not_an_object(&new));
    }
    check_type_of(resource.kind_name, &resource.api_version(), &new)?;
    let (name, namespace) = (text(old["metadata"].get("name")), text(old["metadata"].get("namespace")));
    same("name", new["metadata"].get("name"), name, true)?;
    same("namespace", new["metadata"].get("namespace"), namespace, resource.namespaced)?;
    let (asked, has) = (text(new["metadata"].get("uid")), text(old["metadata"].get("uid")));
    if !asked.is_empty() && asked != has {
        return Err(Status::uid_conflict(resource, name, asked, has));
    }
    // It is kept in the words of the version that the object is stored in.
    let stored = resource::of_kind(&resource.kind()).unwrap_or(resource);
    let field = stored.schema.field("status").ok_or_else(Status::no_such_resource)?;
    let mut status = new["status"].take();
    if status.is_null() {
        return Ok(written);
    }
    if !status.is_object() {
        return Err(Status::bad_request(format!("status: expected an object, got {}", body::kind_of(&status))));
    }
    let findings = normalise_part(&field.ty, &mut status, "status", fields);
    if !findings.problems.is_empty() {
        return Err(Status::undecodable(resource, &findings.problems));
    }
    written.warnings.extend(findings.warnings);
    Ok(WrittenStatus { status, ..written })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::resource::SERVICES;

    fn old() -> Value {
        let balancer = json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}});
        let metadata = json!({"name": "web", "namespace": "shop", "uid": "u", "resourceVersion": "7"});
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {}, "status": balancer})
    }

    fn replaced(body: &Value) -> Result<WrittenStatus, Status> {
        replaced_status(&SERVICES, &old(), body.to_string().as_bytes(), None, &WriteOptions::default())
    }

    #[test]
    fn a_replacement_names_its_version_and_may_leave_the_status_out() {
        let mut new = old();
        new["status"]["loadBalancer"]["ingress"][0]["hostname"] = json!("a");
        let written = replaced(&new).unwrap();
        assert_eq!((&written.status, written.resource_version.as_deref()), (&new["status"], Some("7")));
        assert_eq!(replaced(&json!({"metadata": {"name": "web"}})).unwrap().status, json!({}));
    }

    #[test]
    fn a_patch_of_any_form_changes_the_status_that_there_is() {
        for (form, patch) in [
            ("merge-patch+json", json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}})),
            ("strategic-merge-patch+json", json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}})),
            ("apply-patch+yaml", json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}})),
            (
                "json-patch+json",
                json!([{"op": "add", "path": "/status/conditions", "value": [{"type": "Ready", "status": "True"}]}]),
            ),
        ] {
            let (form, bytes) = (format!("application/{form}"), patch.to_string());
            let options = WriteOptions::default();
            let written = patched_status(&SERVICES, &old(), bytes.as_bytes(), Some(&form), &options).unwrap();
            assert_eq!(written.status["conditions"][0]["type"], "Ready", "{form}");
            assert_eq!(written.status["loadBalancer"], old()["status"]["loadBalancer"], "{form}");
            assert_eq!(written.rests_on_old, form.contains("json-patch"));
        }
        let apply = Some("application/apply-patch+yaml");
        let nothing = patched_status(&SERVICES, &old(), b"kind: Service", apply, &WriteOptions::default()).unwrap();
        assert_eq!(nothing.status, old()["status"], "who says nothing of it changes nothing");
    }

    #[test]
    fn what_is_wrong_is_named_with_its_place() {
        for (body, code, says) in [
            (json!({"metadata": {"name": "db"}}), 400, "(db) does not match"),
            (json!({"metadata": {"uid": "v"}}), 409, "UID in precondition: v"),
            (json!({"status": "fine"}), 400, "status: expected an object"),
            (json!({"status": {"loadBalancer": {"ingress": {}}}}), 400, "status.loadBalancer.ingress: expected a list"),
        ] {
            let error = replaced(&body).unwrap_err();
            assert!(error.code == code && error.message.contains(says), "{body}: {error:?}");
        }
        let typo = replaced(&json!({"status": {"loadbalancer": {}}})).unwrap();
        assert_eq!((typo.status, typo.warnings.len()), (json!({}), 1));
    }
}
