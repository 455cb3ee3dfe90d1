//! Tests of Service validation by type.

use serde_json::{Value, json};

use super::wrong;
use crate::resource::SERVICES;

/// The errors of a Service with one port and these fields.
fn service(fields: &Value) -> String {
    let mut spec = json!({"ports": [{"port": 80}]});
    spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    wrong(&SERVICES, json!({"metadata": {"name": "s"}, "spec": spec})).join(", ")
}

#[test]
fn an_address_stands_first_in_the_list_of_addresses() {
    for (fields, message) in [
        (json!({"clusterIP": "10.1.0.9"}), ""),
        (json!({"clusterIP": "10.1.0.9", "clusterIPs": ["10.1.0.9", "fd00::9"]}), ""),
        (json!({"clusterIPs": ["10.1.0.9"]}), "must be empty when `clusterIP` is not specified"),
        (json!({"clusterIP": "10.1.0.9", "clusterIPs": ["10.1.0.8"]}), "first value must match `clusterIP`"),
        (json!({"clusterIP": "None", "clusterIPs": ["None", "10.1.0.8"]}), "'None' must be the first and only value"),
        (json!({"clusterIP": "ten"}), "spec.clusterIPs[0]: Invalid value: \"ten\": must be a valid IP address"),
        (json!({"clusterIP": "None", "type": "NodePort"}), "may not be set to 'None' for NodePort services"),
        (
            json!({"clusterIP": "10.1.0.9", "type": "ExternalName", "externalName": "a.example"}),
            "spec.clusterIPs: Forbidden: may not be set for ExternalName services",
        ),
    ] {
        let found = service(&fields);
        assert!(found.contains(message) && found.is_empty() == message.is_empty(), "{fields}: {found}");
    }
}

#[test]
fn fields_of_other_types_are_rejected_by_name() {
    let balanced = |field: &str, value: Value| json!({"type": "LoadBalancer", field: value});
    for (field, value, message) in [
        ("externalTrafficPolicy", json!("Local"), "may only be set for externally-accessible services"),
        ("allocateLoadBalancerNodePorts", json!(false), "may only be used when `type` is 'LoadBalancer'"),
        ("loadBalancerClass", json!("example.com/a"), "may only be used when `type` is 'LoadBalancer'"),
        ("loadBalancerSourceRanges", json!(["10.0.0.0/8"]), "may only be used when `type` is 'LoadBalancer'"),
    ] {
        let found = service(&json!({ field: value }));
        assert!(found.starts_with(&format!("spec.{field}: ")) && found.contains(message), "{found}");
        assert!(!service(&balanced(field, value)).contains(message), "{field}");
    }
    let health = json!({"type": "LoadBalancer", "healthCheckNodePort": 30000});
    assert!(service(&health).contains("and `externalTrafficPolicy` is 'Local'"));
    let twice = json!([{"name": "a", "port": 80, "nodePort": 30080}, {"name": "b", "port": 81, "nodePort": 30080}]);
    let twice = service(&json!({"type": "NodePort", "ports": twice}));
    assert_eq!(twice, "spec.ports[1].nodePort: Duplicate value: 30080");
    let ranges = json!({"type": "LoadBalancer", "loadBalancerSourceRanges": ["10.0.0.0/33"]});
    assert!(service(&ranges).contains("spec.loadBalancerSourceRanges[0]: Invalid value"));
}

#[test]
fn skein_annotations_are_validated() {
    let balanced = json!({"type": "LoadBalancer", "ports": [{"port": 80}]});
    let inner = json!({"ports": [{"port": 80}]});
    let (label, many) = ("a".repeat(64), ["a"; 33].join(","));
    for (spec, annotation, value, message) in [
        (&balanced, "lan-name", "shop", ""),
        (&balanced, "lan-name", "shop.local", "Invalid value: \"shop.local\": a lowercase RFC 1123 label"),
        (&balanced, "lan-name", "", "Invalid value: \"\": a lowercase RFC 1123 label"),
        (&inner, "lan-name", "shop", "Forbidden: the name leads to the nodes' own addresses"),
        (&inner, "names", "my_db, xmpp.meet.jitsi,DB,", ""),
        (&inner, "names", "db,my db", "Invalid value: \"my db\": must be names of letters"),
        (&inner, "names", "a..b", "Invalid value: \"a..b\""),
        (&inner, "names", label.as_str(), "Invalid value: \"aaa"),
        (&inner, "names", many.as_str(), "Too many: 33: must have at most 32 items"),
        (&inner, "all-ports", "false", ""),
        (&inner, "all-ports", "yes", "Unsupported value: \"yes\": supported values: \"true\", \"false\""),
        (&json!({}), "all-ports", "true", ""),
        (&json!({}), "all-ports", "false", "spec.ports: Required value"),
        (&json!({"type": "LoadBalancer"}), "all-ports", "true", "spec.ports: Required value"),
    ] {
        let name = format!("skein.dev/{annotation}");
        let service = json!({"metadata": {"name": "s", "annotations": { (name.as_str()): value }}, "spec": spec});
        let found = wrong(&SERVICES, service).join(", ");
        assert!(found.contains(message) && found.is_empty() == message.is_empty(), "{annotation} {value}: {found}");
    }
}
