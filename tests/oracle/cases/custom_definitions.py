"""CustomResourceDefinitions themselves, and how clients discover them."""

import json
import time

from _parts import (
    AGGREGATED,
    CRDS,
    HOLD,
    INT,
    METADATA_LIST,
    NAMES,
    STR,
    WITH_SCALE,
    WITH_STATUS,
    conditions,
    crd_path,
    define,
    definition,
    each,
    goes,
    install,
    is_marked,
    keyed,
    list_of,
    record,
    release,
    ruled,
    version,
    version_of,
    widget,
    widgets,
)

from client import Client, Json


def create_fills_in_defaults(k: Client) -> None:
    k.post(CRDS, definition(k), see="spec metadata.generation status.storedVersions")


def becomes_established(k: Client) -> None:
    install(k, definition(k, names={"shortNames": [k.ns], "categories": ["toys"]}))
    k.note("conditions", conditions(k, crd_path(k)))
    k.get(crd_path(k), see="status.acceptedNames status.storedVersions metadata.generation")


def name_must_be_plural_dot_group(k: Client) -> None:
    crd = definition(k)
    crd["metadata"]["name"] = f"other.{k.group}"
    k.post(CRDS, crd)


def exactly_one_storage_version(k: Client) -> None:
    k.post(CRDS, definition(k, version("v1"), version("v2")))


def schema_is_required(k: Client) -> None:
    k.post(CRDS, definition(k, {"name": "v1", "served": True, "storage": True}))


def schema_must_be_structural(k: Client) -> None:
    k.post(CRDS, definition(k, version(spec=record(untyped={"description": "no type"}))))
    k.post(CRDS, definition(k, version(spec=record(list={"type": "array"}))))


def default_must_fit_its_schema(k: Client) -> None:
    k.post(CRDS, definition(k, version(spec=record(size={**INT, "minimum": 3, "default": 1}))))


def list_keys_must_be_required_or_defaulted(k: Client) -> None:
    loose = list_of(record(name=STR), "map", **{"x-kubernetes-list-map-keys": ["name"]})
    k.post(CRDS, definition(k, version(spec=record(ports=loose))))


def rule_must_parse(k: Client) -> None:
    k.post(CRDS, definition(k, version(spec=ruled(record(size=INT), "self.size >"))))


def pattern_must_parse(k: Client) -> None:
    k.post(CRDS, definition(k, version(spec=record(name={**STR, "pattern": "(open"}))))


def kubernetes_groups_need_approval(k: Client) -> None:
    crd = definition(k, group=f"{k.ns}.k8s.io")
    crd["metadata"]["name"] = f"widgets.{k.ns}.k8s.io"
    k.post(f"{CRDS}?dryRun=All", crd)
    crd["metadata"]["annotations"] = {"api-approved.kubernetes.io": "unapproved, a test"}
    k.post(f"{CRDS}?dryRun=All", crd, see="spec.group")


def scope_cannot_change(k: Client) -> None:
    define(k)
    k.merge(crd_path(k), {"spec": {"scope": "Cluster"}})


def second_claim_of_a_kind_is_not_accepted(k: Client) -> None:
    define(k)
    k.post(CRDS, definition(k, kind="Gadget", names={"kind": "Widget", "singular": "gadget", "listKind": "GadgetList"}), see="")
    k.until(lambda: len(conditions(k, crd_path(k, "gadgets"))) == 2)
    k.note("conditions", conditions(k, crd_path(k, "gadgets")))
    k.get(widgets(k, plural="gadgets"), see="")


