"""What the trials of all programs share: a lab of three hosts, its faults, checks, and the one image that all pods run.

The lab has no registry. So the image holds only users and links, and pods mount this machine's /usr and the installed programs.
"""

import io
import json
import os
import shutil
import subprocess
import sysconfig
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

import yaml

HERE = Path(__file__).resolve().parent
LAB = Path(os.environ.get("LAB_BIN", HERE.parents[2] / "target/lab/lab")).resolve()
INSTALLED = Path("/usr/local/lib/skein")
PROGRAMS = INSTALLED / "programs"
SERVICES = INSTALLED / "services"
HOSTS = (1, 2, 3)
IMAGE = "programs:1"
USERS = {"root": 0, "service": 999, "jovyan": 1000, "nobody": 65534}
MOUNTED = [folder for folder in ("/usr/bin", "/usr/lib", "/usr/lib64", "/usr/share", str(INSTALLED)) if Path(folder).exists()]
COMMAND_SECONDS = 300
WAIT_SECONDS = 240
POLL_SECONDS = 2

Object = dict[str, Any]
# Befalls a host for a while.
Fault = Callable[[int], AbstractContextManager[None]]
Found = TypeVar("Found")


class Failed(Exception):
    """A check did not hold."""


def run(*words: str | Path, stdin: str = "", cwd: Path | None = None) -> str:
    command = " ".join(map(str, words))
    try:
        done = subprocess.run(words, input=stdin, cwd=cwd, check=False, capture_output=True, text=True, timeout=COMMAND_SECONDS)
    except subprocess.TimeoutExpired as timeout:
        raise Failed(f"{command}: it has not ended after {COMMAND_SECONDS} s") from timeout
    if done.returncode != 0:
        raise Failed(f"{command}: {done.stdout[-3000:]}{done.stderr[-3000:]}")
    return done.stdout


def require(holds: object, otherwise: str) -> None:
    if not holds:
        raise Failed(otherwise)


def expect(found: object, wanted: object) -> None:
    require(found == wanted, f"{found!r} is not {wanted!r}")


def eventually(attempt: Callable[[], Found], seconds: float = WAIT_SECONDS) -> Found:
    """Repeats `attempt` until it does not fail."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return attempt()
        except Failed as failure:
            if time.monotonic() > deadline:
                raise Failed(f"after {seconds:.0f} s: {failure}") from failure
            time.sleep(POLL_SECONDS)


def others(host: int) -> list[int]:
    return [other for other in HOSTS if other != host]


def host_of(pod: Object) -> int:
    return int(pod["spec"]["nodeName"].removeprefix("h"))


def is_ready(pod_or_node: Object) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod_or_node["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod_or_node["metadata"]


def source(path: str) -> Path:
    """A path below the folder of others' checkouts."""
    require("SKEIN_PROGRAM_SOURCES" in os.environ, "SKEIN_PROGRAM_SOURCES is not set; README.md lists the checkouts")
    found = Path(os.environ["SKEIN_PROGRAM_SOURCES"]).resolve() / path
    require(found.exists(), f"there is no {found}; README.md lists the checkouts")
    return found


def workload(kind: str, name: str, container: Object, **pod: object) -> Object:
    template = {"metadata": {"labels": {"app": name}}, "spec": {"containers": [{"name": name, **container}], **pod}}
    spec = {"selector": {"matchLabels": {"app": name}}, "template": template}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def volumes() -> list[Object]:
    return [{"name": f"machine-{index}", "hostPath": {"path": folder}} for index, folder in enumerate(MOUNTED)]


def mounts() -> list[Object]:
    return [{"name": f"machine-{index}", "mountPath": folder, "readOnly": True} for index, folder in enumerate(MOUNTED)]


def for_the_lab(objects: list[Object]) -> list[Object]:
    """Gives each workload the lab's image, and the mounts that it needs."""
    for one in objects:
        if one["kind"] in ("Deployment", "StatefulSet", "DaemonSet", "Job"):
            pod = one["spec"]["template"]["spec"]
            pod["volumes"] = (pod.get("volumes") or []) + volumes()
            for container in pod["containers"] + (pod.get("initContainers") or []):
                container.update(image=IMAGE, imagePullPolicy="IfNotPresent")
                container["volumeMounts"] = (container.get("volumeMounts") or []) + mounts()
    return objects


def parse(manifests: str) -> list[Object]:
    return [one for one in yaml.safe_load_all(manifests) if one]


def write_image(path: Path, programs: dict[str, Path]) -> None:
    def add(name: str, kind: bytes, content: str = "", mode: int = 0o755, target: str = "") -> None:
        entry = tarfile.TarInfo(name)
        entry.type = kind
        entry.mode = mode
        entry.linkname = target
        entry.size = len(content)
        archive.addfile(entry, io.BytesIO(content.encode()))

    with tarfile.open(path, "w") as archive:
        for folder in ("etc", "home", "srv", "usr", "usr/local", "usr/local/bin"):
            add(folder, tarfile.DIRTYPE)
        for folder in ("tmp", *(f"home/{user}" for user in USERS)):
            add(folder, tarfile.DIRTYPE, mode=0o1777)
        for folder in ("bin", "lib", "lib64"):
            add(folder, tarfile.SYMTYPE, target=f"usr/{folder}")
        for name, program in programs.items():
            add(f"usr/local/bin/{name}", tarfile.SYMTYPE, target=str(program))
        users = "".join(f"{user}:x:{number}:{number}::/home/{user}:/bin/sh\n" for user, number in USERS.items())
        add("etc/passwd", tarfile.REGTYPE, users, 0o644)
        add("etc/group", tarfile.REGTYPE, "".join(f"{user}:x:{number}:\n" for user, number in USERS.items()), 0o644)


