"""Checks that the graphs and the logs of terminated containers that a release stored are still served."""

from functools import partial
from typing import Any

import store
from bench import Bench, check, check_none, poll

SERIES = ("cpuMillis", "memoryBytes", "diskBytes", "restarts")


def samples(graph: dict[str, Any]) -> dict[str, dict[str, int]]:
    """The values of each series, keyed by the Unix time at which their step begins. Their index depends on the time of the request."""
    if not graph:
        return {}
    step = graph["stepSeconds"]
    last = graph["endMs"] // 1000 // step * step
    return {
        name: {str(last - age * step): value for age, value in enumerate(reversed(graph[name])) if value is not None}
        for name in SERIES
        if graph.get(name)
    }


def graph_differences(bench: Bench, node: str, query: str, expected: dict[str, Any]) -> list[str]:
    graph = bench.get(node, f"/skein/v1/graphs?{query}")
    lost = [mark for mark in expected["marks"] if all(store.missing(mark, actual, "") for actual in graph.get("marks", []))]
    return store.missing(expected["samples"], samples(graph), "samples") + [f"missing mark: {mark}" for mark in lost]


def check_graphs(bench: Bench, node: str, graphs: dict[str, Any]) -> None:
    for query, expected in graphs.items():
        errors = poll(partial(graph_differences, bench, node, query, expected), lambda errors: not errors)
        check_none(f"the graph {query} has its samples and marks", errors)


def check_ended_logs(bench: Bench, node: str, expected: dict[str, Any]) -> None:
    def differences(path: str) -> list[str]:
        return store.missing(expected["responses"][path], bench.get(node, path), "response")

    for path in expected["responses"]:
        check_none(f"GET {path} returns the recorded response", poll(partial(differences, path), lambda errors: not errors))
    result = bench.cli(node, "logs", "-n", expected["namespace"], expected["workload"])
    check("skein logs prints the output of a deleted pod", result.stdout == expected["output"], result.stdout + result.stderr)
