"""What ten times the size costs: two clusters of two nodes, one with ten times the other's Services, objects or pods.

They take turns at each try, since a machine's speed can change by half from one minute to the next.
"""

import ctypes
import http.client
import json
import os
import socket
import ssl
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

from clusters import Skein
from engines import Engines
from hosts import IMAGE, SERVE, TIMEOUT_S, Failure, Json, config_map, deployment, lab, say, seconds, short, table, wait

FACTOR = 10
# Of how many tries the median is taken.
WRITES, READS, STARTS = 50, 15, 3
# How many clients create objects.
CREATORS = 8
# How long the nodes are left alone before a measurement.
REST_S = 3
# The second is kubectl's.
SMALL_PAGE, USUAL_PAGE = 10, 500
CORE = "/api/v1/namespaces/scale"
DEPLOYMENTS = "/apis/apps/v1/namespaces/scale/deployments"
TITLES = ["Size", "What", "Usual, ms", "Ten times, ms", "Ratio"]


class Client:
    """One connection to the first node, so that neither a handshake nor kubectl's start is timed."""

    def __init__(self, cluster: Skein) -> None:
        def socket_on_host() -> socket.socket:
            with open(f"/run/netns/{cluster.hosts.name(1)}") as namespace:
                if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
                    raise Failure(f"entering the first host: {os.strerror(ctypes.get_errno())}")
            return socket.create_connection((cluster.hosts.address(1), cluster.port), TIMEOUT_S)

        # The thread stays in the namespace, so it must be one that ends here.
        with ThreadPoolExecutor(1) as pool:
            plain = pool.submit(socket_on_host).result()
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        self.token = cluster.token
        self.connection = http.client.HTTPConnection(cluster.hosts.address(1), cluster.port)
        # A new connection would be made outside the namespace.
        self.connection.auto_open = 0
        self.connection.sock = tls.wrap_socket(plain)

    def close(self) -> None:
        self.connection.close()

    def call(self, method: str, path: str, body: Json | None = None) -> bytes:
        form = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": form}
        self.connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)
        response = self.connection.getresponse()
        content = response.read()
        if response.status >= 300:
            raise Failure(f"{method} {path}: {response.status}: {content.decode()[:600]}")
        return content

    def walk(self, path: str, limit: int) -> tuple[list[Json], list[float]]:
        """The objects of a list, and the seconds that each page took without parsing it."""
        items: list[Json] = []
        took: list[float] = []
        token: str | None = ""
        while token is not None:
            began = time.perf_counter()
            content = self.call("GET", f"{path}?limit={limit}&continue={token}")
            took.append(time.perf_counter() - began)
            page = json.loads(content)
            items += page["items"]
            token = page["metadata"].get("continue")
        return items, took


def create(cluster: Skein, path: str, objects: list[Json]) -> None:
    def share(first: int) -> None:
        with closing(Client(cluster)) as client:
            for one in objects[first::CREATORS]:
                client.call("POST", path, one)

    with ThreadPoolExecutor(CREATORS) as pool:
        list(pool.map(share, range(CREATORS)))


def run_pods(cluster: Skein, replicas: int, command: list[str]) -> None:
    """Creates or scales one Deployment on the first node, and waits for its pods."""
    pod = {"nodeSelector": {"kubernetes.io/hostname": "h1"}, "containers": [{"name": "main", "image": IMAGE, "command": command}]}
    cluster.kubectl("apply", "--namespace=scale", "--validate=false", "--filename=-", stdin=json.dumps(deployment("web", replicas, pod)))
    with closing(Client(cluster)) as client:
        wait(
            f"{replicas} ready pods",
            lambda: json.loads(client.call("GET", f"{DEPLOYMENTS}/web")).get("status", {}).get("readyReplicas") == replicas,
        )


