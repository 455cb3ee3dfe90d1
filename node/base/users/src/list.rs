//! The list of users, which `/skein/v1/users` serves: everyone who has a valid credential, a password, a role or a namespace.
//!
//! `skein user ls -o json` prints the items of `/skein/v1/users`. Users without `get` on that path see only themselves.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skein_values::json::{elements, text};
use skein_values::time::rfc3339;

use crate::ADMIN;
use crate::credentials::{CredentialKind, CredentialRecords, RECORDS_NAME};
use crate::owner::NamespaceOwner;
use crate::revocations::{PHONE_PREFIX, Revocations};

/// The inputs from which the user list is built.
#[derive(Debug)]
pub struct UserListInputs<'a> {
    /// What was issued.
    pub records: &'a CredentialRecords,
    /// What was revoked.
    pub revoked: &'a Revocations,
    /// For each epoch of the keys, when a rotation ends its credentials, in seconds since the Unix epoch.
    pub lapses_s: BTreeMap<String, u64>,
    /// All RoleBindings and ClusterRoleBindings.
    pub bindings: Vec<&'a Value>,
    /// All namespaces.
    pub namespaces: Vec<&'a Value>,
    /// Seconds since the Unix epoch.
    pub now_s: u64,
}

/// The answer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UserList {
    /// By name.
    pub items: Vec<UserSummary>,
    /// What may be missing.
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UserSummary {
    pub name: String,
    /// The namespaces that `skein user add` has given the user.
    pub namespaces: Vec<String>,
    /// What the user may do.
    pub roles: Vec<BoundRole>,
    /// The valid credentials, the last to end first.
    pub credentials: Vec<CredentialSummary>,
    /// Whether the user can log in with a password.
    #[serde(rename = "hasPassword")]
    pub has_password: bool,
}

/// A role that a binding gives.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BoundRole {
    pub name: String,
    /// Where it holds; empty for the whole cluster.
    pub namespace: String,
    /// The binding's name.
    pub binding: String,
    /// The group through which the user has it; empty if the binding names the user.
    pub group: String,
}

/// A valid credential.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CredentialSummary {
    /// What it is.
    pub kind: CredentialKind,
    /// Of a phone: its name for `skein revoke`.
    pub phone: Option<String>,
    /// When it was issued, in milliseconds since the Unix epoch. `None` for the administrator's kubeconfig.
    pub issued_ms: Option<u64>,
    /// When it expires, or a rotation ends it. `None` for the administrator's kubeconfig.
    pub until_ms: Option<u64>,
    /// When it expires, whatever a rotation does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// When a kubeconfig was last used, to within a day. `None`: no use is recorded, as for the administrator's and for phones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_ms: Option<u64>,
    /// The groups that it names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
}

impl CredentialSummary {
    /// Its kind in a word, or a phone's name.
    pub fn description(&self) -> &str {
        let kind = if self.kind == CredentialKind::Certificate { "certificate" } else { "kubeconfig" };
        self.phone.as_deref().unwrap_or(kind)
    }

    /// Its end, to the minute.
    pub fn until(&self) -> String {
        let minute = |ms| rfc3339(ms).replace('T', " ").chars().take("1970-01-01 00:00".len()).collect::<String>();
        self.until_ms.map_or_else(|| "the next skein rotate".to_owned(), |ms| format!("{} UTC", minute(ms)))
    }
}

impl UserSummary {
    /// Nodes that record a use at the same time each leave a record of that credential.
    fn add_credential(&mut self, new: CredentialSummary) {
        let is_same =
            |listed: &&mut CredentialSummary| CredentialSummary { used_ms: listed.used_ms, ..new.clone() } == **listed;
        match self.credentials.iter_mut().find(is_same) {
            Some(listed) => listed.used_ms = listed.used_ms.max(new.used_ms),
            None => self.credentials.push(new),
        }
    }

    /// The kubeconfig that ends last.
    pub fn kubeconfig(&self) -> Option<&CredentialSummary> {
        self.credentials.iter().find(|credential| !credential.kind.is_phone())
    }

