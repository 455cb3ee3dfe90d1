//! The routes of the history, the trash and the data of claims. What they show is in `skein-history`; here it is cut down to what the caller may read.
//!
//! To see the contents of a deleted namespace, a user needs `get` in all namespaces. So the owner of a new namespace with the same name
//! sees nothing of the old one.

use std::sync::Arc;

use serde_json::{Value, json};
use skein_api::access::rbac_cache::RbacSnapshot;
use skein_api::access::{self, Caller};
use skein_api::catalog;
use skein_api::http::Method;
use skein_api::state::{ApiState, BufferedRequest, now_ms};
use skein_api::writer::{ApiAddress, ApiWriter};
use skein_crdt_state::{Kind, ObjectKey};
use skein_history::report::{HistoryItem, ItemList, TrashedData, TrashedObject, TrashedProject};
use skein_history::trash::{EMPTIED_KEY, EMPTIED_NAME};
use skein_history::{History, ObjectHistory, ObjectName};
use skein_kube::authorize::{AccessRequest, RequestUser};
use skein_kube::query::Query;
use skein_kube::resource::{self, CONFIG_MAPS, EVENTS, NAMESPACES};
use skein_kube::status::Status;
use skein_kube::time::rfc3339;
use skein_model::custom::DEFINITION_KIND;
use skein_storage::data::{ClaimData, KeptData};
use skein_values::json::{elements, text};
use skein_values::kind::SYSTEM_NAMESPACE;

use crate::{UndoService, actions, peers, releases};

/// How many operations are listed unless the caller says.
const DEFAULT_LIMIT: u64 = 100;

pub(crate) async fn operations(service: &UndoService, call: &BufferedRequest) -> Result<ItemList<HistoryItem>, Status> {
    let query = Query::parse(call.uri.query())?;
    let view = HistoryView::new(service, &call.caller, &query).await?;
    let (rights, is_of_one_object) = (view.rights.clone(), view.object.is_some());
    let mut list = view.operations(&service.handle.api, &query).await?;
    if !is_of_one_object {
        releases::describe(&service.handle, &rights, &mut list.items).await?;
    }
    Ok(list)
}

pub(crate) async fn blame(service: &UndoService, call: &BufferedRequest) -> Result<Value, Status> {
    HistoryView::new(service, &call.caller, &Query::parse(call.uri.query())?).await?.blame()
}

pub(crate) async fn diff(service: &UndoService, call: &BufferedRequest) -> Result<Value, Status> {
    let query = Query::parse(call.uri.query())?;
    let since_ms = since_ms(&query)?.ok_or_else(|| Status::bad_request("since: seconds are needed"))?;
    let view = HistoryView::new(service, &call.caller, &query).await?;
    let mut list = view.history.diff(since_ms, &|object| view.shows(object));
    list.warnings.extend(view.warnings);
    Ok(json!(list))
}

pub(crate) async fn trash(service: &UndoService, call: &BufferedRequest) -> Result<Value, Status> {
    Ok(HistoryView::new(service, &call.caller, &Query::parse(call.uri.query())?).await?.trash(&*service.data).await)
}

fn since_ms(query: &Query) -> Result<Option<u64>, Status> {
    Ok(query.number("since")?.map(|seconds| now_ms().saturating_sub(seconds.saturating_mul(1000))))
}

/// What one caller may do.
#[derive(Clone)]
pub(crate) struct CallerRights {
    known: Arc<RbacSnapshot>,
    user: RequestUser,
}

impl CallerRights {
    pub(crate) async fn for_caller(api: &ApiState, caller: &Caller) -> Result<Self, Status> {
        Ok(CallerRights { known: api.rbac_cache.now(&*api.backend).await?, user: caller.user.clone() })
    }