@dataclass
class Trial:
    scratch: Path
    namespace: str = "default"
    failures: int = 0
    addresses: dict[str, str] = field(default_factory=dict)

    def lab(self, *words: str | Path) -> str:
        return run(LAB, "--dir", self.scratch / "lab", *words)

    def command_on(self, host: int, *words: str | Path) -> list[str | Path]:
        return [LAB, "--dir", self.scratch / "lab", "exec", str(host), "--", "env", f"HOME={self.scratch}", *words]

    def on(self, host: int, *words: str | Path, stdin: str = "") -> str:
        return run(*self.command_on(host, *words), stdin=stdin)

    def kubectl(self, host: int, *words: str | Path, stdin: str = "") -> str:
        return self.on(host, "kubectl", "--namespace", self.namespace, *words, stdin=stdin)

    def get(self, host: int, *words: str) -> Object:
        return json.loads(self.kubectl(host, "get", *words, "--output=json"))

    def apply(self, host: int, objects: list[Object]) -> None:
        listed = {"apiVersion": "v1", "kind": "List", "items": objects}
        self.kubectl(host, "apply", "--server-side", "--filename=-", stdin=json.dumps(listed))

    def render(self, chart: Path, values: Object) -> list[Object]:
        helm = [INSTALLED / "helm/bin/helm", "template", "trial", chart, "--namespace", self.namespace, "--values=-"]
        return parse(self.on(1, *helm, stdin=json.dumps(values)))

    def address_of(self, host: int, service: str) -> str:
        if service not in self.addresses:
            self.addresses[service] = self.get(host, f"service/{service}")["spec"]["clusterIP"]
        return self.addresses[service]

    def curl(self, host: int, url: str, *words: str) -> str:
        return self.on(host, "curl", "--silent", "--show-error", "--fail-with-body", "--noproxy", "*", "--max-time", "20", *words, url)

    def ready_pod(self, host: int, selector: str) -> Object:
        """Waits until there is one pod, and that is ready."""

        def find() -> Object:
            pods = self.get(host, "pods", "--selector", selector)["items"]
            require([is_ready(pod) for pod in pods] == [True], f"not one ready pod has {selector}")
            return pods[0]

        return eventually(find)

    def give_image(self, programs: dict[str, Path], *settings: str) -> None:
        """Gives every host the image, with `programs` on its PATH. `settings` are further lines of a Dockerfile."""
        for program in programs.values():
            require(program.exists(), f"there is no {program}; run tests/install --programs")
        write_image(self.scratch / "image.tar", programs)
        libraries = f"usr/lib/{sysconfig.get_config_var('MULTIARCH')}"
        variables = f"ENV PATH=/usr/local/bin:/usr/bin LC_ALL=C.UTF-8 LD_LIBRARY_PATH=/{libraries}:{SERVICES / libraries}"
        changes = [f"--change={line}" for line in ("USER 999", variables, *settings)]
        for host in HOSTS:
            self.on(host, "docker", "import", *changes, self.scratch / "image.tar", IMAGE)

    @contextmanager
    def cut(self, host: int) -> Iterator[None]:
        self.lab("cut", str(host))
        try:
            yield
        finally:
            self.lab("heal")

    @contextmanager
    def powered_off(self, host: int) -> Iterator[None]:
        self.lab("kill", str(host), "--host")
        try:
            yield
        finally:
            self.lab("start", str(host))

    def faults(self) -> list[tuple[str, Fault]]:
        return [("cut", self.cut), ("power-off", self.powered_off)]

    @contextmanager
    def check(self, name: str) -> Iterator[None]:
        begun = time.monotonic()
        try:
            yield
            print(f"held\t{name}\t{time.monotonic() - begun:.0f} s", flush=True)
        except Failed as failure:
            self.failures += 1
            print(f"FAILED\t{name}\t{failure}", flush=True)

    def keep_logs(self, folder: Path) -> None:
        """Writes what helps to explain a failure. A command that fails leaves its error instead."""
        folder.mkdir()
        containers = 'for name in $(docker ps -a --format "{{.Names}}"); do echo "==> $name"; docker logs -t "$name" 2>&1; done'
        commands: dict[str, list[str | Path]] = {"timeline": [LAB, "--dir", self.scratch / "lab", "timeline"]}
        for host in HOSTS:
            commands[f"h{host}-daemon"] = [LAB, "--dir", self.scratch / "lab", "logs", str(host)]
            commands[f"h{host}-containers"] = self.command_on(host, "sh", "-c", containers)
            commands[f"h{host}-objects"] = self.command_on(host, "kubectl", "get", "nodes,pods,events", "-A", "--output=wide")
        for name, command in commands.items():
            try:
                (folder / name).write_text(run(*command))
            except Failed as failure:
                (folder / name).write_text(str(failure))


@contextmanager
def in_new_lab(name: str, hold: bool, hosts: int = len(HOSTS)) -> Iterator[Trial]:
    """After a failure the logs stay, and with `hold` the lab too."""
    trial = Trial(Path(tempfile.mkdtemp(prefix=f"{name}-")))
    trial.scratch.chmod(0o755)
    try:
        trial.lab("up", str(hosts))
        yield trial
    finally:
        if trial.failures:
            trial.keep_logs(trial.scratch / "logs")
            print(f"The logs are in {trial.scratch / 'logs'}.")
        if trial.failures and hold:
            print(f"The lab stands until `{LAB} --dir {trial.scratch / 'lab'} down`.")
        else:
            trial.lab("down")
        if not trial.failures:
            shutil.rmtree(trial.scratch)
