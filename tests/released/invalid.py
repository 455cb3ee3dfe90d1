"""Checks objects that Kubernetes rejects and that a release stored with a warning.

As in Kubernetes, a stored invalid value stays valid until someone changes it. So these objects must open, accept an edit of another
field, and return from the trash and from a backup.
"""

import json
from typing import Any

import store
from bench import Bench, check, check_none, poll


def check_objects(bench: Bench, node: str, objects: list[dict[str, Any]]) -> None:
    for item in objects:
        check_object(bench, node, item["path"], item["spec"], item["patch"])


def check_object(bench: Bench, node: str, path: str, spec: dict[str, Any], patch: dict[str, Any]) -> None:
    errors = poll(lambda: store.missing(spec, bench.get(node, path).get("spec"), "spec"), lambda errors: not errors)
    if not check_none(f"{path} has its invalid value", errors):
        return
    status, body = bench.request(node, "PATCH", path, json.dumps({"spec": patch}), "application/merge-patch+json")
    if not check("it accepts a patch of another field", status == 200, body):
        return
    updated = json.loads(body)
    updated["metadata"]["labels"] = {"edited": "true"}
    # An unconditional update cannot conflict with a controller's write.
    del updated["metadata"]["resourceVersion"]
    status, body = bench.request(node, "PUT", path, json.dumps(updated))
    if check("it accepts an update of the whole object", status == 200, body):
        expected = {"metadata": {"labels": {"edited": "true"}}, "spec": updated["spec"]}
        stored = bench.get(node, path)
        check_none("it has both edits", store.missing(expected, stored, "") + store.missing(patch, stored.get("spec"), "spec"))


def check_deleted_objects(bench: Bench, node: str, expected: dict[str, Any]) -> None:
    check_none("the deleted invalid objects are absent", [item["path"] for item in expected["objects"] if bench.get(node, item["path"])])
    result = bench.cli(node, "undo", expected["operation"], "--yes")
    if check("skein undo restores them", result.returncode == 0, result.stdout + result.stderr):
        check_objects(bench, node, expected["objects"])
