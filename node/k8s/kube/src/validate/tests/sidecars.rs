//! Tests of sidecar validation.

use super::*;

const INIT: &str = "/spec/template/spec/initContainers";

fn sidecar(name: &str, field: &str, value: Value) -> Value {
    let mut container = json!({"name": name, "image": "a:1", "restartPolicy": "Always"});
    container[field] = value;
    container
}

#[test]
fn a_sidecar_may_have_probes_and_hooks() {
    let run = json!({"exec": {"command": ["true"]}});
    let hooks = json!({"postStart": run, "preStop": run});
    for (field, value) in
        [("startupProbe", &run), ("livenessProbe", &run), ("readinessProbe", &run), ("lifecycle", &hooks)]
    {
        let mut object = deployment();
        set(&mut object, INIT, json!([sidecar("a", field, value.clone())]));
        assert_eq!(wrong(&resource::DEPLOYMENTS, object), Vec::<String>::new());
    }
}

#[test]
fn each_rule_of_sidecars_is_checked() {
    let listens = |name: &str| sidecar(name, "ports", json!([{"containerPort": 80, "hostPort": 80}]));
    breaks_deployment([
        (INIT, json!([listens("a"), listens("b")]), "initContainers[1].ports[0].hostPort: Duplicate value"),
        (INIT, json!([sidecar("a", "startupProbe", json!({"periodSeconds": 1}))]), "initContainers[0].startupProbe"),
        (INIT, json!([sidecar("a", "restartPolicy", json!("always"))]), "restartPolicy: Unsupported value"),
        ("/spec/template/spec/containers/0/restartPolicy", json!("Always"), "containers[0].restartPolicy: Forbidden"),
    ]);
}