def six_hundred_kilobytes(k: Client) -> None:
    fields = {f"f{n}": {**record(inner=STR), "description": f"{n} " + "words " * 500} for n in range(200)}
    path = define(k, record(**fields))
    k.note("fields", len(k.must.get(crd_path(k))["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]))
    k.post(path, widget(k, {"f199": {"inner": "x", "unknown": 1}}), see="spec")


def deep_schema(k: Client) -> None:
    schema: Json = STR
    value: Json = "end"
    for _ in range(20):
        schema, value = record(down=schema), {"down": value}
    each(k, define(k, schema), value)


def applied_twice_changes_nothing(k: Client) -> None:
    k.apply(crd_path(k), definition(k), see="metadata.generation")
    k.until(lambda: conditions(k, crd_path(k)).get("Established") == "True")
    before = k.must.get(crd_path(k))
    after = k.apply(crd_path(k), definition(k), see="metadata.generation")
    k.note("same version", version_of(before) == version_of(after))


def deleting_it_deletes_its_objects(k: Client) -> None:
    path = define(k)
    k.must.post(path, widget(k, {}))
    k.delete(crd_path(k), see="kind metadata.finalizers metadata.deletionTimestamp")
    goes(k, crd_path(k), 90)
    k.until(lambda: k.quiet.get(path).code == 404)
    k.get(define(k), see=NAMES)


def deleting_it_waits_for_finalizers(k: Client) -> None:
    path = define(k)
    k.must.post(path, widget(k, {}, meta={"finalizers": [HOLD]}))
    k.must.delete(crd_path(k))
    is_marked(k, f"{path}/a")
    k.note("terminating", conditions(k, crd_path(k)).get("Terminating"))
    k.note("a create is refused", k.quiet.post(path, widget(k, {}, "b")).code in (403, 405))
    release(k, f"{path}/a")
    goes(k, crd_path(k), 90)


def deleting_it_ends_watches(k: Client) -> None:
    path = define(k)
    made = k.must.post(path, widget(k, {}))

    def delete() -> None:
        k.must.delete(crd_path(k))
        goes(k, crd_path(k), 120)

    k.watch(f"{path}?resourceVersion={version_of(made)}", 1, during=delete)


def discovery_of_a_version(k: Client) -> None:
    install(k, definition(k, version(subresources=WITH_SCALE), names={"shortNames": [k.ns], "categories": ["toys"]}))
    k.until(lambda: k.quiet.get(f"/apis/{k.group}/v1").code == 200)
    found = k.must.get(f"/apis/{k.group}/v1")["resources"]
    k.note("resources", {r["name"]: {**r, "verbs": sorted(r["verbs"]), "storageVersionHash": ""} for r in found})


def discovery_orders_versions(k: Client) -> None:
    others = (version(name, storage=False) for name in ("v1alpha1", "v2beta1", "v10", "v2", "other"))
    install(k, definition(k, version("v1"), *others))
    k.until(lambda: len(k.quiet.get(f"/apis/{k.group}").get("versions", [])) == 6)
    k.get(f"/apis/{k.group}", see="versions.*.version preferredVersion")


def aggregated_discovery(k: Client) -> None:
    define(k, subresources=WITH_STATUS)
    mine = lambda: [g for g in k.must.get("/apis", headers=AGGREGATED)["items"] if g["metadata"]["name"] == k.group]
    k.until(lambda: mine() and mine()[0]["versions"][0].get("resources"))
    resource = mine()[0]["versions"][0]["resources"][0]
    for part in (resource, *resource["subresources"]):
        part["verbs"].sort()
    k.note("resource", resource)


def openapi_v3_has_the_schema(k: Client) -> None:
    define(k, record(size={**INT, "default": 2, "description": "How many."}, ports=keyed(["name"], name=STR)))
    path = f"/openapi/v3/apis/{k.group}/v1"
    k.note("listed", k.until(lambda: path[12:] in k.must.get("/openapi/v3")["paths"] and k.quiet.get(path).code == 200, 30))
    document = k.must.get(path)
    name, schema = next(pair for pair in document["components"]["schemas"].items() if pair[0].endswith(".Widget"))
    k.note("schema", [name, schema["properties"]["spec"], schema["x-kubernetes-group-version-kind"]])
    k.note("paths", sorted(document["paths"]))
    patch = document["paths"][f"/apis/{k.group}/v1/namespaces/{{namespace}}/widgets/{{name}}"]["patch"]
    k.note("patch", [sorted(patch["requestBody"]["content"]), "fieldValidation" in json.dumps(patch["parameters"])])


def openapi_v2_has_the_kind(k: Client) -> None:
    define(k, record(size=INT))
    name = f"example.oracle.{k.ns}.v1.Widget"
    for _ in range(10):
        found = k.quiet.get("/openapi/v2").get("definitions", {}).get(name)
        if found:
            break
        time.sleep(2)
    k.note("schema", [found["properties"]["spec"], found["x-kubernetes-group-version-kind"]])


def listed_by_metadata_and_name(k: Client) -> None:
    define(k)
    k.get(f"{CRDS}?fieldSelector=metadata.name%3Dwidgets.{k.group}", headers=METADATA_LIST, see=f"kind items.*.kind {NAMES}")
