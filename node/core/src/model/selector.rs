//! Selectors by labels, as policies and workloads have them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::Value;

use super::affinity::Condition;
use super::needs::text_map;

/// Conditions on labels that must hold together. Without any it selects everything.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LabelSelector {
    labels: BTreeMap<String, String>,
    conditions: Vec<Condition>,
}

impl LabelSelector {
    /// Reads `matchLabels` and `matchExpressions`. A condition that makes no sense holds nowhere.
    #[must_use]
    pub fn of(selector: &Value) -> Self {
        let conditions = selector["matchExpressions"].as_array().into_iter().flatten();
        LabelSelector {
            labels: text_map(selector.get("matchLabels")),
            conditions: conditions.map(Condition::of).collect(),
        }
    }

    /// Whether it selects what has these labels.
    #[must_use]
    pub fn holds(&self, labels: &BTreeMap<String, String>) -> bool {
        self.holds_by(|key| labels.get(key).map(Cow::from))
    }

    /// The same for labels that are looked up one by one.
    pub(super) fn holds_by<'a>(&self, label: impl Fn(&str) -> Option<Cow<'a, str>>) -> bool {
        self.labels.iter().all(|(key, value)| label(key).as_deref() == Some(value))
            && self.conditions.iter().all(|condition| condition.holds(label(&condition.key).as_deref()))
    }

    /// Whether it looks at a label.
    pub(super) fn mentions(&self, key: &str) -> bool {
        self.labels.contains_key(key) || self.conditions.iter().any(|condition| condition.key == key)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn all_conditions_must_hold_and_none_holds_everywhere() {
        let labels = [("app", "web"), ("tier", "front")].map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let holds = |selector: &Value| LabelSelector::of(selector).holds(&labels);
        assert!(holds(&json!({})) && holds(&json!({"matchLabels": {"app": "web"}})));
        assert!(!holds(&json!({"matchLabels": {"app": "web", "tier": "back"}})));
        let expression = |operator: &str, values: &[&str]| {
            let condition = json!({"key": "tier", "operator": operator, "values": values});
            json!({"matchLabels": {"app": "web"}, "matchExpressions": [condition]})
        };
        assert!(holds(&expression("In", &["front", "back"])) && !holds(&expression("NotIn", &["front"])));
        assert!(holds(&expression("Exists", &[])) && !holds(&expression("DoesNotExist", &[])));
        assert!(!holds(&expression("Near", &["front"])));
    }
}
