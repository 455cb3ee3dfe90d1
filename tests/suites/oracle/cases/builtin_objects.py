"""Built-in kinds as operators read, write and watch them."""

import time
from itertools import pairwise
from urllib.parse import quote

from _parts import (
    AGGREGATED,
    HOLD,
    MANAGERS,
    METADATA,
    METADATA_LIST,
    NAMES,
    WATCH_LIST,
    b64,
    conditions,
    config_map,
    inside,
    pod_spec,
    thing,
    version_of,
    widgets,
    workload,
)

from client import Client

PORTS = [{"name": "web", "port": 80}]


def secret_as_it_is_stored(k: Client) -> None:
    k.post(inside(k, "secrets"), thing("Secret", stringData={"a": "1"}, data={"b": b64("2")}), managed=True)


def immutable_secret_and_its_type(k: Client) -> None:
    k.must.post(inside(k, "secrets"), thing("Secret", data={"a": b64("1")}, immutable=True))
    k.merge(inside(k, "secrets/a"), {"data": {"a": b64("2")}}, says="field is immutable")
    k.merge(inside(k, "secrets/a"), {"type": "oracle.example/other"}, says="field is immutable")


def secret_near_one_mebibyte(k: Client) -> None:
    data = {"a": b64("x" * 1_000_000)}
    k.post(inside(k, "secrets"), thing("Secret", data=data), see="")
    k.note("whole", k.must.get(inside(k, "secrets/a"))["data"] == data)


def secrets_by_type(k: Client) -> None:
    k.must.post(inside(k, "secrets"), thing("Secret", "a", type="helm.sh/release.v1"))
    k.must.post(inside(k, "secrets"), thing("Secret", "b"))
    k.get(inside(k, "secrets?fieldSelector=type!%3Dhelm.sh/release.v1"), see=NAMES)


def managed_fields_in_a_list(k: Client) -> None:
    k.must.apply(inside(k, "secrets/a"), thing("Secret", meta={"labels": {"a": "b"}}, data={"key": b64("1")}))
    k.get(inside(k, "secrets"), see="items.*.metadata.managedFields")


def managed_fields_in_a_watch(k: Client) -> None:
    listed = k.must.get(inside(k, "secrets"))
    k.must.apply(inside(k, "secrets/a"), thing("Secret", data={"key": b64("1")}))
    k.watch(inside(k, f"secrets?resourceVersion={version_of(listed)}"), 1, MANAGERS)


def metadata_only(k: Client) -> None:
    k.must.post(inside(k, "secrets"), thing("Secret", meta={"labels": {"a": "b"}}, data={"key": b64("1")}))
    k.get(inside(k, "secrets"), headers=METADATA_LIST)
    k.merge(inside(k, "secrets/a"), {"metadata": {"labels": {"c": "d"}}}, headers=METADATA)
    k.watch(inside(k, "secrets?resourceVersion=0"), 1, "apiVersion kind metadata.labels data", METADATA)


def watch_with_initial_events(k: Client) -> None:
    k.must.post(inside(k, "secrets"), thing("Secret"))
    k.watch(inside(k, f"secrets?{WATCH_LIST}"), 2, "kind metadata.name metadata.annotations")


def watch_with_a_selector_sees_objects_come_and_go(k: Client) -> None:
    path = inside(k, "secrets")
    made = k.must.post(path, thing("Secret"))
    for value in ("yes", "no"):
        k.must.merge(f"{path}/a", {"metadata": {"labels": {"mine": value}}})
    k.watch(f"{path}?labelSelector=mine%3Dyes&resourceVersion={version_of(made)}", 2, "metadata.labels")


def list_not_older_than_a_write(k: Client) -> None:
    made = k.must.post(inside(k, "secrets"), thing("Secret"))
    k.get(inside(k, f"secrets?resourceVersion={version_of(made)}&resourceVersionMatch=NotOlderThan"), see=NAMES)


