//! Tests of pod updates.

use super::*;

/// The errors of a pod update.
fn change(pointer: &str, value: Value) -> Vec<String> {
    let env = json!([{"name": "A", "value": "b"}]);
    let container = json!({"name": "a", "image": "a:1", "imagePullPolicy": "Never", "env": env});
    let old = json!({"metadata": {"name": "p"}, "spec": {
        "containers": [container], "initContainers": [{"name": "i", "image": "i:1"}], "activeDeadlineSeconds": 60,
        "tolerations": [{"key": "dry", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5}],
    }});
    let mut new = old.clone();
    set(&mut new, pointer, value);
    let problems = update(&resource::PODS, &ready(&resource::PODS, old), &ready(&resource::PODS, new));
    problems.iter().map(|problem| format!("{}: {}", problem.field, problem.message)).collect()
}

#[test]
fn images_the_deadline_and_further_tolerations_may_change() {
    let dry =
        |seconds: u32| json!({"key": "dry", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
    for (pointer, value) in [
        ("/spec/containers/0/image", json!("a:2")),
        ("/spec/initContainers/0/image", json!("i:2")),
        ("/spec/activeDeadlineSeconds", json!(30)),
        ("/spec/tolerations", json!([{"key": "wet", "operator": "Exists"}, dry(9)])),
        ("/metadata/labels", json!({"a": "b"})),
    ] {
        assert_eq!(change(pointer, value), [""; 0], "{pointer}");
    }
}

#[test]
fn all_else_is_rejected_with_the_kubernetes_message() {
    for (pointer, value, expected) in [
        (
            "/spec/containers/0/image",
            json!(" "),
            "spec.containers[0].image: Invalid value: \" \": must not have leading",
        ),
        ("/spec/containers/0/image", json!(""), "spec.containers[0].image: Required value"),
        (
            "/spec/containers/1",
            json!({"name": "b", "image": "b:1"}),
            "spec.containers: Forbidden: pod updates may not add or remove containers",
        ),
        (
            "/spec/activeDeadlineSeconds",
            json!(90),
            "spec.activeDeadlineSeconds: Invalid value: 90: must be less than or equal to previous value",
        ),
        (
            "/spec/activeDeadlineSeconds",
            Value::Null,
            "spec.activeDeadlineSeconds: Invalid value: null: must not update from a positive integer to nil value",
        ),
        (
            "/spec/tolerations",
            json!([{"key": "wet", "operator": "Exists"}]),
            "spec.tolerations: Forbidden: existing toleration can not be modified except its tolerationSeconds",
        ),
        ("/spec/containers/0/env/0/value", json!("c"), "spec: Forbidden: pod updates may not change fields other than"),
        ("/spec/nodeName", json!("n"), "spec: Forbidden: pod updates may not change fields other than"),
    ] {
        let found = change(pointer, value);
        assert!(found.len() == 1 && found[0].starts_with(expected), "{pointer}: {found:#?}");
    }
}