    pub(crate) fn allows(&self, verb: &str, name: &ObjectName, namespace: &str) -> bool {
        let custom = || name.kind.as_str().split_once('.').unwrap_or((name.kind.as_str(), ""));
        let (resource, group) = resource::for_kind(&name.kind).map_or_else(custom, |item| (item.plural, item.group));
        // The tags are read and written through the registry.
        let method =
            [("get", Method::GET), ("patch", Method::PUT)].into_iter().find(|(known_verb, _)| *known_verb == verb);
        let by_registry = |(_, method): &(&str, Method)| {
            self.known.policy.allows(&self.user, &access::path_action(method, "/v2/")).is_some()
        };
        if name.is_image_tags() && method.as_ref().is_some_and(by_registry) {
            return true;
        }
        let name = if verb == "create" { "" } else { &name.name };
        let action = AccessRequest::Resource { verb, group, resource, subresource: "", namespace, name };
        self.user.is_master() || self.known.policy.allows(&self.user, &action).is_some()
    }
}

/// The history as one caller sees it.
pub(crate) struct HistoryView {
    pub(crate) history: History,
    pub(crate) warnings: Vec<String>,
    pub(crate) rights: CallerRights,
    namespace: Option<String>,
    object: Option<(Kind, String)>,
}

impl HistoryView {
    pub(crate) async fn new(service: &UndoService, caller: &Caller, query: &Query) -> Result<Self, Status> {
        let api = &service.handle.api;
        let given = |name| query.get(name).filter(|text| !text.is_empty());
        let object = match given("object") {
            Some(object) => Some(named(api, object).await?),
            None => None,
        };
        let namespace = given("namespace").or(object.as_ref().map(|_| "default")).map(str::to_owned);
        let (history, warnings) = peers::read(service).await?;
        Ok(HistoryView { history, warnings, rights: CallerRights::for_caller(api, caller).await?, namespace, object })
    }

    pub(crate) fn allows(&self, verb: &str, name: &ObjectName, namespace: &str) -> bool {
        self.rights.allows(verb, name, namespace)
    }

    /// What was in a deleted namespace needs rights in all, since its name may be someone else's now.
    pub(crate) fn may_read(&self, object: &ObjectHistory) -> bool {
        let name = &object.name;
        let object_namespace = if name.kind == NAMESPACES.kind() { &name.name } else { &name.namespace };
        self.allows("get", name, if self.history.has_namespace(object) { object_namespace } else { "" })
    }

    fn shows(&self, object: &ObjectHistory) -> bool {
        let ObjectName { kind, namespace, name } = &object.name;
        let is_selected = match (&self.object, &self.namespace) {
            (Some(selected), within) => {
                (kind, name) == (&selected.0, &selected.1)
                    && (namespace.is_empty() || Some(namespace) == within.as_ref())
            }
            (None, Some(selected)) => selected == namespace || (*kind == NAMESPACES.kind() && selected == name),
            (None, None) => true,
        };
        is_selected && self.may_read(object)
    }

    async fn operations(self, api: &ApiState, query: &Query) -> Result<ItemList<HistoryItem>, Status> {
        let (id, user) = (query.get("id"), query.get("user"));
        let range_ms =
            query.number("sinceMs")?.or(since_ms(query)?).unwrap_or(0)..=query.number("untilMs")?.unwrap_or(u64::MAX);
        let limit = usize::try_from(query.number("limit")?.unwrap_or(DEFAULT_LIMIT)).unwrap_or(usize::MAX);
        let (shows_all, shows) = (query.flag("all")? || id.is_some(), |object: &ObjectHistory| self.shows(object));
        let is_selected = |its_id: &str, its_user: &str, time_ms: u64| {
            id.is_none_or(|id| id == its_id) && user.is_none_or(|user| user == its_user) && range_ms.contains(&time_ms)
        };
        let selected = self.history.operations().iter().rev();
        let selected = selected.filter(|entry| {
            (shows_all || entry.is_persons) && is_selected(&entry.id, &entry.user, entry.stamp.millis())
        });
        let selected = selected.filter_map(|operation| self.history.item(operation, &shows)).map(actions::for_display);
        let mut items: Vec<HistoryItem> = selected.take(limit.saturating_add(1)).collect();
        items.reverse();
        let nodes = ObjectName { kind: resource::NODES.kind(), namespace: String::new(), name: String::new() };
        if self.object.is_none() && self.allows("list", &nodes, "") {
            let merges = self.history.merges(&self.ran_twice(api).await?, &shows);
            items.extend(merges.into_iter().filter(|item| is_selected(&item.id, &item.user, item.time_ms)));
        }
        items.sort_by_key(|item| item.time_ms);
        let mut warnings = self.warnings;
        if items.len() > limit {
            items.drain(..items.len() - limit);
            warnings.push(format!("only the last {limit} operations are shown"));
        }
        match id {
            Some(id) if items.is_empty() => return Err(no_operation(id)),
            Some(_) => {}
            None => items.iter_mut().flat_map(|item| &mut item.changes).for_each(|change| change.fields.clear()),
        }
        Ok(ItemList { items, warnings })
    }

