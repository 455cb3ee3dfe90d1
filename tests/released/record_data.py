#!/usr/bin/env python3
"""Records a release's backup or witness: record_data.py SKEIN RELEASE backup|witness

SKEIN must be the build of RELEASE. `backup` needs the release's volumes.tar.gz. Needs root and kubectl.
"""

import json
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

# A run must leave nothing in the source tree.
sys.dont_write_bytecode = True
import volumes
import witness
from bench import HERE, Bench, isolated, poll

PASSPHRASE = "only for this test"
LARGE_VALUE = "0123456789" * 3400

Json = dict[str, Any]


def require(condition: object, description: str) -> None:
    if not condition:
        sys.exit(f"expected {description}")


def stdout(result: subprocess.CompletedProcess[str]) -> str:
    require(result.returncode == 0, f"{result.args} to succeed:\n{result.stdout}{result.stderr}")
    return result.stdout


def write_json(path: Path, value: Any) -> None:
    path.write_text(json.dumps(value, indent=2) + "\n")


def pack(archive: Path, directory: Path, *members: str) -> None:
    excluded = [f"--exclude={pattern}" for pattern in ("mounts", "audit*", "*.sock")]
    subprocess.run(["tar", "--sparse", "--numeric-owner", "-I", "gzip -9n", *excluded, "-cf", archive, *members], cwd=directory, check=True)