    /// The kubeconfig that was issued last.
    pub fn newest_kubeconfig(&self) -> Option<&CredentialSummary> {
        self.credentials
            .iter()
            .filter(|credential| !credential.kind.is_phone())
            .max_by_key(|credential| credential.issued_ms)
    }
}

impl UserList {
    /// The list of all users.
    pub fn from_inputs(inputs: &UserListInputs<'_>) -> Self {
        let mut users = BTreeMap::new();
        let mut members: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        let kubeconfig = CredentialSummary {
            kind: CredentialKind::Token,
            phone: None,
            issued_ms: None,
            until_ms: None,
            expires_ms: None,
            used_ms: None,
            groups: Vec::new(),
        };
        entry(&mut users, ADMIN).credentials.push(kubeconfig);
        members.entry("system:masters").or_default().insert(ADMIN);
        for (id, record) in inputs.records.all.iter().filter(|(_, record)| record.kind != CredentialKind::PhoneCode) {
            // Keys that have not reached this node yet are newer than all that it knows.
            let until_s = inputs.lapses_s.get(&record.epoch).map_or(record.expires_s, |at| record.expires_s.min(*at));
            let is_revoked = inputs.revoked.covers(&record.user, record.issued_s) || inputs.revoked.covers_phone(id);
            if until_s > inputs.now_s && !is_revoked {
                entry(&mut users, &record.user).add_credential(CredentialSummary {
                    kind: record.kind,
                    phone: record.kind.is_phone().then(|| format!("{PHONE_PREFIX}{id}")),
                    issued_ms: Some(record.issued_s.saturating_mul(1000)),
                    until_ms: Some(until_s.saturating_mul(1000)),
                    expires_ms: Some(record.expires_s.saturating_mul(1000)),
                    used_ms: record.used_s.map(|used_s| used_s.saturating_mul(1000)),
                    groups: record.groups.clone(),
                });
                for group in &record.groups {
                    members.entry(group).or_default().insert(&record.user);
                }
            }
        }
        for binding in &inputs.bindings {
            add_roles(&mut users, binding, &members);
        }
        for namespace in &inputs.namespaces {
            if let NamespaceOwner::User(name) = NamespaceOwner::from_namespace(namespace) {
                entry(&mut users, name).namespaces.push(text(&namespace["metadata"]["name"]).to_owned());
            }
        }
        for user in users.values_mut() {
            user.credentials.sort_by_key(|credential| std::cmp::Reverse(credential.until_ms.unwrap_or(u64::MAX)));
        }
        let unreadable = inputs.records.unreadable.iter();
        let warnings = unreadable.map(|id| format!("the key {id} of the ConfigMap {RECORDS_NAME} cannot be read"));
        UserList { items: users.into_values().collect(), warnings: warnings.collect() }
    }

    /// Marks the users who have a password, and adds those who have nothing else.
    pub fn add_passwords(&mut self, names: &[String]) {
        let mut users = BTreeMap::from_iter(self.items.drain(..).map(|user| (user.name.clone(), user)));
        for name in names {
            entry(&mut users, name).has_password = true;
        }
        self.items = users.into_values().collect();
    }

    /// The user of this name.
    pub fn user(&self, name: &str) -> Option<&UserSummary> {
        self.items.iter().find(|user| user.name == name)
    }
}

fn entry<'a>(users: &'a mut BTreeMap<String, UserSummary>, name: &str) -> &'a mut UserSummary {
    users.entry(name.to_owned()).or_insert_with(|| UserSummary { name: name.to_owned(), ..UserSummary::default() })
}

