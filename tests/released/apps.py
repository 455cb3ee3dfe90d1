"""The Compose project, the pushed image and the trash that a release wrote can all be used."""

import hashlib
import http.client
import json
import re
import shutil
import subprocess
import time
from pathlib import Path
from typing import Any

import conflicts
import fencing
import invalid
import monitoring
import projects
import users
import volumes
from bench import PATIENCE_S, Bench, check, check_none, poll

# The nodes of apps.tar.gz, and the addresses by which they know each other.
NODES = {f"h{number}/skein": f"10.99.0.{number}" for number in (1, 2)}
FIRST, SECOND = NODES
REGISTRY_PORT = 7500
MANIFESTS = "application/vnd.oci.image.manifest.v1+json, application/vnd.docker.distribution.manifest.v2+json"


def clock_at(unix_s: int) -> dict[str, str]:
    """The environment of a daemon whose clock goes on from that time. By today's clock the trash has long expired."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    return {"LD_PRELOAD": str(library), "FAKETIME": f"{unix_s - int(time.time()):+}", "DONT_FAKE_MONOTONIC": "1", "NO_FAKE_STAT": "1"}


def from_registry(bench: Bench, path: str) -> bytes:
    """Empty if the registry does not have it."""
    token = re.findall(r'token: "?([^"\s]+)', (bench.work / "kc").read_text())[0]
    connection = http.client.HTTPConnection("127.0.0.1", REGISTRY_PORT, timeout=PATIENCE_S)
    try:
        connection.request("GET", f"/v2/{path}", headers={"Authorization": f"Bearer {token}", "Accept": MANIFESTS})
        response = connection.getresponse()
        return response.read() if response.status == 200 else b""
    except OSError:
        return b""
    finally:
        connection.close()


def digest_of(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def check_image(bench: Bench, image: dict[str, str]) -> None:
    name, tag = image["name"].split(":")
    text = poll(lambda: from_registry(bench, f"{name}/manifests/{tag}"))
    if not check(f"the tag {image['name']} stands for the image that was pushed", digest_of(text) == image["digest"], text.decode()):
        return
    manifest = json.loads(text)
    digests = [part["digest"] for part in [manifest["config"], *manifest["layers"]]]
    check_none("all its parts are whole", [it for it in digests if digest_of(from_registry(bench, f"{name}/blobs/{it}")) != it])


def check_large_values(bench: Bench, digests: dict[str, str]) -> None:
    for node in NODES:
        found = {path: digest_of(bench.get(node, path).get("data", {}).get("value", "").encode()) for path in digests}
        check_none(f"{node}: the large values are whole", [path for path in digests if found[path] != digests[path]])


def check_overwritten(bench: Bench, secret: dict[str, Any]) -> None:
    undone = bench.cli(FIRST, "undo", secret["operation"], "--yes")
    found = bench.get(FIRST, secret["path"]).get("data")
    check("skein undo brings an overwritten Secret back", found == secret["data"], undone.stdout + undone.stderr)


def check_project(bench: Bench, project: dict[str, Any]) -> None:
    """Without its files, so that all comes from what the cluster has."""
    name = project["name"]
    shutil.rmtree(bench.work / name)
    listed = bench.cli(FIRST, "compose", "-p", name, "ps", "--all", "--services")
    check("compose ps knows the project's services", listed.stdout.split() == project["services"], listed.stdout + listed.stderr)
    volumes.check_files("its volume has its files", project["files"], files_in(bench, name))
    down = bench.cli(FIRST, "compose", "-p", name, "down")
    left = bench.get(FIRST, f"/apis/apps/v1/namespaces/{name}/deployments").get("items", [])
    check("compose down removes its services", down.returncode == 0 and not left, down.stdout + down.stderr)
    volumes.check_files("and leaves its volume", project["files"], files_in(bench, name))


def files_in(bench: Bench, namespace: str, node: str = SECOND) -> list[str]:
    return volumes.files_of(bench, node, namespace)


def check_trash(bench: Bench, trash: dict[str, Any]) -> None:
    def lacking() -> list[str]:
        items = bench.get(FIRST, "/skein/v1/trash").get("items", [])
        kept = {f"{item['kind']}/{item['name']}" for item in items if "data" in item or item["kind"] != "PersistentVolumeClaim"}
        return [name for name in trash["objects"] if name not in kept]

    if not check_none("the trash has its objects, and the data of its claims", poll(lacking, lambda names: not names)):
        return
    undone = bench.cli(FIRST, "undo", trash["operation"], "--yes")
    if not check("skein undo brings them back", undone.returncode == 0, undone.stdout + undone.stderr):
        return
    namespace = trash["namespace"]
    for resource, data in trash["data"].items():
        found = bench.get(FIRST, f"/api/v1/namespaces/{namespace}/{resource}").get("data")
        check(f"{resource} is as it was", found == data, str(found))
    expected = trash["files"]
    if not all(volumes.check_replicated(bench, node, namespace) for node in NODES):
        return
    # The folder returns on its node, and each node has a copy of the replicated volume.
    found = {node: files_in(bench, namespace, node) for node in NODES}
    everywhere = [line for files in found.values() for line in files]
    volumes.check_files(f"the {len(expected)} files of the claims are as they were", expected, everywhere)
    for node, files in found.items():
        lost = [line for line in expected if line.startswith("on-copies ") and line not in files]
        check_none(f"{node}: its copy has them all", lost)


def start_node(bench: Bench, node: str, clock: dict[str, str]) -> bool:
    address = NODES[node]
    subprocess.run(["ip", "address", "replace", f"{address}/32", "dev", "lo"], check=True)
    # They ran under Docker, but no pod needs to run here.
    flags = ["--listen", f"{address}:7311", "--api", f"{address}:7443", "--runtime", "process"]
    bench.start(node, "up", "--data-dir", bench.work / node, *flags, **clock)
    return bench.check_ready(f"{node} starts", node)


def start_cluster(bench: Bench, clock: dict[str, str]) -> bool:
    """Starts the nodes that do not run yet."""
    if not all(start_node(bench, node, clock) for node in NODES if node not in bench.daemons):
        return False
    return check("the nodes find each other", all(map(bench.has_majority, NODES)))


def check_apps(bench: Bench, release: Path) -> None:
    """A check runs if the release has recorded its data."""
    bench.unpack(release / "apps.tar.gz")
    expected = json.loads((release / "apps.json").read_text())
    clock = clock_at(expected["packedAt"])
    if not start_node(bench, FIRST, clock):
        return
    if "operation" in expected:
        projects.check_operation_is_stored(bench, FIRST, expected["operation"])
        fencing.check_record(bench, FIRST, expected["fencing"])
    if not start_cluster(bench, clock):
        return
    check_image(bench, expected["image"])
    if "users" in expected:
        check_image(bench, expected["namespaceImage"])
        users.check_users(bench, FIRST, list(NODES.values()), expected["users"])
        check_large_values(bench, expected["largeValues"])
        check_overwritten(bench, expected["overwritten"])
    if "graphs" in expected:
        monitoring.check_graphs(bench, FIRST, expected["graphs"])
        monitoring.check_ended_logs(bench, FIRST, expected["endedLogs"])
    check_project(bench, expected["project"])
    check_trash(bench, expected["trash"])
    if "operation" in expected:
        users.check_passwords(bench, FIRST, NODES[FIRST], expected["passwords"])
        conflicts.check_saved_version(bench, FIRST, expected["savedVersion"])
        projects.check_stored_source(bench, FIRST, expected["storedSource"])
        projects.check_operation_finishes(bench, FIRST, expected["operation"])
        fencing.check_files(bench, SECOND, expected["fencing"])
    if "invalid" in expected:
        invalid.check_objects(bench, FIRST, expected["invalid"])
        invalid.check_deleted_objects(bench, FIRST, expected["deletedInvalid"])
