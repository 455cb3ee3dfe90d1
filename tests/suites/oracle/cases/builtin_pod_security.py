"""Pod Security Admission: generated pods at each level and version, and the labels of namespaces."""

import json
import os
import random
import re

from _parts import inside, pod_spec, thing, workload
from client import Client, Json

PREFIX = "pod-security.kubernetes.io/"
# How many pods each case draws, and from which seed.
PODS = int(os.environ.get("ORACLE_PODS", "60"))
SEED = os.environ.get("ORACLE_POD_SEED", "1")
# Those in which a rule has changed, and the one before each.
VERSIONS = [f"v1.{minor}" for changed in (8, 19, 22, 23, 27, 29, 31, 32, 34) for minor in (changed - 1, changed)]

SECCOMP = [{"type": "RuntimeDefault"}, {"type": "Unconfined"}, None]
SELINUX = [{"level": "s0"}, {"type": "container_t"}, {"type": "container_engine_t"}, {"type": "spc_t", "user": "u"}, {"role": "r"}]
SYSCTLS = ["net.ipv4.tcp_syncookies", "net.ipv4.ip_local_reserved_ports", "net.ipv4.tcp_fin_timeout", "net.ipv4.tcp_rmem",
           "net.core.somaxconn"]
OF_BOTH: dict[str, list[Json]] = {"runAsNonRoot": [True, False, None], "runAsUser": [0, 1000], "seccompProfile": SECCOMP,
                                  "seLinuxOptions": SELINUX, "appArmorProfile": [{"type": "RuntimeDefault"}]}
OF_CONTAINER: dict[str, list[Json]] = {
    **OF_BOTH, "allowPrivilegeEscalation": [True, None], "privileged": [True, False], "procMount": ["Default"],
    "capabilities": [None, {"drop": ["NET_RAW"]}, {"drop": ["all"]}, {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]},
                     {"drop": ["ALL"], "add": ["CHOWN", "KILL"]}, {"add": ["NET_RAW", "SYS_TIME"]}, {"add": ["CAP_CHOWN"]}],
}
VOLUMES = [{"emptyDir": {}}, {"configMap": {"name": "a"}}, {"secret": {"secretName": "a"}}, {"hostPath": {"path": "/srv"}},
           {"persistentVolumeClaim": {"claimName": "a"}}, {"nfs": {"server": "192.0.2.1", "path": "/srv"}}]
ANNOTATIONS = [("seccomp.security.alpha.kubernetes.io/pod", "unconfined"), ("seccomp.security.alpha.kubernetes.io/pod", "docker/default"),
               ("container.apparmor.security.beta.kubernetes.io/c0", "runtime/default")]


def _vary(draw: random.Random, base: Json, choices: dict[str, list[Json]], chance: float) -> Json:
    varied = {**base, **{field: draw.choice(values) for field, values in choices.items() if draw.random() < chance}}
    return {field: value for field, value in varied.items() if value is not None}


def _container(draw: random.Random, number: int, chance: float, is_init: bool) -> Json:
    context = _vary(draw, {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}, OF_CONTAINER, chance)
    if context.get("privileged"):
        # Kubernetes refuses the two together before it judges the pod.
        context.pop("allowPrivilegeEscalation", None)
    probes = [{"httpGet": {"port": 80}}, {"httpGet": {"port": 80, "host": "192.0.2.1"}}, {"tcpSocket": {"port": 80, "host": "192.0.2.2"}}]
    port = 8000 + number
    choices: dict[str, list[Json]] = {"ports": [[{"containerPort": port}], [{"containerPort": port, "hostPort": port}]]}
    if not is_init:
        choices |= {"livenessProbe": probes, "readinessProbe": probes, "lifecycle": [{"preStop": probes[1]}]}
    return _vary(draw, {"name": f"c{number}", "image": "none.invalid/main:1", "securityContext": context}, choices, chance)


def _pod(draw: random.Random) -> Json:
    """One that `restricted` allows, with a few changes or with many."""
    chance = draw.choice([0.02, 0.06, 0.25])
    context = _vary(draw, {"runAsNonRoot": True, "seccompProfile": SECCOMP[0]}, OF_BOTH, chance)
    spec = _vary(draw, pod_spec(securityContext=context), {field: [True, False] for field in ("hostNetwork", "hostPID", "hostIPC")}, chance)
    if not spec.get("hostNetwork") and draw.random() < 2 * chance:
        context["sysctls"] = [{"name": name, "value": "1"} for name in draw.sample(SYSCTLS, draw.randint(1, 2))]
    spec["containers"] = [_container(draw, number, chance, False) for number in range(draw.randint(1, 2))]
    spec["initContainers"] = [_container(draw, 5, chance, True) for _ in range(draw.randint(0, 1))]
    spec["volumes"] = [{"name": f"v{number}", **volume} for number, volume in enumerate(VOLUMES) if draw.random() < chance]
    # An annotation and its field must agree.
    is_free = "seccompProfile" not in context and "appArmorProfile" not in json.dumps(spec)
    return thing("Pod", meta={"annotations": dict([draw.choice(ANNOTATIONS)]) if is_free else {}}, spec=spec)


