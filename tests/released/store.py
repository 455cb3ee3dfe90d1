"""The data directories that a release wrote open with every object in them."""

import json
from pathlib import Path
from typing import Any

import interface
from bench import LAST_RELEASE, Bench, check, check_none, lines, poll

Objects = dict[str, Any]
# What names and describes an object. The rest of its metadata changes by itself.
METADATA = ("name", "namespace", "uid", "labels", "annotations", "creationTimestamp")


def missing(old: Any, new: Any, path: str) -> list[str]:
    """Every leaf of `old` that `new` lacks or has otherwise. A later release may add to an object."""
    if isinstance(old, dict) and isinstance(new, dict):
        gone = [f"{path}.{key} is gone" for key in old if key not in new]
        return gone + [leaf for key in old if key in new for leaf in missing(old[key], new[key], f"{path}.{key}")]
    if isinstance(old, list) and isinstance(new, list) and len(old) <= len(new):
        return [leaf for index, value in enumerate(old) for leaf in missing(value, new[index], f"{path}[{index}]")]
    return [] if old == new else [f"{path}: {json.dumps(old)[:60]} is now {json.dumps(new)[:60]}"]


def by_name(listing: str) -> Objects:
    return {"{kind} {metadata[namespace]}/{metadata[name]}".format(**item): item for item in json.loads(listing)["items"]}


def written(path: Path) -> Objects:
    """What users wrote of the objects in a file."""
    objects = by_name(path.read_text())
    for item in objects.values():
        item.pop("status", None)
        item["metadata"] = {key: value for key, value in item["metadata"].items() if key in METADATA}
    return objects


def differences(bench: Bench, number: int, release: Path, before: Objects) -> list[str]:
    """How a node's objects differ from `before`. It is asked with the release's kubeconfig, which must still let its user in."""
    # A cluster without objects of a custom kind need not have its definition.
    groups = {"", *(item["apiVersion"].partition("/")[0] for item in before.values())}
    kinds = ",".join(kind for kind in " ".join(lines(release / "kinds.txt")).split() if kind.partition(".")[2] in groups)
    done = bench.kubectl(number, "get", kinds, "--all-namespaces", "-o", "json")
    if done.returncode != 0:
        return [done.stderr]
    now = by_name(done.stdout)
    lost = [leaf for name, item in before.items() for leaf in (missing(item, now[name], name) if name in now else [f"{name} is gone"])]
    # The release deleted objects in this namespace, so any other there has come back.
    return lost + [f"{name} is back" for name, item in now.items() if item["metadata"]["namespace"] == "shop" and name not in before]


def check_objects(bench: Bench, number: int, release: Path, before: Objects, what: str) -> None:
    wrong = poll(lambda: differences(bench, number, release, before), lambda wrong: not wrong)
    check_none(f"{what}: {len(before)} objects are as they were, and deleted ones stay deleted", wrong)


def check_store(bench: Bench, release: Path) -> None:
    bench.unpack(release / "data.tar.gz")
    before = written(release / "all.json")
    # Alone first, because a peer would give a node whatever it failed to read from its own disk.
    for number in (1, 2):
        bench.kill(*bench.daemons)
        bench.start_stored(number)
        if not bench.check_ready(f"n{number} starts alone", f"n{number}"):
            return
        check_objects(bench, number, release, before, f"n{number} alone")
    bench.start_stored(1)
    if not bench.check_ready("n1 starts again", "n1") or not check("the nodes find each other", bench.has_majority("n1"), bench.log("n1")):
        return
    check_objects(bench, 1, release, before, "together")
    check("a deleted namespace stays deleted", bench.https(1, "/api/v1/namespaces/over")[0] == 404)
    created = bench.kubectl(1, "-n", "shop", "create", "configmap", "after", "--from-literal=a=b")
    if check("it takes writes", created.returncode == 0, created.stderr):
        check("writes reach the other node", bool(poll(lambda: bench.get("n2", "/api/v1/namespaces/shop/configmaps/after"))))
    # Here, to spare starting another cluster.
    if release == LAST_RELEASE:
        interface.check_api(bench, release)
