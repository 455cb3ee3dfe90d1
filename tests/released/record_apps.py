#!/usr/bin/env python3
"""Records a release's apps.tar.gz, apps.json and recovery.json in a lab of two hosts: record_apps.py SKEIN LAB RELEASE

SKEIN and LAB must be builds of RELEASE, whose folder must exist. Needs root and tests/install.
The Compose projects are created in /var/opt, because the cluster stores their paths, and are removed afterwards.
"""

import base64
import hashlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

# A run must leave nothing in the source tree.
sys.dont_write_bytecode = True
import apps
import conflicts
import monitoring
import projects
import users
import volumes
from bench import HERE, Bench, poll
from record_data import LARGE_VALUE, Json, pack, record_invalid_objects, require, stdout, write_json

LAB_DIRECTORY = Path("/tmp/skein-record")
PROJECTS = {name: Path("/var/opt") / name for name in ("blog", "wiki", "ledger", "forum")}
# All pods run on this node.
NODE = "h2/skein"
VIRTUAL_IP = "10.99.0.240"


class Lab(Bench):
    def __init__(self, skein: Path, binary: Path) -> None:
        super().__init__(skein, LAB_DIRECTORY)
        self.command = [str(binary), "--dir", str(self.work)]

    def shell(self, script: str, *, host: int = 2, stdin: str = "", cwd: Path = LAB_DIRECTORY) -> str:
        print(f"h{host}$ {script[:120]}", flush=True)
        command = [*self.command, "exec", str(host), "--", "sh", "-ec", script]
        return stdout(subprocess.run(command, input=stdin, cwd=cwd, capture_output=True, text=True, timeout=300, check=False))

    def apply(self, namespace: str, api_version: str, kind: str, name: str, **fields: Any) -> None:
        manifest = {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}
        self.shell(f"kubectl -n {namespace} create -f -", stdin=json.dumps(manifest))

    def compose(self, project: str, command: str) -> str:
        return self.shell(f"skein compose {command}", cwd=PROJECTS[project])

    def last_operation(self, flags: str = "") -> str:
        return re.findall(r"Undo of (\w+)", self.shell(f"skein undo --dry-run {flags}"))[0]

    def wait_for_no_pods(self, namespace: str) -> None:
        require(poll(lambda: not self.get(NODE, f"/api/v1/namespaces/{namespace}/pods")["items"]), f"no pods in {namespace}")

    def stop_daemon(self, node: str) -> None:
        """Sends SIGUSR2, on which a daemon flushes its graphs and leaves its volumes mounted."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(self.work / node / "skein.sock"))
            pid = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)
        os.kill(pid, signal.SIGUSR2)
        require(poll(lambda: not Path(f"/proc/{pid}/exe").exists()), f"the daemon of {node} to exit")


def build_images(lab: Lab) -> None:
    """Loads them on both hosts, so that no layer passes through a data directory."""
    for version in (1, 2):
        lab.shell(f"docker run --name build --network none bb:1 sh -c 'echo {version} >/version'")
        lab.shell(f"docker commit build app:{version}; docker rm build")
    lab.shell("docker save -o app.tar app:1 app:2")
    lab.shell("docker load -i app.tar", host=1)


def push_image(lab: Lab, name: str, namespace: str = "") -> Json:
    lab.shell(f"echo {name} >note; tar c note | docker import - {name}:1")
    lab.shell(f"skein image push {name}:1" + (f" -n {namespace}" if namespace else ""))
    repository = f"skein.internal/{namespace}/{name}" if namespace else name
    token = re.findall(r'token: "?([^"\s]+)', (lab.work / "kc").read_text())[0]
    url = f"http://127.0.0.1:{apps.REGISTRY_PORT}/v2/{repository}/manifests/1"
    manifest = lab.shell(f"curl -fsS -H @- {url}", stdin=f"Authorization: Bearer {token}\nAccept: {apps.MANIFESTS}\n")
    return {"name": f"{repository}:1", "digest": apps.digest_of(manifest.encode())}


def sign_in_phone(lab: Lab, name: str) -> str:
    post = "kubectl --kubeconfig users/ann.kubeconfig create -f - --raw"
    offer = json.loads(lab.shell(f"{post} /skein/v1/page/phone", stdin="{}"))
    token = json.loads(lab.request(NODE, "POST", "/ui/sign-in", json.dumps({"code": offer["code"]}))[1])["key"]
    kubeconfig = (lab.work / "users/ann.kubeconfig").read_text()
    (lab.work / f"users/{name}.kubeconfig").write_text(re.sub(r"token: \S+", f"token: {token}", kubeconfig))
    return offer["phone"]


def record_users(lab: Lab) -> Json:
    lab.shell("skein user add ann bob --to users")
    for user in ("cleo", "dan"):
        lab.shell(f"skein kubeconfig --user {user} --role view -n ann --certificate >users/{user}.kubeconfig")
    phone, lost_phone = sign_in_phone(lab, "phone"), sign_in_phone(lab, "lost-phone")
    lab.shell(f"skein user rm bob; skein revoke dan; skein revoke {lost_phone}")
    statuses = {"ann": {"ann": 200, "bob": 403}, "bob": {"bob": 401}}
    statuses |= {"cleo": {"ann": 200}, "dan": {"ann": 401}, "phone": {"ann": 200}, "lost-phone": {"ann": 401}}
    return {"statuses": statuses, "phone": phone, "list": lab.get(NODE, "/skein/v1/users")["items"]}


def record_passwords(lab: Lab) -> Json:
    valid = {"user": "erin", "password": "only for this test"}
    rejected = {
        "replaced": {"user": "erin", "password": "an earlier password"},
        "removed": {"user": "finn", "password": "a removed password"},
    }
    tokens = []
    for credentials in (rejected["removed"], rejected["replaced"], valid):
        lab.shell(f"skein user password {credentials['user']} --admin --password-file -", stdin=credentials["password"])
        status, token = users.log_in(lab, NODE, **credentials)
        require(status == 200, f"a login: {token}")
        tokens.append(token)
    lab.shell("skein user password finn --remove")
    sessions = lab.get(NODE, "/skein/v1/sessions")["items"]
    require(len(sessions) == 1, f"one session in {sessions}")
    return {"valid": valid, "rejected": rejected, "token": tokens[2], "endedToken": tokens[1], "sessions": sessions}


def record_saved_version(lab: Lab) -> Json:
    """Both sides of a partition edit the ConfigMap and the Secret of one application."""
    lab.shell("kubectl create namespace merged")
    lab.apply("merged", "v1", "ConfigMap", "store", data={"colour": "none"})
    lab.apply("merged", "v1", "Secret", "store", stringData={"password": "none"})
    container = {"name": "main", "image": "app:1", "envFrom": [{"configMapRef": {"name": "store"}}, {"secretRef": {"name": "store"}}]}
    template = {"metadata": {"labels": {"app": "store"}}, "spec": {"containers": [container]}}
    spec = {"replicas": 0, "selector": {"matchLabels": {"app": "store"}}, "template": template}
    lab.apply("merged", "apps/v1", "Deployment", "store", spec=spec)
    lab.shell("skein sync")
    paths = [f"/api/v1/namespaces/merged/{resource}/store" for resource in ("configmaps", "secrets")]
    subprocess.run([*lab.command, "cut", "1", "from", "2"], check=True)
    versions = {}
    for host, node in enumerate(apps.NODES, 1):
        lab.shell(f"kubectl -n merged patch configmap store -p '{json.dumps({'data': {'colour': node}})}'", host=host)
        lab.shell(f"kubectl -n merged patch secret store -p '{json.dumps({'stringData': {'password': node}})}'", host=host)
        versions[f"h{host}"] = conflicts.values(lab, node, paths)
    subprocess.run([*lab.command, "heal"], check=True)
    require(poll(lambda: all("conflicts take" in lab.cli(node, "conflicts").stdout for node in apps.NODES)), "a conflict")
    lab.shell("skein sync")
    merged = conflicts.values(lab, NODE, paths)
    [loser] = [host for host, version in versions.items() if version != merged]
    return {"application": "merged/store", "merged": merged, "discardedOn": loser, "discarded": versions[loser]}


def record_deleted_invalid_objects(lab: Lab) -> Json:
    objects = record_invalid_objects(lab, NODE, "deleted")
    lab.shell("kubectl -n invalid delete deployments,cronjobs,resourcequotas,ingressclasses -l set=deleted")
    return {"operation": lab.last_operation(), "objects": objects}


def record_large_values(lab: Lab) -> Json:
    digests = {}
    for kind, value in (("Secret", base64.b64encode(LARGE_VALUE.encode()).decode()), ("ConfigMap", LARGE_VALUE)):
        lab.apply("default", "v1", kind, "large", data={"value": value})
        digests[f"/api/v1/namespaces/default/{kind.lower()}s/large"] = apps.digest_of(value.encode())
    return digests


def record_overwritten_secret(lab: Lab) -> Json:
    data = {"word": "Zmlyc3Q="}
    lab.apply("default", "v1", "Secret", "changed", data=data)
    lab.shell("""kubectl patch secret changed -p '{"stringData": {"word": "second"}}'""")
    return {"operation": lab.last_operation(), "path": "/api/v1/namespaces/default/secrets/changed", "data": data}


def deploy(lab: Lab, namespace: str, name: str, script: str, storage_class: str = "") -> None:
    """Runs a script in a Deployment, and waits until it has finished. Its volume is /data."""
    volume: Json = {"emptyDir": {}}
    if storage_class:
        claim = {"storageClassName": storage_class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "32Mi"}}}
        lab.apply(namespace, "v1", "PersistentVolumeClaim", name, spec=claim)
        volume = {"persistentVolumeClaim": {"claimName": name}}
    container = {
        "name": "main",
        "image": "app:1",
        "command": ["sh", "-c", f"cd /data; {script}; sync -f .; touch /ready; exec sleep 9999"],
        "readinessProbe": {"exec": {"command": ["test", "-e", "/ready"]}, "periodSeconds": 3, "timeoutSeconds": 10},
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    pod = {"nodeSelector": {"kubernetes.io/hostname": "h2"}, "terminationGracePeriodSeconds": 1}
    template = {"metadata": {"labels": {"app": name}}, "spec": pod | {"containers": [container], "volumes": [{"name": "data", **volume}]}}
    lab.apply(namespace, "apps/v1", "Deployment", name, spec={"selector": {"matchLabels": {"app": name}}, "template": template})
    lab.shell(f"kubectl -n {namespace} rollout status deployment/{name}")


def scale_to_zero(lab: Lab, namespace: str) -> None:
    lab.shell(f"kubectl -n {namespace} scale deployment --all --replicas=0")
    lab.wait_for_no_pods(namespace)


def start_crashing_workload(lab: Lab) -> None:
    lab.shell("kubectl create namespace batch")
    deploy(lab, "batch", "worker", "if mkdir crashed 2>/dev/null; then echo cannot open the queue; sleep 3; exit 3; fi; echo recovered")


def record_checksums(lab: Lab) -> Json:
    deploy(lab, "default", "bank", "for n in 1 2; do echo balance of account $n >account-$n; done", "copies")
    scale_to_zero(lab, "default")
    require(volumes.check_replicated(lab, NODE), "two replicas")
    uid = lab.get(NODE, f"{volumes.CLAIMS}/bank")["metadata"]["uid"]
    image = (lab.work / NODE / "copies" / uid / "data").read_bytes()
    offsets = {node: image.index(f"balance of account {number}".encode()) for number, node in enumerate(apps.NODES, 1)}
    return {"claim": "default/bank", "uid": uid, "offsets": offsets, "files": volumes.files_of(lab, NODE)}


def record_trash(lab: Lab) -> Json:
    data = {"configmaps/texts": {"colour": "blue"}, "secrets/password": {"word": "c2VzYW1l"}}
    lab.shell("kubectl create namespace over")
    lab.apply("over", "v1", "ConfigMap", "texts", data=data["configmaps/texts"])
    lab.apply("over", "v1", "Secret", "password", data=data["secrets/password"])
    objects = ["Namespace/over", "ConfigMap/texts", "Secret/password"]
    for storage_class in ("copies", "local"):
        name = f"on-{storage_class}"
        deploy(lab, "over", name, f"mkdir folder; echo {name} >folder/note; chown 1000:1001 folder; ln -s folder/note link", storage_class)
        objects += [f"Deployment/{name}", f"PersistentVolumeClaim/{name}"]
    scale_to_zero(lab, "over")
    require(volumes.check_replicated(lab, NODE, "over"), "two replicas")
    files = volumes.files_of(lab, NODE, "over")
    lab.shell("kubectl delete namespace over")
    require(poll(lambda: len(list(lab.work.glob("h?/skein/*/.trash/*/data"))) == 3), "the volumes to reach the trash")
    return {"operation": lab.last_operation(), "namespace": "over", "objects": objects, "data": data, "files": files}


def service(volume: str, **attributes: Any) -> Json:
    """A Compose service that writes the version of its image to its volume."""
    command = ["sh", "-c", "cat /version >/data/version; sync -f /data; exec sleep 9999"]
    defaults = {"image": "app:1", "command": command, "stop_grace_period": "1s", "restart": "always", "volumes": [f"{volume}:/data"]}
    return defaults | attributes


def create_project(lab: Lab, name: str, compose_file: Json, flags: str = "") -> None:
    PROJECTS[name].mkdir(exist_ok=True)
    write_json(PROJECTS[name] / "compose.yaml", compose_file)
    lab.compose(name, f"up --wait {flags}")


def update_project(lab: Lab, name: str) -> Json:
    """Updates the image of the service `web`."""
    before = volumes.files_of(lab, NODE, name)
    path = PROJECTS[name] / "compose.yaml"
    compose_file = json.loads(path.read_text())
    compose_file["services"]["web"]["image"] = "app:2"
    write_json(path, compose_file)
    lab.compose(name, "up --wait")
    digest = hashlib.sha256(b"2\n").hexdigest()
    require(poll(lambda: any(digest in line for line in volumes.files_of(lab, NODE, name))), "the update to change the data")
    return {"operation": lab.last_operation(f"--with-data -n {name}"), "before": before, "after": volumes.files_of(lab, NODE, name)}


def record_blog(lab: Lab) -> Json:
    create_project(lab, "blog", {"services": {"web": service("posts")}, "volumes": {"posts": {}}})
    update = update_project(lab, "blog")
    lab.compose("blog", "stop")
    return update


def record_wiki(lab: Lab) -> Json:
    (PROJECTS["wiki"] / "pages").mkdir(parents=True)
    (PROJECTS["wiki"] / "pages/home").write_text("welcome\n")
    create_project(lab, "wiki", {"services": {"web": service("./pages")}})
    lab.compose("wiki", "migrate --yes")
    lab.compose("wiki", "exec -T web sh -c 'echo migrated >/data/news; sync -f /data'")
    update = update_project(lab, "wiki")
    lab.compose("wiki", "stop")
    return update


def record_migration(lab: Lab) -> Json:
    [claim] = lab.get(NODE, "/api/v1/namespaces/wiki/persistentvolumeclaims")["items"]
    return {"folder": str(PROJECTS["wiki"]), "claim": claim["metadata"]["name"]}


def record_project_snapshot(lab: Lab) -> Json:
    services = {"web": service("uploads", ports=["8080:8080"]), "db": service("rows")}
    create_project(lab, "ledger", {"services": services, "volumes": {"uploads": {}, "rows": {}}}, f"--address {VIRTUAL_IP}")
    lab.compose("ledger", "exec -T db sh -c 'echo old schema >/data/table'")
    before = projects.project_state(lab, NODE, "ledger")
    update_project(lab, "ledger")
    lab.compose("ledger", "exec -T db sh -c 'echo new schema >/data/table'")
    lab.compose("ledger", "stop")
    return {"project": "ledger", "before": before, "after": projects.project_state(lab, NODE, "ledger")}


def record_virtual_ip(lab: Lab) -> Json:
    services = lab.get(NODE, "/api/v1/namespaces/ledger/services")["items"]
    [name] = [item["metadata"]["name"] for item in services if item["spec"]["type"] == "LoadBalancer"]
    return {"project": "ledger", "service": name, "address": VIRTUAL_IP, "pool": lab.get(NODE, projects.ADDRESS_POOL)["data"]}


def record_stored_source(lab: Lab) -> Json:
    """A project with an included file and a variable. Its containers ignore SIGTERM, because `sleep` is their first process."""
    idle = {"image": "app:1", "command": ["sleep", "9999"], "restart": "always", "stop_grace_period": "10m"}
    PROJECTS["forum"].mkdir()
    (PROJECTS["forum"] / ".env").write_text("GREETING=welcome\n")
    write_json(PROJECTS["forum"] / "db.yaml", {"services": {"db": idle | {"environment": {"ROLE": "included"}}}})
    web = idle | {"environment": {"GREETING": "${GREETING}"}, "depends_on": ["db"]}
    create_project(lab, "forum", {"include": ["db.yaml"], "services": {"web": web}})
    services = projects.config_from_stored_source(lab, apps.FIRST, "forum")
    require("welcome" in str(services) and "included" in str(services), f"the variable and the included file in {services}")
    return {"project": "forum", "services": services}


def record_unfinished_operation(lab: Lab) -> Json:
    """Leaves a `compose restart` that waits for a container to stop."""
    lab.shell("timeout --signal KILL 5 skein compose restart || true", cwd=PROJECTS["forum"])
    lab.shell("skein sync")
    operation = projects.latest_operation(lab, apps.FIRST, "forum")
    require(operation["phase"] == {"phase": "running"}, f"a running operation: {operation}")
    replicas = projects.replicas(lab, NODE, "forum")
    require(0 in replicas.values(), f"a stopped service in {replicas}")
    return {"project": "forum", "record": operation, "replicas": replicas}


def record_fenced_volume(lab: Lab) -> Json:
    """Leaves the volume mounted. The pod only sleeps, because the checks would run it outside a container."""
    lab.shell("kubectl create namespace fenced")
    claim = {"storageClassName": "copies", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "32Mi"}}}
    lab.apply("fenced", "v1", "PersistentVolumeClaim", "rows", spec=claim)
    container = {"name": "main", "image": "app:1", "command": ["sleep", "9999"], "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    volume = {"name": "data", "persistentVolumeClaim": {"claimName": "rows"}}
    pod = {"nodeSelector": {"kubernetes.io/hostname": "h2"}, "containers": [container], "volumes": [volume]}
    template = {"metadata": {"labels": {"app": "db"}}, "spec": pod}
    lab.apply("fenced", "apps/v1", "Deployment", "db", spec={"selector": {"matchLabels": {"app": "db"}}, "template": template})
    lab.shell("kubectl -n fenced rollout status deployment/db")
    require(volumes.check_replicated(lab, NODE, "fenced"), "two replicas")
    lab.shell("kubectl -n fenced exec deployment/db -- sh -c 'echo committed >/data/row; sync -f /data'")
    description = lab.shell("skein why -n fenced pvc/rows")
    require("it is mounted" in description and "lease" not in description, f"a mount without a lease: {description}")
    return {"namespace": "fenced", "claim": "rows", "primary": "h2", "replica": "h1", "files": volumes.files_of(lab, NODE, "fenced")}


def record_ended_logs(lab: Lab) -> Json:
    scale_to_zero(lab, "batch")
    marks = lab.get(NODE, "/skein/v1/graphs?namespace=batch&workload=Deployment/worker")["marks"]
    [crash] = [mark for mark in marks if mark.get("exitCode") == 3]
    paths = [
        "/skein/v1/crashes?namespace=batch",
        "/skein/v1/crash-log?namespace=batch&exit={uid}/{container}/{attempt}".format(**crash),
        "/skein/v1/ended-logs?namespace=batch&object=deployment/worker&which=last&timestamps=true",
        "/skein/v1/ended-logs?namespace=batch&object=deployment/worker&which=previous",
    ]
    responses = {path: lab.get(apps.FIRST, path) for path in paths}
    require(all(responses.values()) and "cannot open the queue" in str(responses), f"the log of the crash in {responses}")
    return {"namespace": "batch", "workload": "worker", "output": lab.shell("skein logs -n batch worker"), "responses": responses}


def record_graphs(lab: Lab) -> Json:
    # Let the current one-minute step end, so that every graph has a complete one.
    time.sleep(61 - time.time() % 60)
    stopped = [f"namespace=batch&workload=Deployment/worker&range={span}" for span in ("hours", "day", "week")]
    graphs = {}
    for query in [*stopped, "project=batch&range=hours", "machine=h2&range=hours", "namespace=default&claim=bank&range=hours"]:
        graph = lab.get(apps.FIRST, f"/skein/v1/graphs?{query}")
        samples = monitoring.samples(graph)
        if query not in stopped:
            # The current step may still get samples.
            cutoff = time.time() - graph["stepSeconds"]
            samples = {name: {at: value for at, value in values.items() if int(at) < cutoff} for name, values in samples.items()}
        require(any(samples.values()), f"samples for {query}")
        graphs[query] = {"samples": {name: values for name, values in samples.items() if values}, "marks": graph["marks"]}
    return graphs


def archive(lab: Lab, release: Path, expected: Json, recovery: Json) -> None:
    for node in (NODE, apps.FIRST):
        lab.stop_daemon(node)
    for name, path in PROJECTS.items():
        shutil.copytree(path, lab.work / ("blog" if name == "blog" else f"projects/{name}"))
    pack(release / "apps.tar.gz", lab.work, *apps.NODES, *(f"{node}.seal" for node in apps.NODES), "kc", "users", "blog", "projects")
    write_json(release / "apps.json", {"packedAt": int(time.time()), **expected})
    write_json(release / "recovery.json", recovery)


def record(lab: Lab, release: Path) -> None:
    expected: Json = {}
    recovery: Json = {"updates": {}}
    lab.shell("skein kubeconfig >kc", host=1)
    build_images(lab)
    expected["savedVersion"] = record_saved_version(lab)
    # These come first, so that their graphs cover several minutes.
    start_crashing_workload(lab)
    recovery["checksums"] = record_checksums(lab)
    expected["passwords"] = record_passwords(lab)
    expected["users"] = record_users(lab)
    expected["image"] = push_image(lab, "notes")
    expected["namespaceImage"] = push_image(lab, "homework", "ann")
    expected["largeValues"] = record_large_values(lab)
    expected["overwritten"] = record_overwritten_secret(lab)
    recovery["updates"]["blog"] = record_blog(lab)
    expected["project"] = {"name": "blog", "services": ["web"], "files": recovery["updates"]["blog"]["after"]}
    recovery["updates"]["wiki"] = record_wiki(lab)
    recovery["migration"] = record_migration(lab)
    recovery["projectSnapshot"] = record_project_snapshot(lab)
    recovery["virtualIP"] = record_virtual_ip(lab)
    lab.shell("kubectl create namespace invalid")
    expected["invalid"] = record_invalid_objects(lab, NODE, "live")
    expected["deletedInvalid"] = record_deleted_invalid_objects(lab)
    expected["storedSource"] = record_stored_source(lab)
    expected["fencing"] = record_fenced_volume(lab)
    expected["endedLogs"] = record_ended_logs(lab)
    expected["trash"] = record_trash(lab)
    expected["graphs"] = record_graphs(lab)
    expected["operation"] = record_unfinished_operation(lab)
    archive(lab, release, expected, recovery)


def main(skein: str, lab_binary: str, release: str) -> None:
    for path in PROJECTS.values():
        require(not path.exists(), f"{path} not to exist")
    lab = Lab(Path(skein).resolve(), Path(lab_binary).resolve())
    subprocess.run([*lab.command, "up", "2", "--skein", lab.skein], check=True)
    try:
        record(lab, HERE / release)
    finally:
        subprocess.run([*lab.command, "down"], check=False)
        for path in PROJECTS.values():
            shutil.rmtree(path, ignore_errors=True)


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    main(*sys.argv[1:])
