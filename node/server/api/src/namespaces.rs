//! What writes look up about their namespace: the Namespace itself, and that it has no quotas and no LimitRanges. Each lookup would be a
//! query of the core, and the answers seldom change.
//!
//! All of it is forgotten when any object of these kinds changes. An answer is added to what was known before it was asked for, so one
//! that a change has overtaken is forgotten too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use skein_kube::resource::{LIMIT_RANGES, NAMESPACES, RESOURCE_QUOTAS, Resource};

use crate::backend::{ApiRef, Rendered, Stopped};
use crate::state::ApiState;

/// How many answers of each sort are remembered. Further ones are asked for each time.
const ANSWERS_LIMIT: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct NamespaceCache(Mutex<Answers>);

#[derive(Debug, Default)]
struct Answers {
    namespaces: BTreeMap<Arc<str>, Arc<Rendered>>,
    /// Kinds, each with a namespace that has no such object.
    lacking: BTreeSet<(&'static str, Arc<str>)>,
}

impl NamespaceCache {
    async fn now(api: &ApiState) -> Result<Arc<Self>, Stopped> {
        api.namespaces.current_or(async { Ok(NamespaceCache::default()) }).await
    }
}

pub(crate) fn matters(object: &ApiRef) -> bool {
    [&NAMESPACES, &RESOURCE_QUOTAS, &LIMIT_RANGES].iter().any(|row| row.stored_kind == object.kind.as_str())
}

pub(crate) async fn get(api: &ApiState, name: &Arc<str>) -> Result<Option<Arc<Rendered>>, Stopped> {
    let cache = NamespaceCache::now(api).await?;
    if let Some(namespace) = cache.0.lock().namespaces.get(name) {
        return Ok(Some(namespace.clone()));
    }
    let found = api.backend.get(ApiRef { kind: NAMESPACES.kind(), namespace: "".into(), name: name.clone() }).await?;
    let mut answers = cache.0.lock();
    if answers.namespaces.len() < ANSWERS_LIMIT {
        answers.namespaces.extend(found.clone().map(|namespace| (name.clone(), namespace)));
    }
    Ok(found)
}

pub(crate) async fn quotas(api: &ApiState, namespace: &Arc<str>) -> Result<Vec<Arc<Rendered>>, Stopped> {
    list(api, &RESOURCE_QUOTAS, namespace).await
}

pub(crate) async fn limit_ranges(api: &ApiState, namespace: &Arc<str>) -> Result<Vec<Arc<Rendered>>, Stopped> {
    list(api, &LIMIT_RANGES, namespace).await
}

async fn list(api: &ApiState, resource: &Resource, namespace: &Arc<str>) -> Result<Vec<Arc<Rendered>>, Stopped> {
    let cache = NamespaceCache::now(api).await?;
    let place = (resource.stored_kind, namespace.clone());
    if cache.0.lock().lacking.contains(&place) {
        return Ok(Vec::new());
    }
    let all = api.backend.list(resource.kind(), Some(namespace.clone())).await?;
    let mut answers = cache.0.lock();
    if all.is_empty() && answers.lacking.len() < ANSWERS_LIMIT {
        answers.lacking.insert(place);
    }
    Ok(all)
}
