//! Tests of volumes and mounts.

use serde_json::{Value, json};

use super::{breaks_deployment, deployment, ready, resource, set};
use crate::validate::create;

#[test]
fn each_rule_of_volumes_is_checked() {
    breaks_deployment([
        ("/spec/template/spec/volumes", json!([{"emptyDir": {}}]), "volumes[0].name: Required value"),
        (
            "/spec/template/spec/volumes",
            json!([{"name": "a"}, {"name": "a"}]),
            "volumes[1].name: Duplicate value: \"a\"",
        ),
        (
            "/spec/template/spec/volumes",
            json!([{"name": "a", "emptyDir": {}, "configMap": {"name": "b"}}]),
            "volumes[0].configMap: Forbidden: may not specify more than 1 volume type",
        ),
        (
            "/spec/template/spec/volumes",
            json!([{"name": "a", "iscsi": {"iqn": "b"}}]),
            "volumes[0].iscsi: Forbidden: skein does not support",
        ),
        (
            "/spec/template/spec/volumes",
            json!([{"name": "a", "persistentVolumeClaim": {}}]),
            "volumes[0].persistentVolumeClaim.claimName: Required value",
        ),
        (
            "/spec/template/spec/volumes",
            json!([{"name": "a", "configMap": {}}]),
            "volumes[0].configMap.name: Required value",
        ),
        (
            "/spec/template/spec/volumes",
            json!([{"name": "a", "secret": {"secretName": "s", "defaultMode": 512}}]),
            "volumes[0].secret.defaultMode: Invalid value: 512: must be a number between 0 and 0777 (octal), both inclusive",
        ),
        (
            "/spec/template/spec/volumes",
            json!([{"name": "a", "configMap": {"name": "c", "items": [{"key": "k", "path": "../x"}]}}]),
            "volumes[0].configMap.items[0].path: Invalid value: \"../x\": must not contain '..'",
        ),
        (
            "/spec/template/spec/volumes",
            json!([{"name": "a", "hostPath": {"path": "/a/../b"}}]),
            "volumes[0].hostPath.path: Invalid value: \"/a/../b\": must not contain '..'",
        ),
        (
            "/spec/template/spec/volumes",
            json!([{"name": "a", "hostPath": {"path": "/a", "type": "Dir"}}]),
            "volumes[0].hostPath.type: Unsupported value: \"Dir\"",
        ),
        (
            "/spec/template/spec/volumes",
            json!([{"name": "a", "emptyDir": {"sizeLimit": "-1Mi"}}]),
            "volumes[0].emptyDir.sizeLimit: Invalid value: \"-1Mi\": must be greater than or equal to 0",
        ),
        (
            "/spec/template/spec/volumes",
            json!([{"name": "a", "projected": {"sources": [{"downwardAPI": {"items": [{"path": "a"}]}}]}}]),
            "sources[0].downwardAPI.items[0]: Required value: one of fieldRef and resourceFieldRef is required",
        ),
    ]);
}

#[test]
fn each_rule_of_projected_tokens_is_checked() {
    let volume = |token: Value| json!([{"name": "a", "projected": {"sources": [{ "serviceAccountToken": token }]}}]);
    let at = "/spec/template/spec/volumes";
    breaks_deployment([
        (
            at,
            volume(json!({"path": "t", "expirationSeconds": 599})),
            "volumes[0].projected.sources[0].serviceAccountToken.expirationSeconds: Invalid value: 599: \
             may not specify a duration less than 10 minutes",
        ),
        (
            at,
            volume(json!({"path": "t", "expirationSeconds": (1u64 << 32) + 1})),
            "may not specify a duration larger than 2^32 seconds",
        ),
        (at, volume(json!({"audience": "vault"})), "serviceAccountToken.path: Required value"),
        (at, volume(json!({"path": "../t"})), "serviceAccountToken.path: Invalid value: \"../t\""),
        (at, volume(json!({"path": "t", "audience": "x".repeat(513)})), "serviceAccountToken.audience: Too long"),
    ]);
    let mut object = deployment();
    let spec = json!({"containers": [{"name": "web", "image": "a:1"}], "volumes": volume(json!({"path": "t"}))});
    set(&mut object, "/spec/template/spec", spec);
    let filled = ready(&resource::DEPLOYMENTS, object);
    assert_eq!(create(&resource::DEPLOYMENTS, &filled), []);
    let sources = &filled["spec"]["template"]["spec"]["volumes"][0]["projected"]["sources"];
    assert_eq!(sources[0]["serviceAccountToken"], json!({"path": "t", "expirationSeconds": 3600}));
}

#[test]
fn each_rule_of_mounts_and_init_containers_is_checked() {
    let init = |more: Value| {
        let mut container = json!({"name": "init", "image": "a:1"});
        container.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        json!([container])
    };
    let probe = json!({"livenessProbe": {"exec": {"command": ["a"]}}});
    breaks_deployment([
        (
            "/spec/template/spec/containers/0/volumeMounts",
            json!([{"name": "a", "mountPath": "/a"}]),
            "containers[0].volumeMounts[0].name: Not found: \"a\"",
        ),
        (
            "/spec/template/spec/containers/0/volumeMounts",
            json!([{"name": "a", "mountPath": "/a", "subPath": "/b"}]),
            "volumeMounts[0].subPath: Invalid value: \"/b\": must be a relative path",
        ),
        (
            "/spec/template/spec/containers/0/volumeMounts",
            json!([{"name": "a", "mountPath": "/a", "subPath": "b", "subPathExpr": "$(B)"}]),
            "volumeMounts[0].subPathExpr: Invalid value: \"$(B)\": subPathExpr and subPath are mutually exclusive",
        ),
        (
            "/spec/template/spec/containers/0/volumeMounts",
            json!([{"name": "a", "mountPath": "/a", "mountPropagation": "Bidirectional"}]),
            "volumeMounts[0].mountPropagation: Forbidden: Bidirectional mount propagation is available only to privileged",
        ),
        (
            "/spec/template/spec/initContainers",
            json!([{"name": "web", "image": "a:1"}]),
            "spec.template.spec.initContainers[0].name: Duplicate value: \"web\"",
        ),
        (
            "/spec/template/spec/initContainers",
            init(probe),
            "initContainers[0].livenessProbe: Forbidden: may not be set for init containers without restartPolicy=Always",
        ),
        (
            "/spec/template/spec/initContainers",
            init(json!({"restartPolicy": "Never"})),
            "initContainers[0].restartPolicy: Forbidden: skein does not support",
        ),
    ]);
}