    /// The events about work that ran on both sides of a partition, with their times.
    async fn ran_twice(&self, api: &ApiState) -> Result<Vec<(u64, String)>, Status> {
        let events = api.backend.list(EVENTS.kind(), self.namespace.as_deref().map(Into::into)).await?;
        let line = |event: &Value| {
            let [kind, namespace, name] =
                ["kind", "namespace", "name"].map(|item| text(&event["involvedObject"][item]));
            let events_name = ObjectName { kind: EVENTS.kind(), namespace: String::new(), name: String::new() };
            let time_ms = skein_values::time::parse_rfc3339(text(&event["firstTimestamp"]))?;
            let line = format!("{kind} {namespace}/{name}: {}", text(&event["message"]));
            self.allows("list", &events_name, namespace).then_some((time_ms, line))
        };
        let events =
            events.iter().filter(|rendered| matches!(text(&rendered.value["reason"]), "RanTwice" | "Duplicated"));
        Ok(events.filter_map(|rendered| line(&rendered.value)).collect())
    }

    fn blame(self) -> Result<Value, Status> {
        let (kind, name) = self.object.clone().ok_or_else(|| Status::bad_request("object: KIND/NAME is needed"))?;
        let find = |namespace: &str| {
            let name = ObjectName { kind: kind.clone(), namespace: namespace.to_owned(), name: name.clone() };
            self.history.current(&name).filter(|object| self.may_read(object))
        };
        let namespace = self.namespace.as_deref().unwrap_or("");
        let absent = format!("there is no stored {kind} {name} that you may read in the namespace {namespace}");
        let object = find(namespace).or_else(|| find("")).ok_or_else(|| Status::new(404, "NotFound", absent))?;
        Ok(json!(ItemList { items: self.history.blame(object), warnings: Vec::new() }))
    }

    async fn trash(self, data: &dyn ClaimData) -> Value {
        let mut items = self.history.trash(&|object| self.shows(object));
        let mut warnings = self.warnings.clone();
        let sees_all = self.rights.user.is_master() && self.namespace.is_none();
        let returned = self.history.returned_claims(&|object| self.shows(object));
        let has_claims = items.iter().chain(&returned).any(|(keys, _)| !keys.is_empty());
        if has_claims || sees_all {
            let (kept, more) = data.kept().await;
            warnings.extend(more);
            add_data(&mut items, returned, &kept);
            warnings.extend(kept.iter().filter(|kept| sees_all && !self.history.has(&kept.claim)).map(|kept| {
                format!(
                    "{} is not in the trash, but its data is: in claims/.trash or copies/.trash of the data directory on {}",
                    ObjectName::from_key(&kept.claim),
                    kept.nodes.join(" and ")
                )
            }));
        }
        // A claim of which only its volume tells is listed for the sake of its data.
        let items = items.into_iter().map(|(_, item)| item).filter(|item| item.bytes > 0 || item.data.is_some());
        let items = Vec::from_iter(items);
        json!({"projects": TrashedProject::from_items(&items), "items": items, "warnings": warnings})
    }
}

/// An item of the trash, and the claims under which its data may be kept.
type WithClaims = (Vec<ObjectKey>, TrashedObject);

