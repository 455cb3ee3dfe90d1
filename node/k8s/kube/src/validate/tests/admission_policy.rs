//! Tests of admission policies and their bindings.

use serde_json::json;

use super::ready;
use super::stored::breaks;
use crate::resource::{VALIDATING_ADMISSION_POLICIES, VALIDATING_ADMISSION_POLICY_BINDINGS};

#[test]
fn a_policy_says_what_it_matches_and_what_it_checks() {
    let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
    let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "true"}]});
    let policy = json!({"metadata": {"name": "a"}, "spec": spec});
    breaks(
        &VALIDATING_ADMISSION_POLICIES,
        &policy,
        [
            ("/spec/validations", json!([]), "spec.validations: Required value"),
            ("/spec/matchConstraints/resourceRules", json!([]), "spec.matchConstraints.resourceRules: Required"),
            ("/spec/variables", json!([{"name": "a-b", "expression": "1"}]), "spec.variables[0].name: Invalid"),
        ],
    );
    let spec = ready(&VALIDATING_ADMISSION_POLICIES, policy)["spec"].clone();
    assert_eq!(spec["failurePolicy"], "Fail");
    assert_eq!(spec["matchConstraints"]["resourceRules"][0]["scope"], "*");
}

#[test]
fn a_binding_either_denies_or_warns() {
    breaks(
        &VALIDATING_ADMISSION_POLICY_BINDINGS,
        &json!({"metadata": {"name": "a"}, "spec": {"policyName": "a", "validationActions": ["Deny"]}}),
        [
            ("/spec/validationActions", json!(["Deny", "Warn"]), "spec.validationActions: Invalid value"),
            ("/spec/paramRef", json!({"parameterNotFoundAction": "Deny"}), "spec.paramRef: Required value"),
        ],
    );
}
