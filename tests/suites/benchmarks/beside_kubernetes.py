"""skein and Kubernetes on three hosts each, one after the other, driven by the same kubectl and wrk; and Docker alone as the floor."""

import json
import os
import re
import statistics
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from clusters import Cluster, Kubernetes, Skein
from engines import Container, Engines
from hosts import IMAGE, SERVE, TIMEOUT_S, Failure, Json, config_map, deployment, lab, say, seconds, short, table, wait

HOSTS = 3
COMPLETIONS, PARALLELISM = 30, 6
VALUE_BYTES = 2000
LISTED = 500
CLIENTS = (1, 16, 64)
MAPS = "/api/v1/namespaces/default/configmaps"

ROLLING, JOB = "Rolling update of 10, s", f"Job of {COMPLETIONS}, {PARALLELISM} at once, s"
MEMORY, PROCESSOR = "MB per host, 10 pods", "% of a core per host, 10 pods"
GETS, LISTS = "Gets/s, 16 clients", f"Lists of {LISTED}/s, 4 clients"
LOADED = "MB per host after the requests"
BARE = "60 containers without a network, s"


def ready(pods: int) -> str:
    return f"{pods} pod{'s' * (pods > 1)} ready, s"


def creates(clients: int) -> str:
    return f"Creates of 2 KB/s, {clients} client{'s' * (clients > 1)}"


# How many times better than Kubernetes skein is meant to be.
GOALS = {ready(10): 1.5, ready(60): 1.4, ROLLING: 2, JOB: 2.5} | {creates(clients): 5 for clients in CLIENTS}
RATES = {GETS, LISTS, *map(creates, CLIENTS)}


@dataclass(frozen=True)
class Plan:
    rounds: int
    # For how long each kind of request is made.
    load_s: int
    # For how long ten pods are left alone before their cost is measured, and for how long it is measured.
    idle_s: int


FULL, SHORT = Plan(rounds=3, load_s=4, idle_s=15), Plan(rounds=1, load_s=2, idle_s=6)


class Figures:
    """One side's figures of all rounds."""

    def __init__(self, side: str) -> None:
        self.side = side
        self.rows: dict[str, list[float]] = defaultdict(list)

    def add(self, row: str, figure: float) -> None:
        say(f"   {self.side}: {row}: {short(figure)}")
        self.rows[row].append(figure)

    def median(self, row: str) -> float:
        return statistics.median(self.rows[row])

    def cell(self, row: str) -> str:
        """The median, and the slowest round if there were several."""
        slowest = min(self.rows[row]) if row in RATES else max(self.rows[row])
        return f"{short(self.median(row))} ({short(slowest)})" if len(self.rows[row]) > 1 else short(slowest)

    def outliers(self) -> list[str]:
        """The rows in which a round took three times the median."""
        return [row for row, figures in self.rows.items() if row not in RATES and max(figures) >= 3 * self.median(row) > 0]


def floor(engines: Engines, plan: Plan) -> Figures:
    """One container for each pod, until its process has started: no scheduler, sandbox, probe or status."""
    figures = Figures("Docker")

    def timed(row: str, work: Callable[..., list[Container]], *arguments: object) -> list[Container]:
        containers: list[Container] = []
        figures.add(row, seconds(lambda: containers.extend(work(*arguments))))
        return containers

    engines.remove(engines.serve(HOSTS))
    for _ in range(plan.rounds):
        engines.remove(timed(ready(1), engines.serve, 1))
        old = timed(ready(10), engines.serve, 10)
        engines.remove(old + timed(ROLLING, engines.replace, old))
        engines.remove(timed(ready(60), engines.serve, 60))
        engines.remove(timed(JOB, engines.complete, COMPLETIONS, PARALLELISM))
    engines.remove(timed(BARE, engines.serve, 60, False))
    return figures


def roll_out(cluster: Cluster, name: str, replicas: int, version: str = "1") -> None:
    probe = {"httpGet": {"path": "/", "port": 8080}, "periodSeconds": 1}
    container = {"name": "web", "image": IMAGE, "command": SERVE, "env": [{"name": "VERSION", "value": version}], "readinessProbe": probe}
    send(cluster, "apply", deployment(name, replicas, {"containers": [container]}))
    cluster.kubectl("rollout", "status", f"deployment/{name}", f"--timeout={TIMEOUT_S - 10}s")


def complete(cluster: Cluster, name: str) -> None:
    pod = {"restartPolicy": "Never", "containers": [{"name": "work", "image": IMAGE, "command": ["true"]}]}
    spec = {"completions": COMPLETIONS, "parallelism": PARALLELISM, "template": {"metadata": {"labels": {"app": name}}, "spec": pod}}
    send(cluster, "apply", {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "spec": spec})
    cluster.kubectl("wait", "--for=condition=complete", f"job/{name}", f"--timeout={TIMEOUT_S - 10}s")


def send(cluster: Cluster, verb: str, manifest: Json, *flags: str) -> None:
    cluster.kubectl(verb, "--validate=false", "--filename=-", *flags, stdin=json.dumps(manifest))


def remove(cluster: Cluster, kind: str, name: str) -> None:
    cluster.kubectl("delete", kind, name)
    wait(f"the end of {name}'s pods", lambda: not cluster.kubectl("get", "pods", f"--selector=app={name}", "--output=name"), every_s=0.7)
    # Containers are removed after their pods.
    time.sleep(2)