def service(name: str) -> Json:
    spec = {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


@dataclass(frozen=True)
class Subject:
    resource: str
    usual: int
    # Makes an object of a name. Pods are made by a Deployment.
    make: Callable[[str], Json] | None = None


SUBJECTS = {
    "services": Subject("services", 100, service),
    "objects": Subject("configmaps", 1000, lambda name: config_map(name, 512)),
    "pods": Subject("pods", 20),
}


def restart(cluster: Skein) -> float:
    """From the start of a killed daemon until it is ready."""

    def is_ready() -> bool:
        with closing(Client(cluster)) as client:
            client.call("GET", "/readyz")
        return True

    cluster.kill(1)
    began = time.perf_counter()
    cluster.start(1, "up")
    wait("the restarted daemon", is_ready, every_s=0.005)
    took = time.perf_counter() - began
    cluster.wait_for_nodes()
    time.sleep(REST_S)
    return took


def tries(cluster: Skein, subject: Subject, size: int) -> Iterator[tuple[str, float]]:
    """The row and the seconds of each try. Their number does not depend on the size."""
    path = f"{CORE}/{subject.resource}"
    with closing(Client(cluster)) as client:
        items, pages = client.walk(path, SMALL_PAGE)
        # Each namespace has a ConfigMap with the cluster's certificate.
        names = [item["metadata"]["name"] for item in items if item["metadata"]["name"] != "kube-root-ca.crt"]
        if len(names) != size:
            raise Failure(f"{path} lists {len(names)} objects, not {size}")
        yield f"a page of {SMALL_PAGE}", statistics.median(pages)
        for _ in range(READS):
            yield f"all pages of {USUAL_PAGE}", sum(client.walk(path, USUAL_PAGE)[1])
            yield "`skein status`", seconds(cluster.status)
        for number in range(WRITES):
            patch = {"metadata": {"annotations": {"write": str(number)}}}
            yield "a patch", seconds(client.call, "PATCH", f"{path}/{names[number % size]}", patch)
            if subject.make:
                yield "a create", seconds(client.call, "POST", path, subject.make(f"extra-{number}"))
                client.call("DELETE", f"{path}/extra-{number}")
    for _ in range(STARTS):
        yield "start-up", restart(cluster)


def filled(labs: ExitStack, program: Path, name: str, size: int) -> Skein:
    say(f"-- {size} {name}")
    subject, hosts = SUBJECTS[name], labs.enter_context(lab(2))
    # Only with engines is there a pod network, without which a Service is an object like any other.
    engines = Engines(hosts) if name == "services" else None
    cluster = Skein(hosts, program, engines, *([] if subject.make else [f"--max-pods={size}"]))
    cluster.kubectl("create", "namespace", "scale")
    if engines:
        run_pods(cluster, 2, SERVE)
    if subject.make:
        create(cluster, f"{CORE}/{subject.resource}", [subject.make(f"one-{number}") for number in range(size)])
    else:
        run_pods(cluster, size, ["sleep", "1000000"])
    return cluster


def compare(program: Path, name: str) -> list[list[str]]:
    subject = SUBJECTS[name]
    sizes = (subject.usual, FACTOR * subject.usual)
    took: list[dict[str, list[float]]] = [defaultdict(list) for _ in sizes]
    with ExitStack() as labs:
        sides = [tries(filled(labs, program, name, size), subject, size) for size in sizes]
        time.sleep(REST_S)
        for turn in zip(*sides, strict=True):
            for side, (row, figure) in zip(took, turn, strict=True):
                side[row].append(figure)
    usual, large = ({row: statistics.median(figures) for row, figures in side.items()} for side in took)
    rows = []
    for row in usual:
        ratio = large[row] / usual[row]
        verdict = f"{ratio:.1f}{', missed' if ratio > FACTOR else ''}"
        cells = [f"{short(1000 * statistics.median(side[row]))} (slowest {short(1000 * max(side[row]))})" for side in took]
        rows.append([f"{sizes[0]:,} and {sizes[1]:,} {name}", row, *cells, verdict])
    say(table([TITLES, *rows]))
    return rows


def run(program: Path, names: list[str]) -> str:
    return table([TITLES, *(row for name in names for row in compare(program, name))])