def _label(k: Client, **labels: Json) -> None:
    """Sets the namespace's labels, and waits until pods are judged by them."""
    k.must.merge(f"/api/v1/namespaces/{k.ns}", {"metadata": {"labels": {PREFIX + name.replace("_", "-"): v for name, v in labels.items()}}})
    mode = "enforce" if "enforce" in labels else "warn"
    expected = "" if labels[mode] == "privileged" else f"{labels[mode]}:{labels.get(f'{mode}_version', 'latest')}"
    k.until(lambda: expected in str(_verdict(k, "POST", inside(k, "pods?dryRun=All"), thing("Pod", spec=pod_spec(hostPID=True)))))


def _verdict(k: Client, method: str, path: str, body: Json) -> Json:
    """The code, and all that is said of Pod Security, word for word."""
    content = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
    with k.server.open(method, path, json.dumps(body).encode(), {"Content-Type": content}) as response:
        message = json.loads(response.read()).get("message", "")
    warnings = [json.loads(text) for text in re.findall(r'299 - ("(?:[^"\\]|\\.)*")', response.getheader("Warning", ""))]
    warnings = [one for one in warnings if "PodSecurity" in one or "host name" in one]
    return {"code": response.status, "message": message, "warnings": warnings}


def _judge(k: Client, count: int, seed: str, may_pass_all: bool = False) -> None:
    draw, said = random.Random(f"{SEED} {seed}"), set()
    for number in range(count):
        verdict = _verdict(k, "POST", inside(k, "pods?dryRun=All"), _pod(draw))
        said.add(verdict["code"] == 403 or bool(verdict["warnings"]))
        # A pod that is not valid would be refused by both, and prove nothing.
        assert verdict["code"] in (201, 403), verdict
        k.note(f"{seed}, pod {number}", verdict)
    assert may_pass_all or said == {True, False}


def generated_pods_under_privileged(k: Client) -> None:
    _label(k, enforce="privileged")
    _judge(k, PODS, "privileged", may_pass_all=True)


def generated_pods_under_baseline(k: Client) -> None:
    _label(k, enforce="baseline")
    _judge(k, PODS, "baseline")


def generated_pods_under_restricted(k: Client) -> None:
    _label(k, enforce="restricted")
    _judge(k, PODS, "restricted")


def generated_pods_are_warned_of(k: Client) -> None:
    _label(k, enforce="baseline", warn="restricted", audit="restricted")
    _judge(k, PODS, "warn")


def generated_pods_under_earlier_versions(k: Client) -> None:
    for level in ("baseline", "restricted"):
        for version in VERSIONS:
            _label(k, enforce=level, enforce_version=version)
            _judge(k, PODS // 12, f"{level}:{version}", may_pass_all=True)


def labels_that_cannot_be_read_are_refused(k: Client) -> None:
    for label, value in [("enforce", "nonsense"), ("warn", "Baseline"), ("audit", ""), ("enforce-version", "1.30"),
                         ("warn-version", "v1.030"), ("audit-version", "v2.0"), ("enforce-version", "v1.99"), ("other", "x")]:
        k.merge(f"/api/v1/namespaces/{k.ns}?dryRun=All", {"metadata": {"labels": {PREFIX + label: value}}}, see="")


def a_new_level_names_the_pods_that_break_it_and_leaves_them_alone(k: Client) -> None:
    for name in ("a", "b", "c"):
        k.must.post(inside(k, "pods"), thing("Pod", name, spec=pod_spec(hostPID=name != "c")))
    k.note("label", _verdict(k, "PATCH", f"/api/v1/namespaces/{k.ns}", {"metadata": {"labels": {PREFIX + "enforce": "baseline"}}}))
    _label(k, enforce="baseline")
    k.note("relabel a pod", _verdict(k, "PATCH", inside(k, "pods/a"), {"metadata": {"labels": {"a": "b"}}}))
    k.note("change its image", _verdict(k, "PATCH", inside(k, "pods/a"), {"spec": {"containers": [{"name": "main", "image": "b"}]}}))
    for context in ({"privileged": True}, {}):
        debugger = {"name": "debug", "image": "none.invalid/main:1", "securityContext": context}
        k.note("debug", _verdict(k, "PATCH", inside(k, "pods/c/ephemeralcontainers"), {"spec": {"ephemeralContainers": [debugger]}}))


def a_template_is_warned_of(k: Client) -> None:
    _label(k, warn="restricted")
    k.note("Deployment", _verdict(k, "POST", inside(k, "deployments", "apps/v1"), workload()))
