"""An operator on kube-rs's `finalizer()` (operator.rs) reconciles and cleans up, while its host is cut off or has no power."""

import argparse
import shutil

from trial import HOSTS, LAB, Fault, Trial, eventually, expect, for_the_lab, host_of, others, parse, require, workload

BUILT = LAB.parent / "examples/operator"
FINALIZER = "example.com/cleanup"
SETTING = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: greetings.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: greetings, kind: Greeting}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec: {type: object, properties: {text: {type: string}}}
            status: {type: object, properties: {observedGeneration: {type: integer}}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: greeter}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: greeter}
rules:
  - {apiGroups: [example.com], resources: [greetings, greetings/status], verbs: [get, list, watch, patch]}
  - {apiGroups: [""], resources: [configmaps], verbs: [create, patch, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: greeter}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: greeter}
subjects: [{kind: ServiceAccount, name: greeter}]
"""


def is_reconciled(trial: Trial, host: int, name: str, text: str) -> None:
    greeting = trial.get(host, f"greeting/{name}")
    expect(greeting["metadata"].get("finalizers"), [FINALIZER])
    expect(greeting.get("status"), {"observedGeneration": greeting["metadata"]["generation"]})
    expect(trial.get(host, f"configmap/{name}")["data"], {"text": text})


def is_gone(trial: Trial, host: int, name: str) -> None:
    expect(trial.kubectl(host, "get", f"greeting/{name}", f"configmap/{name}", "--ignore-not-found", "--output=name"), "")


def greet(trial: Trial, host: int, name: str, text: str) -> None:
    trial.apply(host, [{"apiVersion": "example.com/v1", "kind": "Greeting", "metadata": {"name": name}, "spec": {"text": text}}])
    eventually(lambda: is_reconciled(trial, host, name, text))


def delete(trial: Trial, host: int, name: str) -> None:
    trial.kubectl(host, "delete", f"greeting/{name}", "--wait=false")
    eventually(lambda: is_gone(trial, host, name))


def survive(trial: Trial, name: str, fault: Fault) -> None:
    host = host_of(trial.ready_pod(1, "app=greeter"))
    sides = [others(host)[0], host] if name == "cut" else [others(host)[0]]
    for side in sides:
        greet(trial, 1, f"before-{name}-{side}", "hello")
        eventually(lambda side=side: is_reconciled(trial, side, f"before-{name}-{side}", "hello"))
    with fault(host):
        for side in sides:
            with trial.check(f"during a {name} of h{host}, its host, it cleans up and reconciles for h{side}"):
                delete(trial, side, f"before-{name}-{side}")
                greet(trial, side, f"during-{name}-{side}", "hello")
    with trial.check(f"after the {name} every host has all of that, and it goes on"):
        for side in sides:
            for one in HOSTS:
                eventually(lambda one=one, side=side: is_reconciled(trial, one, f"during-{name}-{side}", "hello"))
                eventually(lambda one=one, side=side: is_gone(trial, one, f"before-{name}-{side}"))
            delete(trial, host, f"during-{name}-{side}")


def run_trial(trial: Trial, _: argparse.Namespace) -> None:
    require(BUILT.exists(), f"there is no {BUILT}; run cargo build-bin lab --example operator")
    trial.give_image({})
    program = shutil.copy(BUILT, trial.scratch / "operator")
    container = {"command": ["/srv/operator"], "volumeMounts": [{"name": "program", "mountPath": "/srv/operator", "readOnly": True}]}
    volumes = [{"name": "program", "hostPath": {"path": str(program)}}]
    greeter = workload("Deployment", "greeter", container, serviceAccountName="greeter", volumes=volumes)
    trial.apply(1, for_the_lab([*parse(SETTING), greeter]))
    trial.kubectl(1, "wait", "--for=condition=Established", "crd/greetings.example.com")
    greet(trial, 1, "first", "hello")
    with trial.check("it follows an edit, and cleans up"):
        greet(trial, 2, "first", "good morning")
        delete(trial, 3, "first")
    for name, fault in trial.faults():
        survive(trial, name, fault)