/// Adds the kept data to each claim in `items`. A claim in `returned` joins `items` if another replica was restored instead of a kept copy.
fn add_data(items: &mut Vec<WithClaims>, returned: Vec<WithClaims>, kept: &[KeptData]) {
    let passed_over =
        |keys: &[ObjectKey]| kept.iter().find(|data| data.is_passed_over && keys.first() == Some(&data.claim));
    items.extend(returned.into_iter().filter(|(keys, _)| passed_over(keys).is_some()));
    for (keys, item) in items {
        let offered = keys.iter().find_map(|key| kept.iter().find(|data| !data.is_passed_over && data.claim == *key));
        if let Some(kept) = passed_over(keys) {
            item.until_ms = item.until_ms.min(kept.until_ms);
            item.missing = Some(format!(
                "another replica was restored; that on {} may have later writes, and is in */.trash/{}/data of its \
                 data directory",
                kept.nodes.join(" and "),
                item.uid
            ));
        } else if let Some(kept) = offered {
            item.data = Some(TrashedData { nodes: kept.nodes.clone(), bytes: kept.bytes, until_ms: kept.until_ms });
            item.command = Some(format!("skein undo {}", item.uid));
        }
    }
}

pub(crate) fn no_operation(id: &str) -> Status {
    let message = format!("there is no operation {id} that you may see; skein history and skein trash show the ids");
    Status::new(404, "NotFound", message)
}

/// The stored kind and the name in `KIND/NAME`.
async fn named(api: &ApiState, object: &str) -> Result<(Kind, String), Status> {
    let malformed = || Status::bad_request(format!("object: \"{object}\" is not KIND/NAME, such as deployment/web"));
    let (called, name) = object.split_once('/').ok_or_else(malformed)?;
    let called = called.to_lowercase();
    let (short, group) = called.split_once('.').map_or((&*called, None), |(short, group)| (short, Some(group)));
    let definitions = catalog::now(api).await?;
    let custom = definitions.catalog.definitions().find(|definition| {
        let spec = &definition.source()["spec"];
        let forms = ["plural", "singular", "kind"].into_iter().map(|form| &spec["names"][form]);
        let mut forms = forms.chain(elements(&spec["names"]["shortNames"]));
        group.is_none_or(|group| spec["group"] == group) && forms.any(|form| text(form).eq_ignore_ascii_case(short))
    });
    let kind = match (resource::called(short).filter(|item| group.is_none_or(|group| item.group == group)), custom) {
        (Some(resource), _) => resource.kind(),
        (None, Some(definition)) => Kind::new(&definition.name),
        _ if ["crd", "crds", "customresourcedefinition", "customresourcedefinitions"].contains(&short) => {
            Kind::new(DEFINITION_KIND)
        }
        // Its definition may be in the trash, too.
        _ if group.is_some() => Kind::new(&called),
        _ => {
            return Err(Status::bad_request(format!(
                "object: there is no kind \"{called}\"; see kubectl api-resources"
            )));
        }
    };
    Ok((kind, name.to_owned()))
}

/// Writes what this node knows to be deleted into a ConfigMap, so that nodes that are away empty theirs when they return.
pub(crate) async fn empty_trash(service: &UndoService, call: &BufferedRequest) -> Result<Value, Status> {
    let (emptying, before) =
        service.handle.query(|node, now| (node.emptying(now), node.trash().deleted(node.store()))).await?;
    let value = emptying.line(&rfc3339(now_ms()));
    let object = json!({"metadata": {"name": EMPTIED_NAME}, "data": {EMPTIED_KEY: value}});
    let writer = ApiWriter::for_caller(&service.handle.api, call);
    let maps = ApiAddress::from_resource(&CONFIG_MAPS, SYSTEM_NAMESPACE);
    match writer.create(&maps, &object).await {
        Err(status) if status.code == 409 => writer.patch(&maps.named(EMPTIED_NAME), &object).await?,
        created => created?,
    };
    // The line has room for only so many runs of daemons, and a webhook may have changed it.
    let after = service.handle.query(|node, _| node.trash().deleted(node.store())).await?;
    match before.intersection(&after).count() {
        0 => Ok(json!({})),
        left => {
            let total = before.len();
            let message = format!("the trash still has {left} of its {total} objects; empty it again");
            Err(Status::new(409, "Conflict", message))
        }
    }
}
