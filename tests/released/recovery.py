"""The checksums, the record of a migration and the snapshots that a release wrote still protect their data.

This runs on the nodes of apps.tar.gz, apart from `apps`, because it changes what that compares.
"""

import contextlib
import json
import subprocess
from functools import partial
from pathlib import Path
from typing import Any

import apps
import interface
import projects
import volumes
from bench import LAST_RELEASE, Bench, check, check_none, lines, poll

# The home of the projects, which has their folders and snapshots.
HOME = "h2/skein"
# The requests of requests.txt that read stored data: the trash, the history, the image index, Compose records, volumes and voters.
# They also run on the data of earlier releases.
READS_STORED_DATA = (
    "GET /skein/v1/trash",
    "GET /skein/v1/volumes",
    "GET /skein/v1/sole-claims",
    "GET /v2/_skein/images",
    "POST /skein/v1/undo",
    "POST /skein/v1/convert",
    "POST /skein/v1/page/project",
    "POST /skein/v1/votes",
)


def damage(bench: Bench, volume: dict[str, Any]) -> None:
    """Changes another block in each copy. Only the stored checksums can tell which copy is right about which block."""
    for node, offset in volume["offsets"].items():
        with open(bench.work / node / "copies" / volume["uid"] / "data", "r+b") as data:
            data.seek(offset)
            data.write(b"rot")


def check_checksums(bench: Bench, volume: dict[str, Any]) -> None:
    done = bench.cli(HOME, "volume", "check", volume["claim"])
    check("skein volume check passes", done.returncode == 0, done.stdout + done.stderr)
    for node in apps.NODES:
        # The primary sends a copy its block in the background.
        found = poll(partial(volumes.files_of, bench, node), lambda files: files == volume["files"])
        volumes.check_files(f"{node}: its damaged block is repaired", volume["files"], found)


def check_snapshot(bench: Bench, namespace: str, update: dict[str, Any]) -> None:
    volumes.check_files(f"{namespace} has the data from after its update", update["after"], volumes.files_of(bench, HOME, namespace))
    done = bench.cli(HOME, "undo", update["operation"], "--with-data", "--yes")
    if check(f"skein undo --with-data takes the update of {namespace} back", done.returncode == 0, done.stdout + done.stderr):
        volumes.check_files(f"{namespace} has the data of its snapshot", update["before"], volumes.files_of(bench, HOME, namespace))


def check_migration(bench: Bench, migration: dict[str, str]) -> None:
    folder, claim = Path(migration["folder"]), migration["claim"]
    # The record has the folder's absolute path. Only this part's namespace sees the mount.
    subprocess.run(["mount", "--bind", bench.work / "projects", folder.parent], check=True)

    def compose(*command: str) -> subprocess.CompletedProcess[str]:
        with contextlib.chdir(folder):
            return bench.cli(HOME, "compose", *command, DOCKER_HOST=f"unix://{bench.work}/no-engine.sock")

    planned = compose("config", "--objects", "--format", "json")
    objects = json.loads(planned.stdout)["items"] if planned.returncode == 0 else []
    mounts = [volume for item in objects if item["kind"] == "Deployment" for volume in item["spec"]["template"]["spec"]["volumes"]]
    claims = [volume.get("persistentVolumeClaim", {}).get("claimName") for volume in mounts]
    check("the next up would mount the claim in place of the migrated folder", claims == [claim], f"{mounts} {planned.stderr}")
    down = compose("down", "-v")
    path = f"/api/v1/namespaces/{folder.name}/persistentvolumeclaims/{claim}"
    metadata = bench.get(HOME, path).get("metadata", {})
    is_kept = bool(metadata) and "deletionTimestamp" not in metadata
    check("compose down -v spares that claim", down.returncode == 0 and is_kept, down.stdout + down.stderr)
    bench.request(HOME, "DELETE", path)
    poll(lambda: not bench.get(HOME, path))
    stale = compose("config", "--objects")
    is_refused = stale.returncode != 0 and ".moved-to-skein" in stale.stderr
    check("without the claim, the note keeps the service off the stale folder", is_refused, stale.stderr)


def check_request(bench: Bench, line: str) -> None:
    method, path, body, *fields = line.split()

    def lacking() -> list[str]:
        return interface.lacks(bench.request(HOME, method, path, None if body == "-" else body), fields)

    check_none(f"{method} {path} on the socket", poll(lacking, lambda wrong: not wrong))


def check_recovery(bench: Bench, release: Path) -> None:
    bench.unpack(release / "apps.tar.gz")
    expected = json.loads((release / "recovery.json").read_text())
    damage(bench, expected["checksums"])
    recorded = json.loads((release / "apps.json").read_text())
    clock = apps.clock_at(recorded["packedAt"])
    if not (apps.start_cluster(bench, clock) and volumes.check_replicated(bench, HOME)):
        return
    check_checksums(bench, expected["checksums"])
    for namespace, update in expected["updates"].items():
        check_snapshot(bench, namespace, update)
    if "projectSnapshot" in expected:
        projects.check_virtual_ip(bench, HOME, expected["virtualIP"])
        projects.check_project_snapshot(bench, HOME, expected["projectSnapshot"])
    check_migration(bench, expected["migration"])
    for line in lines(LAST_RELEASE / "requests.txt"):
        if release == LAST_RELEASE or line.startswith(READS_STORED_DATA):
            check_request(bench, line.replace("OPERATION", recorded["trash"]["operation"]))