def invalid_objects() -> list[tuple[str, str, Json, Json]]:
    """The collection, kind and spec of objects that Kubernetes rejects, and a valid patch of each spec."""
    container = {"name": "main", "image": "app:1"}
    template = {"metadata": {"labels": {"app": "a"}}, "spec": {"dnsPolicy": "None", "containers": [container]}}
    deployment = {"replicas": 0, "selector": {"matchLabels": {"app": "a"}}, "template": template}
    job = {"spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [container]}}}}
    cron_job = {"schedule": "@daily", "timeZone": "Mars/Olympus", "jobTemplate": job}
    parameters = {"parameters": {"apiGroup": "example.com", "kind": "Proxy", "name": "a"}}
    return [
        ("/apis/apps/v1/namespaces/invalid/deployments", "Deployment", deployment, {"minReadySeconds": 5}),
        ("/apis/batch/v1/namespaces/invalid/cronjobs", "CronJob", cron_job, {"suspend": True}),
        ("/api/v1/namespaces/invalid/resourcequotas", "ResourceQuota", {"hard": {"nonsense": "1"}}, {"hard": {"pods": "9"}}),
        ("/apis/networking.k8s.io/v1/ingressclasses", "IngressClass", {"controller": "proxy"}, parameters),
    ]


def record_invalid_objects(bench: Bench, node: str, name: str) -> list[Json]:
    """Only 0.6 and earlier releases accept them. They are created in the namespace `invalid`, with the label `set`."""
    recorded = []
    for collection, kind, spec, patch in invalid_objects():
        api_version = re.sub(r"^/apis?/|(?<=v1)/.*", "", collection)
        manifest = {"apiVersion": api_version, "kind": kind, "metadata": {"name": name, "labels": {"set": name}}, "spec": spec}
        status, body = bench.request(node, "POST", collection, json.dumps(manifest))
        require(status == 201, f"the {kind} to be created: {body}")
        recorded.append({"path": f"{collection}/{name}", "spec": spec, "patch": patch})
    return recorded


def record_backup(bench: Bench, release: Path) -> None:
    node, work = "1/skein", bench.work
    bench.unpack(release / "volumes.tar.gz")
    require(volumes.start_cluster(bench) and volumes.check_replicated(bench, node), "a healthy cluster")
    files = sorted({line for member in volumes.NODES for line in volumes.files_of(bench, member)})
    for name in ("volumes.txt", "backup.txt"):
        (release / name).write_text("".join(f"{line}\n" for line in files))
    (work / "kc").write_text(stdout(bench.cli(node, "kubeconfig")))

    def kubectl(command: str) -> str:
        return stdout(bench.run("kubectl", f"--kubeconfig={work}/kc", f"--cache-dir={work}/cache", *command.split()))

    kubectl("create namespace shop")
    kubectl("-n shop create configmap texts --from-literal=colour=blue")
    kubectl(f"-n shop create configmap large --from-literal=value={LARGE_VALUE}")
    kubectl(f"-n shop create secret generic large --from-literal=value={LARGE_VALUE}")
    kubectl("-n shop create service clusterip web --tcp=80")
    kubectl("create namespace invalid")
    invalid = record_invalid_objects(bench, node, "restored")
    stdout(bench.cli(node, "user", "add", "ann", "--to", work))
    (work / "passphrase").write_text(f"{PASSPHRASE}\n")
    stdout(bench.cli(node, "backup", "--to", work / "backup", SKEIN_BACKUP_PASSPHRASE=PASSPHRASE))
    kinds = "configmaps,secrets,services,serviceaccounts,resourcequotas,networkpolicies,rolebindings"
    queries = (f"{kinds} -n shop", f"{kinds} -n ann", "deployments,persistentvolumeclaims -n default")
    items = [item for query in queries for item in json.loads(kubectl(f"get {query} -o json"))["items"]]
    write_json(release / "backup.json", {"items": items, "invalid": invalid})
    pack(release / "backup.tar.gz", work, "backup", "passphrase", "kc")


def record_witness(bench: Bench, release: Path) -> None:
    def votes(node: str) -> Any:
        return json.loads(bench.request(node, "POST", "/skein/v1/votes", '"show"')[1])["votes"]

    def is_in_force(node: str) -> bool:
        return all(machine["mayClaim"] and machine["witness"]["state"] == "answers" for machine in votes(node)["machines"])

    witness.start_server(bench)
    require(witness.start_node(bench, 1) and bench.has_majority("n1"), "n1 to lead")
    token = stdout(bench.cli("n1", "token", "create")).strip()
    require(witness.start_node(bench, 2, "join", SKEIN_TOKEN=token) and bench.has_majority("n2"), "n2 to join")
    stdout(poll(lambda: bench.cli("n1", "vote", "give", "n1"), lambda result: result.returncode == 0))
    variables = {
        "AWS_ENDPOINT_URL_S3": f"http://{witness.ADDRESS}:{witness.PORT}",
        "AWS_ACCESS_KEY_ID": witness.ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": "only-for-this-test",
    }
    bench.environment = {key: value for key, value in bench.environment.items() if not key.startswith("AWS_")}
    stdout(bench.cli("n1", "witness", "set", "s3://witness/home", **variables))
    require(poll(lambda: is_in_force("n1") and is_in_force("n2")), "the witness to be in force")
    expected = votes("n2")
    bench.kill("n1", "n2")

    # Archive the state of a crash right after the claim is written: before n2 stores its win and deletes the marker.
    staging, members = bench.work / "staging", ["n1", "n1.seal", "n2", "n2.seal", "s3"]
    staging.mkdir()
    subprocess.run(["cp", "-a", *members, staging], cwd=bench.work, check=True)
    require(witness.start_node(bench, 2) and bench.has_majority("n2"), "n2 to claim the witness")
    bench.kill("n2")
    buckets = bench.work / "s3"
    [claim] = buckets.rglob("claim-*")
    claim.rename(staging / claim.relative_to(bench.work))
    pack(release / "witness.tar.gz", staging, *members)
    write_json(release / "witness.json", {"packedAt": int(time.time()), "claim": str(claim.relative_to(buckets)), "votes": expected})


if __name__ == "__main__":
    recorders = {"backup": record_backup, "witness": record_witness}
    match sys.argv[1:]:
        case ["--inside", skein, release, part, work]:
            recorders[part](Bench(Path(skein), Path(work)), HERE / release)
        case [skein, release, part] if part in recorders:
            with tempfile.TemporaryDirectory(prefix="released-") as work:
                sys.exit(subprocess.call(isolated(sys.executable, __file__, "--inside", Path(skein).resolve(), release, part, work)))
        case _:
            sys.exit(__doc__)
