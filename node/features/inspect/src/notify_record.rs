//! Reads what is stored about notifications: their targets, and which of those fail.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use skein_api::backend::ApiRef;
use skein_core::node::Node;
use skein_kube::resource::{CONFIG_MAPS, Resource, SECRETS};
use skein_status::FailingTarget;
use skein_status::notify::{NotificationRecords, NotifyTarget, TargetSummary};

/// The Secret and the ConfigMap. The name is also the field manager.
pub(crate) const NAMESPACE: &str = "kube-system";
pub(crate) const NAME: &str = "skein-notify";

/// The keys of the Secret or the ConfigMap.
pub(crate) fn data(node: &Node, resource: &Resource) -> BTreeMap<String, String> {
    let name = ApiRef { kind: resource.kind(), namespace: NAMESPACE.into(), name: NAME.into() };
    let data = node.projection().get(&name).and_then(|object| object.value["data"].as_object());
    data.into_iter().flatten().filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

/// What is replicated.
pub(crate) struct StoredTargets {
    /// By id. `None`: the entry is unreadable.
    pub(crate) targets: BTreeMap<String, Option<NotifyTarget>>,
    pub(crate) records: NotificationRecords,
}

impl StoredTargets {
    pub(crate) fn from_node(node: &Node) -> Self {
        let target = |text: &str| String::from_utf8(BASE64.decode(text).ok()?).ok()?.parse::<NotifyTarget>().ok();
        let targets = data(node, &SECRETS).into_iter().map(|(id, text)| (id, target(&text))).collect();
        // A record that somebody spoiled is as good as deleted: at worst an issue is announced again.
        let records = data(node, &CONFIG_MAPS).into_iter();
        let records = records.filter_map(|(key, text)| Some((key, serde_json::from_str(&text).ok()?))).collect();
        StoredTargets { targets, records }
    }

    pub(crate) fn records_of(&self, id: &str) -> NotificationRecords {
        let prefix = format!("{id}.");
        self.records
            .iter()
            .filter(|(key, _)| key.starts_with(&prefix))
            .map(|(key, record)| (key.clone(), record.clone()))
            .collect()
    }

    pub(crate) fn listed(&self, id: &str, target: Option<&NotifyTarget>) -> TargetSummary {
        let Some(target) = target else {
            let failure = Some(format!("its entry in the Secret {NAME} is unreadable"));
            return TargetSummary {
                id: id.to_owned(),
                host: "an unknown host".to_owned(),
                hint: String::new(),
                format: "-".to_owned(),
                failure,
            };
        };
        let failure = skein_status::notify::failure(&self.records_of(id)).map(str::to_owned);
        TargetSummary {
            id: id.to_owned(),
            host: target.to_string(),
            hint: target.hint(),
            format: target.format.as_str().to_owned(),
            failure,
        }
    }

    pub(crate) fn list(&self) -> Vec<TargetSummary> {
        self.targets.iter().map(|(id, target)| self.listed(id, target.as_ref())).collect()
    }
}

/// The targets that keep failing.
pub(crate) fn failing(node: &Node) -> Vec<FailingTarget> {
    let failing =
        |target: TargetSummary| Some(FailingTarget { reason: target.failure?, id: target.id, host: target.host });
    StoredTargets::from_node(node).list().into_iter().filter_map(failing).collect()
}
