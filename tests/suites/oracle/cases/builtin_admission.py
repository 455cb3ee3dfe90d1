"""Admission webhooks and policies on built-in kinds."""

import time

from _parts import ADMISSION, add, allow, b64, deny, hook, inside, on, patching, pod_spec, policy, refused_soon, thing, webhooks, workload

from client import Client, Json

SECRETS = on("", "secrets")


def configuration_defaults_and_injected_bundle(k: Client) -> None:
    path = f"{ADMISSION}/mutatingwebhookconfigurations"
    one = {"name": "a.oracle.example", "clientConfig": {"service": {"namespace": k.ns, "name": "none"}}, "rules": on(k.group, "widgets"),
           "sideEffects": "None", "admissionReviewVersions": ["v1"]}
    k.post(path, thing("MutatingWebhookConfiguration", k.ns, api="admissionregistration.k8s.io/v1", webhooks=[one]), see="webhooks metadata.generation")
    k.strategic(f"{path}/{k.ns}", {"webhooks": [{"name": one["name"], "clientConfig": {"caBundle": b64("x")}}]}, see="webhooks.*.clientConfig")


def refusal_and_warnings(k: Client) -> None:
    webhooks(k, "Validating", hook(k, lambda r: {**(deny() if r["name"] == "b" else allow()), "warnings": ["careful"]}, SECRETS))
    for name in "ab":
        k.post(inside(k, "secrets"), thing("Secret", name), see="", warnings=True, says="not today")


def mutations_run_in_order(k: Client) -> None:
    first = hook(k, lambda r: patching(add("/metadata/labels", {"first": "yes"})), SECRETS)
    second = hook(k, lambda r: patching(add("/metadata/annotations", r["object"]["metadata"].get("labels", {}))), SECRETS)
    webhooks(k, "Mutating", first, second)
    k.post(inside(k, "secrets"), thing("Secret"), see="metadata.labels metadata.annotations")


def selectors_and_conditions(k: Client) -> None:
    condition = [{"name": "named", "expression": "object.metadata.name.startsWith('no')"}]
    webhooks(k, "Validating", hook(k, deny, SECRETS, objectSelector={"matchLabels": {"ask": "yes"}}, matchConditions=condition),
             hook(k, deny, SECRETS, namespaceSelector={"matchLabels": {"oracle.example/never": "true"}}))
    for name, ask in (("no1", "yes"), ("no2", "no"), ("fine", "yes")):
        k.post(inside(k, "secrets"), thing("Secret", name, {"labels": {"ask": ask}}), see="")


def untrusted_certificate_fails(k: Client) -> None:
    untrusted = hook(k, allow, SECRETS)
    del untrusted["clientConfig"]["caBundle"]
    webhooks(k, "Validating", untrusted)
    k.post(inside(k, "secrets"), thing("Secret"), says="failed calling webhook")


def slow_webhook_times_out(k: Client) -> None:
    webhooks(k, "Validating", hook(k, lambda r: time.sleep(4) or allow(), SECRETS, timeoutSeconds=1))  # type: ignore[func-returns-value]
    k.post(inside(k, "secrets"), thing("Secret"), says="failed calling webhook")


def pod_of_a_deployment_is_mutated(k: Client) -> None:
    webhooks(k, "Mutating", hook(k, lambda r: patching(add("/metadata/labels/injected", "yes")), on("", "pods", "CREATE")))
    k.must.post(inside(k, "deployments", "apps/v1"), workload(replicas=1))
    k.until(lambda: k.must.get(inside(k, "pods"))["items"], 30)
    k.get(inside(k, "pods"), see="items.*.metadata.labels.injected")


def pod_of_a_deployment_gets_a_sidecar_and_its_template_does_not(k: Client) -> None:
    sidecar = {"name": "proxy", "image": "none.invalid/proxy:1", "volumeMounts": [{"name": "socket", "mountPath": "/run/proxy"}]}
    changes = [add("/spec/containers/0", sidecar), add("/spec/volumes", [{"name": "socket", "emptyDir": {}}])]
    seen = set()

    def inject(request: Json) -> Json:
        metadata = request["object"]["metadata"]
        owners = [owner["kind"] for owner in metadata.get("ownerReferences", [])]
        seen.add((request["operation"], "name" in metadata, *owners, *sorted(metadata.get("labels", {}))))
        return patching(*changes)

    webhooks(k, "Mutating", hook(k, inject, on("", "pods", "CREATE")))
    limits = [{"type": "Container", "default": {"memory": "64Mi"}}]
    k.must.post(inside(k, "limitranges"), thing("LimitRange", spec={"limits": limits}))
    k.until(lambda: "64Mi" in str(k.quiet.post(inside(k, "pods?dryRun=All"), thing("Pod", spec=pod_spec()))))
    seen.clear()
    k.post(inside(k, "deployments", "apps/v1"), workload(replicas=1), see="spec.template.spec.containers.*.name")
    k.until(lambda: k.must.get(inside(k, "pods"))["items"], 30)
    k.get(inside(k, "pods"), see="items.*.spec.containers.*.name items.*.spec.containers.*.resources.limits items.*.spec.volumes")
    k.note("what the webhook saw", sorted(seen))


def policy_refuses(k: Client) -> None:
    path, bad = inside(k, "deployments", "apps/v1"), workload(name="b", replicas=9)
    policy(k, on("apps", "deployments"), [{"expression": "variables.n < 5", "message": "too many"}],
           variables=[{"name": "n", "expression": "object.spec.replicas"}])
    refused_soon(k, path, bad)
    k.post(path, bad, says="too many")
    k.post(path, workload(), see="")
