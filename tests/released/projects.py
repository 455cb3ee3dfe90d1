"""Checks what a release stored for a Compose project: its virtual IP, snapshots, source and unfinished operation."""

import contextlib
import json
from typing import Any

import store
import volumes
from bench import Bench, check, check_none, poll

ADDRESS_POOL = "/api/v1/namespaces/kube-system/configmaps/skein-addresses"


def check_virtual_ip(bench: Bench, node: str, expected: dict[str, Any]) -> None:
    project, address = expected["project"], expected["address"]
    # 0.5 kept all reservations under one key, and its pool was not recorded.
    pool = expected.get("pool", {"reserved": address})
    check_none("the virtual IP is reserved", store.missing(pool, bench.get(node, ADDRESS_POOL).get("data"), "data"))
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


def config_from_stored_source(bench: Bench, node: str, project: str) -> Any:
    """Returns the project's services, or the error. The scratch directory has no Compose file."""
    with contextlib.chdir(bench.work):
        result = bench.cli(node, "compose", "-p", project, "config", "--format", "json", DOCKER_HOST=f"unix://{bench.work}/no-engine.sock")
    return json.loads(result.stdout)["services"] if result.returncode == 0 else result.stderr


def check_stored_source(bench: Bench, node: str, expected: dict[str, Any]) -> None:
    services = config_from_stored_source(bench, node, expected["project"])
    check_none("compose config reads the stored files and variables", store.missing(expected["services"], services, "services"))


def latest_operation(bench: Bench, node: str, project: str) -> Any:
    status, body = bench.request(node, "POST", "/skein/v1/operations/watch", json.dumps({"target": {"project": project}}))
    return json.loads(body)["operation"] if status == 200 else body


def replicas(bench: Bench, node: str, project: str) -> dict[str, int]:
    deployments = bench.get(node, f"/apis/apps/v1/namespaces/{project}/deployments").get("items", [])
    return {item["metadata"]["name"]: item["spec"]["replicas"] for item in deployments}


def restart_differences(bench: Bench, node: str, expected: dict[str, Any]) -> list[str]:
    project = expected["project"]
    errors = store.missing(expected["record"], latest_operation(bench, node, project), "operation")
    return errors + store.missing(expected["replicas"], replicas(bench, node, project), "replicas")


def check_operation_is_stored(bench: Bench, node: str, expected: dict[str, Any]) -> None:
    """The node that ran the operation must be down, or it would finish the operation first."""
    check_none("the unfinished compose restart is read, and its service is stopped", restart_differences(bench, node, expected))


def check_operation_finishes(bench: Bench, node: str, stored: dict[str, Any]) -> None:
    record = {"id": stored["record"]["id"], "phase": {"phase": "succeeded"}}
    expected = stored | {"record": record, "replicas": dict.fromkeys(stored["replicas"], 1)}
    errors = poll(lambda: restart_differences(bench, node, expected), lambda errors: not errors)
    check_none("the restart is finished from its stored plan", errors)