def usage(cluster: Cluster) -> tuple[float, float]:
    """Per host: proportional memory in MB, and processor seconds so far."""
    kilobytes = ticks = 0
    for pid in cluster.hosts.pids():
        # It may have ended meanwhile.
        with suppress(FileNotFoundError, ProcessLookupError):
            kilobytes += sum(map(int, re.findall(r"^Pss: +(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.MULTILINE)))
            ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13]))
    return kilobytes / 1024 / HOSTS, ticks / os.sysconf("SC_CLK_TCK") / HOSTS


def pods(cluster: Cluster, plan: Plan, figures: Figures) -> None:
    # A host's first pod pays for things that no later one does.
    roll_out(cluster, "first", HOSTS)
    remove(cluster, "deployment", "first")
    for number in range(plan.rounds):
        for replicas in (1, 10, 60):
            name = f"web-{replicas}-{number}"
            figures.add(ready(replicas), seconds(roll_out, cluster, name, replicas))
            if replicas == 10:
                figures.add(ROLLING, seconds(roll_out, cluster, name, replicas, "2"))
            if replicas == 10 and number == 0:
                time.sleep(plan.idle_s)
                _, before = usage(cluster)
                time.sleep(plan.idle_s)
                memory, after = usage(cluster)
                figures.add(MEMORY, memory)
                figures.add(PROCESSOR, 100 * (after - before) / plan.idle_s)
            remove(cluster, "deployment", name)
        figures.add(JOB, seconds(complete, cluster, f"work-{number}"))
        remove(cluster, "job", f"work-{number}")


def rate(cluster: Cluster, plan: Plan, clients: int, path: str, script: str = "") -> float:
    file = cluster.hosts.root / "wrk.lua"
    file.write_text(f'wrk.headers["Authorization"] = "Bearer {cluster.token}"\n{script}')
    url = f"https://{cluster.hosts.address(1)}:{cluster.port}{path}"
    output = cluster.hosts.inside(1, "wrk", "-t1", f"-c{clients}", f"-d{plan.load_s}s", "--timeout=10s", f"--script={file}", url)
    found = float(re.findall(r"Requests/sec: *([\d.]+)", output)[0])
    if "Non-2xx" in output or "Socket errors" in output or not found:
        raise Failure(f"requests for {url} failed:\n{output}")
    return found


def requests(cluster: Cluster, plan: Plan, figures: Figures) -> None:
    # Reads come first, while both sides hold the same objects.
    cluster.kubectl("create", "namespace", "lists")
    items = [config_map(f"listed-{number}", VALUE_BYTES) for number in range(LISTED)]
    send(cluster, "create", {"apiVersion": "v1", "kind": "List", "items": items}, "--namespace=lists")
    figures.add(GETS, rate(cluster, plan, 16, "/api/v1/namespaces/lists/configmaps/listed-0"))
    figures.add(LISTS, rate(cluster, plan, 4, "/api/v1/namespaces/lists/configmaps"))
    for clients in CLIENTS:
        body = json.dumps(config_map(f"created-{clients}-%d", VALUE_BYTES))
        script = f"""
            wrk.headers["Content-Type"] = "application/json"
            count = 0
            request = function() count = count + 1; return wrk.format("POST", nil, nil, string.format('{body}', count)) end
        """
        figures.add(creates(clients), rate(cluster, plan, clients, MAPS, script))
    figures.add(LOADED, usage(cluster)[0])


def measure(side: str, cluster: Cluster, plan: Plan) -> Figures:
    figures = Figures(side)
    pods(cluster, plan, figures)
    if slow := figures.outliers():
        say(f"   {side}: a round took three times the median of {'; '.join(slow)}. The logs are in {cluster.hosts.keep_logs()}")
    requests(cluster, plan, figures)
    return figures


def report(ours: Figures, theirs: Figures, least: Figures) -> str:
    rows = [["Median (slowest round)", "skein", "Kubernetes", "Docker alone", "Times better", "Goal", "skein / Docker"]]
    for row in ours.rows:
        own, other = ours.median(row), theirs.median(row)
        more, less = (own, other) if row in RATES else (other, own)
        better = more / less if less > 0 else float("inf")
        goal = f"{GOALS[row]}{'' if better >= GOALS[row] else ', missed'}" if row in GOALS else ""
        alone, above = (short(least.median(row)), f"{own / least.median(row):.2f}") if row in least.rows else ("", "")
        rows.append([row, ours.cell(row), theirs.cell(row), alone, f"{better:.2f}", goal, above])
    return f"{table(rows)}\n\nDocker alone, {BARE}: {short(least.median(BARE))}"


def run(program: Path, plan: Plan) -> str:
    with lab(HOSTS) as hosts:
        least = floor(Engines(hosts), plan)
    # On new engines, or the floor's containers would count towards skein's memory.
    with lab(HOSTS) as hosts:
        ours = measure("skein", Skein(hosts, program, Engines(hosts)), plan)
    with lab(HOSTS) as hosts:
        theirs = measure("Kubernetes", Kubernetes(hosts), plan)
    return report(ours, theirs, least)
