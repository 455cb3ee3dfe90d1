//! `/skein/v1/page/access`: where the caller has rights. A login names no namespace, and a namespace's user may not list namespaces.

use serde::Serialize;
use skein_api::access::{self, visible};
use skein_api::state::{ApiState, BufferedRequest};
use skein_kube::authorize::{PolicyRule, RbacPolicy, RequestUser};
use skein_kube::resource::{CONFIG_MAPS, DEPLOYMENTS, NAMESPACES};
use skein_kube::status::Status;

/// The API groups of the reviews by which any user may ask about their own identity and rights.
const REVIEW_GROUPS: [&str; 2] = ["authentication.k8s.io", "authorization.k8s.io"];

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AccessResponse {
    user: String,
    /// Whether `/skein/v1/status` serves this user.
    may_read_status: bool,
    #[serde(flatten)]
    rights: UserRights,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct UserRights {
    has_role: bool,
    may_deploy_everywhere: bool,
    /// All namespaces if the user may list them, and otherwise those with a role binding. Sorted by name.
    namespaces: Vec<NamespaceRights>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct NamespaceRights {
    name: String,
    /// Whether a RoleBinding adds to the user's cluster-wide rights.
    has_binding: bool,
    may_deploy: bool,
}

impl UserRights {
    fn from_policy(policy: &RbacPolicy, user: &RequestUser, all_namespaces: &[&str]) -> Self {
        let allows = |verb, resource, namespace: &str| {
            policy.allows(user, &access::on(resource, verb, namespace, "", None)).is_some()
        };
        let may_deploy =
            |namespace: &str| allows("create", &DEPLOYMENTS, namespace) || allows("create", &CONFIG_MAPS, namespace);
        let cluster_rules = policy.rules_of(user, "");
        let may_list_namespaces = allows("list", &NAMESPACES, "");
        let mut namespaces = Vec::new();
        for &name in all_namespaces {
            let has_binding = policy.rules_of(user, name).len() > cluster_rules.len();
            if has_binding || may_list_namespaces {
                namespaces.push(NamespaceRights { name: name.to_owned(), has_binding, may_deploy: may_deploy(name) });
            }
        }
        namespaces.sort_by(|one, other| one.name.cmp(&other.name));
        let has_role = !namespaces.is_empty() || cluster_rules.iter().any(is_about_objects);
        UserRights { has_role, may_deploy_everywhere: may_deploy(""), namespaces }
    }
}

fn is_about_objects(rule: &PolicyRule) -> bool {
    rule.groups.iter().any(|group| !REVIEW_GROUPS.contains(&group.as_str()))
}

pub(crate) async fn serve(api: &ApiState, call: &BufferedRequest) -> Result<AccessResponse, Status> {
    let user = &call.caller.user;
    let may_read_status = match visible::permit_pod_reader(api, user).await {
        Ok(()) => true,
        Err(status) if status.code == 403 => false,
        Err(status) => return Err(status),
    };
    let rbac = api.rbac_cache.now(&*api.backend).await?;
    let namespaces = api.backend.list(NAMESPACES.kind(), None).await?;
    let names = Vec::from_iter(namespaces.iter().filter_map(|namespace| namespace.value["metadata"]["name"].as_str()));
    let rights = UserRights::from_policy(&rbac.policy, user, &names);
    Ok(AccessResponse { user: user.name.clone(), may_read_status, rights })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use skein_kube::authorize::{MASTERS, RbacObjects};

    use super::*;

    fn binding(role: &str, namespace: &str) -> Value {
        json!({
            "metadata": {"name": role, "namespace": namespace},
            "roleRef": {"kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "User", "name": "bob"}],
        })
    }

    fn rights(user: &RequestUser, cluster_role_bindings: &[&Value], role_bindings: &[&Value]) -> UserRights {
        let policy = RbacPolicy::new(RbacObjects { cluster_role_bindings, role_bindings, ..RbacObjects::default() });
        UserRights::from_policy(&policy, user, &["shop", "blog", "default"])
    }

    fn summary(rights: &UserRights) -> Vec<(&str, bool, bool)> {
        rights.namespaces.iter().map(|one| (one.name.as_str(), one.has_binding, one.may_deploy)).collect()
    }

    #[test]
    fn a_user_without_a_role_learns_of_no_namespace() {
        assert_eq!(rights(&RequestUser::new("dora", []), &[], &[&binding("edit", "shop")]), UserRights::default());
    }

    #[test]
    fn a_namespace_s_user_learns_only_of_the_namespaces_with_a_binding() {
        let bob = rights(&RequestUser::new("bob", []), &[], &[&binding("edit", "shop"), &binding("view", "blog")]);
        assert_eq!(summary(&bob), [("blog", true, false), ("shop", true, true)]);
        assert!(bob.has_role && !bob.may_deploy_everywhere);
    }

    #[test]
    fn cluster_wide_roles_show_all_namespaces() {
        let bob = rights(&RequestUser::new("bob", []), &[&binding("view", "")], &[&binding("edit", "shop")]);
        assert_eq!(summary(&bob), [("blog", false, false), ("default", false, false), ("shop", true, true)]);
        let admin = rights(&RequestUser::new("admin", [MASTERS.to_owned()]), &[], &[]);
        assert!(admin.has_role && admin.may_deploy_everywhere && admin.namespaces.len() == 3);
    }
}