fn add_roles(users: &mut BTreeMap<String, UserSummary>, binding: &Value, members: &BTreeMap<&str, BTreeSet<&str>>) {
    let role = |group: &str| BoundRole {
        name: text(&binding["roleRef"]["name"]).to_owned(),
        namespace: text(&binding["metadata"]["namespace"]).to_owned(),
        binding: text(&binding["metadata"]["name"]).to_owned(),
        group: group.to_owned(),
    };
    for subject in elements(&binding["subjects"]) {
        match (text(&subject["kind"]), text(&subject["name"])) {
            // No credential is issued for such a name; charts bind those of Kubernetes' own components.
            ("User", name) if name.starts_with("system:") => {}
            ("User", name) => entry(users, name).roles.push(role("")),
            ("Group", group) => {
                members.get(group).into_iter().flatten().for_each(|name| entry(users, name).roles.push(role(group)));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::credentials::CredentialRecord;
    use crate::credentials::tests::{record, records, revoked};

    fn list(records: &CredentialRecords, revoked: &Revocations, bindings: &[Value]) -> UserList {
        let lapses_s = [("e0".to_owned(), 50), ("e1".to_owned(), 500)].into();
        let bindings = bindings.iter().collect();
        UserList::from_inputs(&UserListInputs {
            records,
            revoked,
            lapses_s,
            bindings,
            namespaces: Vec::new(),
            now_s: 100,
        })
    }

    #[test]
    fn only_credentials_that_count_are_listed_and_each_until_its_real_end() {
        let records = records([
            ("1", record("ann", CredentialKind::Token, 200)),
            ("2", record("ann", CredentialKind::Phone, 900)),
            ("3", record("ann", CredentialKind::Phone, 900)),
            ("4", record("ann", CredentialKind::PhoneCode, 900)),
            ("5", record("expired", CredentialKind::Token, 100)),
            ("6", record("revoked", CredentialKind::Phone, 900)),
            ("7", CredentialRecord { epoch: "e0".into(), ..record("rotated", CredentialKind::Certificate, 900) }),
        ]);
        let list = list(&records, &revoked(&["revoked", "phone:3"]), &[]);
        assert_eq!(Vec::from_iter(list.items.iter().map(|user| &user.name)), ["admin", "ann"]);
        let ann = list.user("ann").unwrap();
        let ends =
            Vec::from_iter(ann.credentials.iter().map(|credential| (credential.phone.as_deref(), credential.until_ms)));
        assert_eq!(ends, [(Some("phone:2"), Some(500_000)), (None, Some(200_000))]);
        assert_eq!(ann.kubeconfig().unwrap().until(), "1970-01-01 00:03 UTC");
    }

    #[test]
    fn a_user_with_only_a_password_is_listed() {
        let mut list = list(&records([("1", record("eve", CredentialKind::Token, 200))]), &Revocations::default(), &[]);
        list.add_passwords(&["eve".to_owned(), "dora".to_owned()]);
        let users = list.items.iter().map(|user| (user.name.as_str(), user.has_password, user.credentials.len()));
        assert_eq!(Vec::from_iter(users), [("admin", false, 1), ("dora", true, 0), ("eve", true, 1)]);
    }

    #[test]
    fn a_credential_whose_use_two_nodes_have_recorded_is_listed_once() {
        let used = |used_s| CredentialRecord { used_s: Some(used_s), ..record("ann", CredentialKind::Token, 200) };
        let list = list(&records([("1", used(30)), ("2", used(20))]), &Revocations::default(), &[]);
        let uses = Vec::from_iter(list.user("ann").unwrap().credentials.iter().map(|credential| credential.used_ms));
        assert_eq!(uses, [Some(30_000)]);
    }

    #[test]
    fn a_user_has_the_roles_of_the_name_and_of_the_groups_in_valid_credentials() {
        let in_staff = |user, expires_s| CredentialRecord {
            groups: vec!["staff".into()],
            ..record(user, CredentialKind::Token, expires_s)
        };
        let records = records([("1", in_staff("ann", 200)), ("2", in_staff("bob", 90))]);
        let subjects = json!([{"kind": "Group", "name": "staff"}, {"kind": "User", "name": "eve"}]);
        let metadata = json!({"name": "b", "namespace": "shop"});
        let binding = json!({"metadata": metadata, "roleRef": {"name": "edit"}, "subjects": subjects});
        let list = list(&records, &Revocations::default(), &[binding]);
        let groups = |name| Vec::from_iter(list.user(name).unwrap().roles.iter().map(|role| role.group.as_str()));
        assert_eq!([groups("ann"), groups("eve")], [["staff"], [""]]);
        assert!(list.user("bob").is_none() && list.user("eve").unwrap().credentials.is_empty());
    }
}
