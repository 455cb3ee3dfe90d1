"""Checks a replicated volume that was mounted under replica fencing when its daemons stopped."""

import json
from typing import Any

import volumes
from bench import Bench, check, poll


def check_record(bench: Bench, node: str, expected: dict[str, Any]) -> None:
    """The primary must be down, because it rewrites the record as soon as it sees that the mount is gone.

    No API shows the record. But only under replica fencing does a pod on another node report that it waits for a failover.
    """
    pods = f"/api/v1/namespaces/{expected['namespace']}/pods"
    container = {"name": "main", "image": "app:1", "command": ["true"], "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    volume = {"name": "data", "persistentVolumeClaim": {"claimName": expected["claim"]}}
    spec = {"nodeName": expected["replica"], "containers": [container], "volumes": [volume]}
    status, body = bench.request(node, "POST", pods, json.dumps({"metadata": {"name": "probe"}, "spec": spec}))
    if not check("a pod requests the volume on the other replica", status == 201, body):
        return
    message = f"is in use on {expected['primary']}; it fails over after"
    reported = poll(lambda: json.dumps(bench.get(node, f"{pods}/probe").get("status")), lambda reported: message in reported)
    check("the record says that the volume is mounted under replica fencing", message in reported, reported)
    bench.request(node, "DELETE", f"{pods}/probe")


def check_files(bench: Bench, node: str, expected: dict[str, Any]) -> None:
    namespace = expected["namespace"]
    if volumes.check_replicated(bench, node, namespace):
        volumes.check_files("the fenced volume has its files", expected["files"], volumes.files_of(bench, node, namespace))