def versions_of_one_object_rise(k: Client) -> None:
    path = inside(k, "secrets")
    versions = [int(version_of(k.must.post(path, thing("Secret"))))]
    for number in range(200):
        versions.append(int(version_of(k.must.merge(f"{path}/a", {"metadata": {"labels": {"n": str(number)}}}))))
    k.note("each is greater than the one before", all(a < b for a, b in pairwise(versions)))
    k.note("a list is not older", int(version_of(k.must.get(path))) >= max(versions))


def versions_of_one_kind_rise(k: Client) -> None:
    # Versions of different objects are ordered only by the time of their writes; see "Watch" in docs/guarantees.md.
    pause_s = 0.005
    path, versions = inside(k, "secrets"), []
    for number in range(30):
        time.sleep(pause_s)
        versions.append(int(version_of(k.must.post(path, thing("Secret", f"s{number}")))))
        time.sleep(pause_s)
        versions.append(int(version_of(k.must.merge(f"{path}/s0", {"metadata": {"labels": {"n": str(number)}}}))))
    k.note("each is greater than the one before", all(a < b for a, b in pairwise(versions)))
    k.note("a list is not older", int(version_of(k.must.get(path))) >= max(versions))


def deleted_event_has_the_last_state(k: Client) -> None:
    path = inside(k, "secrets")
    made = k.must.post(path, thing("Secret", meta={"finalizers": [HOLD]}))
    k.must.delete(f"{path}/a")
    k.must.merge(f"{path}/a", {"metadata": {"finalizers": None}})
    k.watch(f"{path}?resourceVersion={version_of(made)}", 2, "metadata.finalizers metadata.deletionTimestamp")


def optimistic_lock_in_a_patch(k: Client) -> None:
    made = k.must.post(inside(k, "configmaps"), config_map(n="1"))
    for value in "23":
        k.merge(inside(k, "configmaps/a"), {"metadata": {"resourceVersion": version_of(made)}, "data": {"n": value}}, see="data")


def uid_of_an_earlier_object(k: Client) -> None:
    path = inside(k, "configmaps")
    old = k.must.post(path, config_map())
    k.must.delete(f"{path}/a")
    k.post(path, config_map(), see="metadata.uid")
    k.delete(f"{path}/a", {"preconditions": {"uid": old["metadata"]["uid"]}})


def finalizer_by_json_patch(k: Client) -> None:
    path = inside(k, "configmaps/a")
    k.must.post(inside(k, "configmaps"), config_map(meta={"finalizers": [HOLD, "oracle.example/two"]}))
    k.delete(path)
    k.merge(path, {"metadata": {"finalizers": [HOLD, "oracle.example/two", "oracle.example/late"]}})
    test = {"op": "test", "path": "/metadata/finalizers/0", "value": HOLD}
    for _ in range(2):
        k.json_patch(path, [test, {"op": "remove", "path": "/metadata/finalizers/0"}], see="metadata.finalizers")


def finalizers_of_two_appliers(k: Client) -> None:
    path = inside(k, "configmaps/a")
    k.must.apply(path, config_map(meta={"finalizers": [HOLD]}))
    k.apply(path, config_map(meta={"finalizers": ["oracle.example/two"]}), "two", see=f"metadata.finalizers {MANAGERS}")
    k.apply(path, config_map(), see="metadata.finalizers")


def deletion_raises_the_generation(k: Client) -> None:
    path = inside(k, "deployments", "apps/v1")
    k.must.post(path, workload(meta={"finalizers": [HOLD]}))
    k.delete(f"{path}/a", see="metadata.generation metadata.deletionGracePeriodSeconds")


def dry_run_apply_without_drift(k: Client) -> None:
    path = inside(k, "deployments/a", "apps/v1")
    k.must.apply(path, workload())
    k.apply(f"{path}?dryRun=All", workload(), force=True, see="spec metadata.generation metadata.uid")
    k.apply(f"{path}?dryRun=All", workload(replicas=2), force=True, see="spec.replicas metadata.generation")


