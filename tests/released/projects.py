"""Checks the virtual IP and the project-wide snapshots that a release stored for a Compose project."""

import contextlib
import json
from typing import Any

import store
import volumes
from bench import Bench, check, check_none

ADDRESS_POOL = "/api/v1/namespaces/kube-system/configmaps/skein-addresses"


def check_virtual_ip(bench: Bench, node: str, expected: dict[str, Any]) -> None:
    project, address = expected["project"], expected["address"]
    check_none("the virtual IP is reserved", store.missing({"reserved": address}, bench.get(node, ADDRESS_POOL).get("data"), "data"))
    # The status has no addresses on nodes without a pod network. The annotation is what the allocator stores.
    assigned = {"metadata": {"annotations": {"skein.dev/lan-address": address}}, "spec": {"loadBalancerIP": address}}
    service = bench.get(node, f"/api/v1/namespaces/{project}/services/{expected['service']}")
    check_none("the project's Service has the virtual IP", store.missing(assigned, service, "service"))
    # The address is not in the Compose file, so it has to come from the stored project.
    with contextlib.chdir(bench.work / "projects" / project):
        result = bench.cli(node, "compose", "config", "--objects", "--format", "json", DOCKER_HOST=f"unix://{bench.work}/no-engine.sock")
    objects = json.loads(result.stdout)["items"] if result.returncode == 0 else []
    requested = [item["spec"].get("loadBalancerIP") for item in objects if item.get("spec", {}).get("type") == "LoadBalancer"]
    check("the next compose up would keep the virtual IP", requested == [address], f"{requested} {result.stderr}")


def project_state(bench: Bench, node: str, project: str) -> dict[str, Any]:
    deployments = bench.get(node, f"/apis/apps/v1/namespaces/{project}/deployments").get("items", [])
    images = {item["metadata"]["name"]: item["spec"]["template"]["spec"]["containers"][0]["image"] for item in deployments}
    return {"images": images, "files": volumes.files_of(bench, node, project)}


def check_project_snapshot(bench: Bench, node: str, expected: dict[str, Any]) -> None:
    """The update changed the image of one service. Rolling it back must also restore the volume of the other."""
    project = expected["project"]
    state = project_state(bench, node, project)
    check(f"{project} has the images and data from after its update", state == expected["after"], str(state))
    result = bench.cli(node, "undo", "--with-data", "-n", project, "--yes")
    if check(f"skein undo finds the last update of {project} and rolls it back", result.returncode == 0, result.stdout + result.stderr):
        state = project_state(bench, node, project)
        check(f"all images and volumes of {project} are rolled back", state == expected["before"], str(state))
