"""Checks that a release's witness configuration, and a decision that it stored at the witness, still apply.

Both nodes of witness.tar.gz were killed while the witness was in force. The bucket also holds the claim that n2 wrote when it next
started alone, which neither data directory knows about. Without the witness, n1 would have the deciding vote.
"""

import json
import subprocess
import sys
import time
from pathlib import Path

import apps
import store
from bench import HERE, Bench, check, check_none, listen_flags, poll

ADDRESS, PORT = "10.97.0.2", "9000"
ACCESS_KEY = "witness-test"
# How long the losing node is watched after it has read the claim.
OBSERVATION_S = 5


def start_server(bench: Bench) -> None:
    """Serves the directory `s3` from a second network namespace, because a witness must be on another machine."""
    for command in (
        "netns add witness",
        "link add witness type veth peer name eth0 netns witness",
        "address add 10.97.0.1/24 dev witness",
        "link set witness up",
        f"-n witness address add {ADDRESS}/24 dev eth0",
        "-n witness link set eth0 up",
    ):
        subprocess.run(["ip", *command.split()], check=True)
    server = [sys.executable, str(HERE / "s3_server.py"), ADDRESS, PORT, str(bench.work / "s3"), ACCESS_KEY]
    with open(bench.work / "s3.log", "w") as log:
        # It exits with the PID namespace.
        subprocess.Popen(["nsenter", "--net=/run/netns/witness", *server], stdout=log, stderr=log)
    if not poll(lambda: "listening" in bench.log("s3")):
        sys.exit(f"the S3 server did not start: {bench.log('s3')}")


def start_node(bench: Bench, number: int, command: str = "up", **variables: str) -> bool:
    node = f"n{number}"
    bench.start(node, command, "--data-dir", bench.work / node, *listen_flags(number), "--runtime", "process", "--name", node, **variables)
    return bench.check_ready(f"{node} starts", node)


def gains_quorum(bench: Bench, node: str) -> bool:
    deadline = time.monotonic() + OBSERVATION_S
    while time.monotonic() < deadline:
        if bench.get(node, "/skein/v1/leader").get("quorate"):
            return True
        time.sleep(0.25)
    return False


def check_witness(bench: Bench, release: Path) -> None:
    bench.unpack(release / "witness.tar.gz")
    expected = json.loads((release / "witness.json").read_text())
    clock = apps.clock_at(expected["packedAt"])
    start_server(bench)

    if not start_node(bench, 1, **clock):
        return
    has_read = poll(lambda: f'"GET /{expected["claim"]} HTTP/1.1" 200' in bench.log("s3"))
    check("n1 reads the stored claim with the stored access key", has_read, bench.log("s3")[-500:])
    check("n1 has no quorum alone, because the stored claim names n2", not gains_quorum(bench, "n1"))
    bench.kill("n1")

    if not start_node(bench, 2, **clock):
        return
    check("n2 has quorum alone, because the stored claim names it", bench.has_majority("n2"), bench.log("n2")[-500:])

    def differences() -> list[str]:
        status, body = bench.request("n2", "POST", "/skein/v1/votes", '"show"')
        return store.missing(expected["votes"], json.loads(body)["votes"], "votes") if status == 200 else [body]

    if start_node(bench, 1, **clock):
        check_none("the witness and the deciding vote apply again when n1 returns", poll(differences, lambda errors: not errors))
