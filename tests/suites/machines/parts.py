"""What the machines are given: packages, an image and applications."""

import shutil
import tempfile
from pathlib import Path
from typing import Any

from qemu import run

ROOT = Path(__file__).resolve().parents[3]
SERVICES = Path("/usr/local/lib/skein/services")
IMAGE = "tools:1"

# Prints each row once it is committed. The file is flushed, so that what was acknowledged outlives a power cut.
WRITER = r"""
trap 'exit 0' TERM
commit='pragma synchronous = extra; create table if not exists commits (n integer primary key); insert into commits default values;'
while :; do
  row="$(sqlite3 -bail -cmd '.timeout 20000' /data/db "$commit select max(n) from commits;")" && echo "$row" >>/acks/rows && sync /acks/rows
  sleep 3 & wait $!
done
"""
SERVER = "trap 'exit 0' TERM; mkdir -p /www; echo $NODE >/www/index.html; httpd -p 8080 -h /www; while :; do sleep 60 & wait $!; done"


def package(commit: str | None, program: Path) -> bytes:
    """The Debian package of a commit, or of the working tree, with a program that is built already."""
    with tempfile.TemporaryDirectory() as name:
        source, target = Path(name) if commit else ROOT, Path(name) / "dist"
        if commit:
            run("git", "-C", ROOT, "archive", "--output", source / "source.tar", commit)
            run("tar", "-xf", source / "source.tar", "-C", source)
        run(source / "cli/package/release", "--program", program, "--formats", "deb", "--fast", "--into", target)
        return next(target.glob("*.deb")).read_bytes()


def image() -> bytes:
    """A root file system with BusyBox and SQLite, as a tar file."""
    with tempfile.TemporaryDirectory() as name:
        root = Path(name) / "root"
        (root / "bin").mkdir(parents=True)
        shutil.copy("/bin/busybox", root / "bin")
        for program in set(run("/bin/busybox", "--list").split()) - {"busybox"}:
            (root / "bin" / program).symlink_to("busybox")
        listed = run("chroot", SERVICES, "/lib64/ld-linux-x86-64.so.2", "--list", "/usr/bin/sqlite3")
        for path in ["/usr/bin/sqlite3", *(word for word in listed.split() if word.startswith("/"))]:
            (root / path[1:]).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(SERVICES / path[1:], root / path[1:])
        run("tar", "-cf", Path(name) / "image.tar", "-C", root, ".")
        return (Path(name) / "image.tar").read_bytes()


def workload(kind: str, name: str, container: dict[str, Any], volumes: list[dict[str, Any]]) -> dict[str, Any]:
    node = {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}
    pod = {"containers": [{"name": name, "image": IMAGE, "env": [node]} | container], "volumes": volumes}
    spec = {"selector": {"matchLabels": {"app": name}}, "template": {"metadata": {"labels": {"app": name}}, "spec": pod}}
    own = {"serviceName": name} if kind == "StatefulSet" else {}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec | own}


def applications() -> dict[str, Any]:
    """A web server on each machine behind the Ingress `web.local`, and SQLite on a replicated volume."""
    mounts = [{"name": name, "mountPath": f"/{name}"} for name in ("data", "acks")]
    volumes = [
        {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
        {"name": "acks", "hostPath": {"path": "/srv/acks", "type": "DirectoryOrCreate"}},
    ]
    claim = {"storageClassName": "copies", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "32Mi"}}}
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 8080}}}}
    items = [
        workload("DaemonSet", "web", {"command": ["sh", "-c", SERVER], "resources": {"limits": {"memory": "64Mi"}}}, []),
        {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": "web"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 8080}]},
        },
        {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "Ingress",
            "metadata": {"name": "web"},
            "spec": {"rules": [{"host": "web.local", "http": {"paths": [path]}}]},
        },
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": claim},
        workload("StatefulSet", "db", {"command": ["sh", "-c", WRITER], "volumeMounts": mounts}, volumes),
    ]
    return {"apiVersion": "v1", "kind": "List", "items": items}