def taking_over_from_kubectl(k: Client) -> None:
    path = inside(k, "configmaps/a")
    k.must.post(inside(k, "configmaps?fieldManager=kubectl"), config_map(old="1", kept="1"))
    entries = [{**e, "manager": "one", "operation": "Apply"} for e in k.must.get(path)["metadata"]["managedFields"]]
    k.json_patch(path, [{"op": "replace", "path": "/metadata/managedFields", "value": entries}], see=MANAGERS)
    k.apply(path, config_map(kept="1"), see="data")


def immutable_selector(k: Client) -> None:
    path = inside(k, "deployments/a", "apps/v1")
    k.must.apply(path, workload())
    k.apply(f"{path}?dryRun=All", {**workload(name="b"), "metadata": {"name": "a"}}, force=True, says="field is immutable")


def stateful_set_defaults_and_fixed_fields(k: Client) -> None:
    path = inside(k, "statefulsets", "apps/v1")
    claim = {"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}
    k.post(path, workload("StatefulSet", serviceName="a", volumeClaimTemplates=[claim]), see="spec")
    k.merge(f"{path}/a", {"spec": {"serviceName": "b"}})


def scale_of_a_deployment(k: Client) -> None:
    path = inside(k, "deployments", "apps/v1")
    k.must.post(path, workload())
    k.get(f"{path}/a/scale")
    k.merge(f"{path}/a/scale", {"spec": {"replicas": 1}}, see="spec")
    k.until(lambda: k.must.get(f"{path}/a")["status"].get("observedGeneration") == 2)
    k.get(f"{path}/a", see="metadata.generation status.observedGeneration")


def labels_on_a_pod_of_a_stateful_set(k: Client) -> None:
    k.must.post(inside(k, "statefulsets", "apps/v1"), workload("StatefulSet", replicas=1, serviceName="a"))
    k.until(lambda: k.quiet.get(inside(k, "pods/a-0")).code == 200, 30)
    pod = k.merge(inside(k, "pods/a-0"), {"metadata": {"labels": {"role": "primary"}}}, see="metadata.ownerReferences spec.hostname")
    k.note("labels", sorted(pod["metadata"]["labels"]))


def condition_on_a_pod(k: Client) -> None:
    k.until(lambda: k.quiet.get(inside(k, "serviceaccounts/default")).code == 200)
    k.must.post(inside(k, "pods"), thing("Pod", spec=pod_spec()))
    k.strategic(inside(k, "pods/a/status"), {"status": {"conditions": [{"type": "oracle.example/Seen", "status": "True"}]}}, see="")
    k.note("condition", conditions(k, inside(k, "pods/a")).get("oracle.example/Seen"))


def service_keeps_its_address_on_replace(k: Client) -> None:
    made = k.post(inside(k, "services"), thing("Service", spec={"ports": PORTS, "selector": {"a": "b"}}), see="spec.ports spec.type")
    again = k.must.put(inside(k, "services/a"), thing("Service", meta={"resourceVersion": version_of(made)}, spec={"ports": PORTS}))
    k.note("same address", made["spec"].get("clusterIP") == again["spec"].get("clusterIP"))


def status_of_a_service_conflicts(k: Client) -> None:
    spec = {"ports": PORTS, "type": "LoadBalancer", "loadBalancerClass": "oracle.example/balancer"}
    made = k.must.post(inside(k, "services"), thing("Service", spec=spec))
    for name in ("one", "two"):
        status = {"loadBalancer": {"ingress": [{"hostname": f"{name}.example"}]}}
        k.put(inside(k, "services/a/status"), {**made, "status": status}, see="status")


def applied_status_has_owners(k: Client) -> None:
    k.must.post(inside(k, "services"), thing("Service", spec={"ports": PORTS}))
    path = inside(k, "services/a/status")
    condition = {"type": "Seen", "status": "True", "reason": "Yes", "message": "", "lastTransitionTime": "2001-01-01T00:00:00Z"}
    k.must.apply(path, thing("Service", status={"conditions": [condition]}))
    k.apply(path, thing("Service", status={"conditions": [{**condition, "type": "Other"}]}), see="status.conditions.*.type")


def lease_of_a_leader_election(k: Client) -> None:
    path, api = inside(k, "leases", "coordination.k8s.io/v1"), "coordination.k8s.io/v1"
    spec = {"holderIdentity": "one", "leaseDurationSeconds": 15, "renewTime": "2001-01-01T00:00:00.000000Z", "leaseTransitions": 0}
    made = k.post(path, thing("Lease", api=api, spec=spec))
    for holder in ("two", "three"):
        k.put(f"{path}/a", {**made, "spec": {**spec, "holderIdentity": holder}}, see="spec")


def events_about_a_custom_object(k: Client) -> None:
    about = {"apiVersion": f"{k.group}/v1", "kind": "Widget", "name": "a", "namespace": k.ns, "uid": "u1"}
    k.post(inside(k, "events"), thing("Event", "a.1", involvedObject=about, reason="Made", message="m", type="Normal", count=1), see="")
    k.strategic(inside(k, "events/a.1"), {"count": 2}, see="count")
    k.get(inside(k, "events?fieldSelector=involvedObject.kind%3DWidget,involvedObject.uid%3Du1"), see="items.*.reason items.*.involvedObject")


def autoscaler_with_an_external_metric(k: Client) -> None:
    metric = {"type": "External", "external": {"metric": {"name": "queue"}, "target": {"type": "AverageValue", "averageValue": "5"}}}
    spec = {"scaleTargetRef": {"apiVersion": f"{k.group}/v1", "kind": "Widget", "name": "a"}, "maxReplicas": 3, "metrics": [metric]}
    k.post(inside(k, "horizontalpodautoscalers", "autoscaling/v2"), thing("HorizontalPodAutoscaler", api="autoscaling/v2", spec=spec), see="spec")


def aggregated_discovery(k: Client) -> None:
    apps = next(g for g in k.must.get("/apis", headers=AGGREGATED)["items"] if g["metadata"]["name"] == "apps")
    found = next(r for r in apps["versions"][0]["resources"] if r["resource"] == "deployments")
    k.note("deployments", [found["responseKind"]["kind"], found["scope"], sorted(s["subresource"] for s in found["subresources"])])


def unknown_group(k: Client) -> None:
    k.note("codes", [k.quiet.get(path).code for path in (f"/apis/{k.group}/v1", widgets(k))])


def proxy_to_a_service_without_endpoints(k: Client) -> None:
    k.must.post(inside(k, "services"), thing("Service", spec={"ports": PORTS}))
    k.must.post(inside(k, "endpoints"), thing("Endpoints"))
    k.get(inside(k, "services/http:a:web/proxy/v1/cert.pem"))


def proxy_to_a_pod_without_an_address(k: Client) -> None:
    k.until(lambda: k.quiet.get(inside(k, "serviceaccounts/default")).code == 200)
    k.must.post(inside(k, "pods"), thing("Pod", spec=pod_spec()))
    k.get(inside(k, "pods/a:8000/proxy/status"))


def pages_of_a_list(k: Client) -> None:
    for name in "abc":
        k.must.post(inside(k, "secrets"), thing("Secret", name))
    first = k.get(inside(k, "secrets?limit=2"), see=f"{NAMES} metadata.remainingItemCount")
    k.get(inside(k, f"secrets?limit=2&continue={quote(first['metadata']['continue'])}"), see=NAMES)


def yaml_as_kubectl_reads_it(k: Client) -> None:
    text = b"metadata:\n  name: a\n  labels: &l {a: b}\n  annotations: {<<: *l, c: d}\nimmutable: yes\n---\n"
    k.post(inside(k, "configmaps"), text, type="application/yaml", see="metadata.annotations immutable")


def version_at_create(k: Client) -> None:
    for name in ("0", "v1"):
        k.post(inside(k, "configmaps"), config_map(f"at-{name}", {"resourceVersion": name}), see="")


def pod_template_with_its_defaults(k: Client) -> None:
    spec = pod_spec(securityContext={"seLinuxOptions": {"level": "s0"}})
    k.post(inside(k, "podtemplates"), thing("PodTemplate", template={"spec": spec}), see="template.spec")
