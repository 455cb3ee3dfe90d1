"""Checks that the version which a release saved at a merge is still listed, and can be taken."""

from typing import Any

import store
from bench import Bench, check, check_none, poll


def values(bench: Bench, node: str, paths: list[str]) -> dict[str, Any]:
    return {path: bench.get(node, path).get("data") for path in paths}


def check_saved_version(bench: Bench, node: str, expected: dict[str, Any]) -> None:
    application, paths = expected["application"], list(expected["merged"])
    check_none("the objects have the values that won the merge", store.missing(expected["merged"], values(bench, node, paths), ""))
    take = ["conflicts", "take", application, "--from", expected["discardedOn"]]
    listed = poll(lambda: bench.cli(node, "conflicts").stdout, lambda output: " ".join(take) in output)
    if not check("skein conflicts lists the discarded version", " ".join(take) in listed, listed):
        return
    result = bench.cli(node, *take, "--yes")
    if not check("skein conflicts take succeeds", result.returncode == 0, result.stdout + result.stderr):
        return
    check_none("the objects have the discarded values", store.missing(expected["discarded"], values(bench, node, paths), ""))
    listed = poll(lambda: bench.cli(node, "conflicts").stdout, lambda output: application not in output)
    check("the conflict is resolved", application not in listed, listed)
