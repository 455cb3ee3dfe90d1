//! Paged lists: `limit` and `continue`.
//!
//! 1. A token names the last object of a page, and the next page begins after that name. Nothing is kept here, so a token never expires
//!    and works at any peer. An object that exists throughout is listed exactly once.
//! 2. Each page shows its objects as they are now, and all have the version of the first. So a watch from that version repeats some
//!    changes, and misses none.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde_json::{Value, json};
use skein_kube::status::Status;

use super::backend::Rendered;
use super::query::Query;

/// The version of the first page, and the namespace and name of the last object so far.
type Token = (u64, String, String);

/// Which part of a list a client wants.
#[derive(Debug)]
pub(super) struct Paging {
    limit: usize,
    after: Option<Token>,
}

impl Paging {
    /// # Errors
    /// 400 for an invalid limit or token.
    pub(super) fn of(query: &Query) -> Result<Self, Status> {
        let wrong = || Status::bad_request("continue: this is not the token of a list's page; list again without it");
        let decode = |text: &str| serde_json::from_slice::<Token>(&BASE64.decode(text).ok()?).ok();
        let after = query.get("continue").filter(|text| !text.is_empty());
        let after = after.map(|text| decode(text).ok_or_else(wrong)).transpose()?;
        // Informers ask for the version 0, and Kubernetes then gives them everything at once too.
        let is_whole = after.is_none() && query.get("resourceVersion") == Some("0");
        let limit = query.number("limit")?.filter(|limit| *limit > 0 && !is_whole);
        Ok(Paging { limit: limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX), after })
    }

    /// The page of objects that are ordered by namespace and name, and the list's metadata. `version` is that of a list made now.
    pub(super) fn page<'a>(&self, objects: &'a [Arc<Rendered>], version: u64) -> (&'a [Arc<Rendered>], Value) {
        let (version, listed) = match &self.after {
            Some((first, namespace, name)) => {
                (*first, objects.partition_point(|object| place(object) <= (namespace.as_str(), name.as_str())))
            }
            None => (version, 0),
        };
        let (page, rest) = objects[listed..].split_at(self.limit.min(objects.len() - listed));
        let mut metadata = json!({"resourceVersion": version.to_string()});
        if let Some(last) = page.last().filter(|_| !rest.is_empty()) {
            let (namespace, name) = place(last);
            metadata["continue"] = BASE64.encode(json!([version, namespace, name]).to_string()).into();
            metadata["remainingItemCount"] = rest.len().into();
        }
        (page, metadata)
    }
}

fn place(object: &Rendered) -> (&str, &str) {
    let metadata = &object.value["metadata"];
    (metadata["namespace"].as_str().unwrap_or_default(), metadata["name"].as_str().unwrap_or_default())
}
