"""What the checks share: reporting, polling, daemons on scratch directories, and requests to their API."""

import base64
import http.client
import json
import os
import re
import socket
import ssl
import subprocess
import tarfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

HERE = Path(__file__).resolve().parent
# The folders of 0.1, 0.2 and so on.
RELEASES = ["a88805d", "7819d014", "4b76316d", "4315e2b0", "a47a9b75", "02d26d1a"]
LAST_RELEASE = HERE / RELEASES[-1]
# Only a failure waits this long, so it can be generous towards a busy machine.
PATIENCE_S = 60
# The stored nodes know each other, and their kubeconfig knows the first, by these ports and by `address`.
PEER_PORT, API_PORT = 19111, 19443

T = TypeVar("T")
failures: list[str] = []


def check(name: str, ok: bool, why: str = "") -> bool:
    """Reports one result on one line. `why` is shown only for a failure."""
    print(f"ok    {name}" if ok else f"FAIL  {name}: {' '.join(why.split())[:600]}", flush=True)
    if not ok:
        failures.append(name)
    return ok


def check_none(name: str, wrong: list[str]) -> bool:
    return check(name, not wrong, "; ".join(wrong))


def poll(probe: Callable[[], T], done: Callable[[T], object] = bool) -> T:
    """The first result of `probe` that is `done`, or the last one when patience ends."""
    began = time.monotonic()
    while not done(result := probe()) and (waited := time.monotonic() - began) < PATIENCE_S:
        # Ever less often, so that a failure does not keep the processor busy.
        time.sleep(max(0.05, waited / 10))
    return result


def lines(path: Path) -> list[str]:
    return path.read_text().splitlines()


def address(number: int) -> str:
    return f"127.0.9.{number}"


def listen_flags(number: int) -> list[str]:
    return ["--listen", f"{address(number)}:{PEER_PORT}", "--api", f"{address(number)}:{API_PORT}"]


def isolated(*command: str | Path) -> list[str | Path]:
    """A command line that runs `command` in network, mount and process namespaces of its own.

    Stored nodes insist on their addresses, and a volume's processes, mounts and files in /run outlive its daemon by design.
    This way no two parts meet, and the kernel clears up after each, however it ends.
    """
    # The shell stays, as the namespace's init, to reap orphans.
    script = 'ip link set lo up && mount -t tmpfs tmpfs /run && "$@"; exit $?'
    namespaces = ["--net", "--mount", "--propagation=slave", "--pid", "--mount-proc", "--kill-child"]
    return ["unshare", *namespaces, "sh", "-c", script, "sh", *command]


def exchange(connection: http.client.HTTPConnection, method: str, path: str, body: str | None, **headers: str) -> tuple[int, str]:
    """The status and text of an answer. The status is 0 if there is none."""
    try:
        connection.request(method, path, body, {"Content-Type": "application/json", **headers})
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, str(error)
    finally:
        connection.close()


class Bench:
    """The program under test, a scratch folder, and the daemons that run on data directories in it."""

    def __init__(self, skein: Path, work: Path) -> None:
        self.skein, self.work = skein, work
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}
        # A command that daemons are started through, such as strace.
        self.wrapper: list[str] = []
        # This machine's own settings must not reach the program.
        self.environment = {key: value for key, value in os.environ.items() if not key.startswith("SKEIN_")}

    def unpack(self, archive: Path) -> None:
        with tarfile.open(archive) as tar:
            # Debian 12's Python has no filters. Later ones would change modes by default, and those are part of the data.
            if hasattr(tarfile, "fully_trusted_filter"):
                tar.extraction_filter = tarfile.fully_trusted_filter
            tar.extractall(self.work)

    def start(self, node: str, *command: str | Path, **variables: str) -> subprocess.Popen[bytes]:
        """Starts a daemon. `node` is its data directory, relative to the scratch folder."""
        with open(self.work / f"{node}.log", "a") as log:
            self.daemons[node] = subprocess.Popen(
                [*self.wrapper, self.skein, *command],
                env=self.environment | variables,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=log,
            )
        return self.daemons[node]

    def start_stored(self, number: int) -> subprocess.Popen[bytes]:
        """Starts a node of data.tar.gz."""
        node = f"n{number}"
        return self.start(node, "up", "--data-dir", self.work / node, *listen_flags(number), "--runtime", "process", "--name", node)

    def is_ready(self, node: str) -> bool:
        """Waits until a daemon has loaded its state, or has exited."""
        daemon = self.daemons[node]
        poll(lambda: daemon.poll() is not None or self.request(node, "GET", "/readyz")[0] == 200)
        return self.request(node, "GET", "/readyz")[0] == 200

    def check_ready(self, name: str, node: str) -> bool:
        return check(name, self.is_ready(node), self.log(node)[-500:])

    def has_majority(self, node: str) -> bool:
        """Waits until a node follows a leader that a majority backs."""
        return bool(poll(lambda: self.get(node, "/skein/v1/leader").get("quorate")))

    def kill(self, *nodes: str) -> None:
        for node in nodes:
            self.daemons[node].kill()
            self.daemons[node].wait()

    def log(self, node: str) -> str:
        return (self.work / f"{node}.log").read_text()

    def run(self, *command: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
        environment = self.environment | variables
        return subprocess.run(
            command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )

    def cli(self, node: str, *command: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
        return self.run(self.skein, "--data-dir", self.work / node, *command, **variables)

    def kubectl(self, number: int, *command: str) -> subprocess.CompletedProcess[str]:
        """Asks the node at `address(number)`, with the kubeconfig that the release issued."""
        flags = [f"--kubeconfig={self.work}/kc", f"--cache-dir={self.work}/cache", f"--server=https://{address(number)}:{API_PORT}"]
        return self.run("kubectl", *flags, *command)

    def https(self, number: int, path: str) -> tuple[int, str]:
        """Like `kubectl get --raw`, at a fraction of its processor time."""
        config = dict(re.findall(r'(token|certificate-authority-data): "?([^"\s]+)', (self.work / "kc").read_text()))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cadata=base64.b64decode(config["certificate-authority-data"]).decode())
        connection = http.client.HTTPSConnection(address(number), API_PORT, timeout=PATIENCE_S, context=context)
        return exchange(connection, "GET", path, None, Authorization=f"Bearer {config['token']}")

    def request(self, node: str, method: str, path: str, body: str | None = None, media_type: str = "application/json") -> tuple[int, str]:
        """Asks on a daemon's own socket."""
        connection = http.client.HTTPConnection("localhost")
        with socket.socket(socket.AF_UNIX) as connection.sock:
            connection.sock.settimeout(PATIENCE_S)
            if connection.sock.connect_ex(str(self.work / node / "skein.sock")):
                return 0, "no daemon answers"
            return exchange(connection, method, path, body, **{"Content-Type": media_type})

    def get(self, node: str, path: str) -> Any:
        """A JSON answer; an empty one if the request fails."""
        status, text = self.request(node, "GET", path)
        return json.loads(text) if status == 200 else {}
