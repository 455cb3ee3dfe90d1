"""The differences that docs/reference/conformance.md lists. Each function recognises the row of its name, and as little else as it can."""

import re
from collections.abc import Callable

from client import ABSENT

from .judge import OBJECT, ZERO, Difference, comparable, is_zero
from .sequence import APPLY, OPERATIONS

Row = Callable[[Difference], object]
ROWS: dict[str, Row] = {}
# After these the two servers hold different objects, and the sequence ends.
LASTING = {"default-class", "one-family"}
# How the Warning goes on after its field, when skein accepts what Kubernetes refuses.
LENIENT = re.compile(r'299 - "(\S+): Kubernetes refuses this')
# What skein fills in before it notes a write's fields, and Kubernetes after.
FILLED_IN = re.compile(r"spec\.(clusterIPs?|ipFamilies|ipFamilyPolicy|ports.*nodePort|preemptionPolicy|priority|tolerations|finalizers)"
                       r"|metadata\.labels\..*(job-name|controller-uid|metadata\.name)")
WHOLE_LISTS = re.compile("topologySpreadConstraints|volumeLifecycleModes|validationActions|podFixed")
SAME_MISTAKES = ({"spec.names.plural", "metadata.name"}, {"spec.persistentvolumesource", "spec.nfs"},
                 {"spec.metrics.resource.target.averageUtilization", "spec.targetCPUUtilizationPercentage"})
UNWRITTEN = ("resourceFieldRef.divisor", "spec.volumeLifecycleModes", "spec.serviceAccount")


def row(recognises: Row) -> Row:
    ROWS[recognises.__name__.replace("_", "-")] = recognises
    return recognises


def row_of(one: Difference, listed: dict[str, str]) -> str | None:
    """`listed` has the rows of the sequence's earlier differences, by path."""
    own = next((name for name, recognises in ROWS.items() if recognises(one)), None)
    return own or next((name for field in stumbled_over(one) for path, name in listed.items() if field in path), None)


def is_known_drift(one: Difference) -> bool:
    """Whether the rows `generation`, `deleted-at-once` and `bookkeeping` cover a difference between a dry run and its write."""
    is_of_webhooks = one.path == "metadata.generation" and one.kind.name.endswith("WebhookConfiguration")
    is_of_definition = one.kind.name == "CustomResourceDefinition" and re.match(r"metadata\.(deletion|finalizers|generation)", one.path)
    # Another sequence may take a port between the two.
    return one.path.endswith("waits-for-ports") or one.request.method == "DELETE" and bool(is_of_webhooks or is_of_definition)


def stumbled_over(one: Difference) -> list[str]:
    """The fields whose values or owners have made a JSON patch or an apply fail on one server only."""
    if one.path not in ("code", "fields"):
        return []
    conflicts = [cause["field"] for reply in one.replies if reply.code == 409 for cause in reply.body["details"].get("causes", [])]
    has_misfit = one.request.type == OPERATIONS and re.search("cannot be applied|error in our request", said(one, 0) + said(one, 1))
    paths = [one.request.body[0]["path"]] if has_misfit else conflicts
    lacks_parent = "that would hold it does not exist" in said(one, 1)
    return [re.findall(r"[A-Za-z]+", path)[-2 if lacks_parent else -1] for path in paths]


def said(one: Difference, server: int) -> str:
    return str(one.replies[server].body.get("message", "")) if one.replies[server].code >= 400 else ""


def owned(one: Difference) -> str:
    """The field whose owner differs."""
    return one.path.partition("/")[2].partition(".")[2] if one.path.startswith("managedFields.") else ""


@row
def other_version(one: Difference) -> object:
    is_converted = one.kind.api in ("autoscaling/v1", "events.k8s.io/v1")
    is_conflict = one.path in ("code", "fields") and "Apply failed" in said(one, 0) + said(one, 1)
    return is_converted and (is_conflict or owned(one) and not owned(one).startswith("metadata"))


@row
def zero_values(one: Difference) -> object:
    if owned(one):
        return ZERO in (one.real, one.other) and "stringData" not in one.path
    return one.path != "fields" and is_zero(one.real) and is_zero(one.other)


@row
def generation(one: Difference) -> object:
    is_counted_otherwise = re.search("Deployment|WebhookConfiguration|CustomResourceDefinition|NetworkPolicy|CSIDriver", one.kind.name)
    is_absent = ABSENT in (one.real, one.other) and one.kind.name != "Pod"
    return one.path == "metadata.generation" and (is_absent or is_counted_otherwise)


@row
def named_fields(one: Difference) -> object:
    if one.path != "fields":
        return False
    real, other = ([re.sub(r"\[\d+]", "", name) for name in names] for names in (one.real, one.other))
    is_same_mistake = {*real, *other} in SAME_MISTAKES
    return not real or is_same_mistake or any(a.startswith(b) or b.startswith(a) for a in real for b in other)


@row
def unsupported(one: Difference) -> object:
    return one.path in ("code", "fields") and "skein does not support" in said(one, 1)


@row
def claim_template(one: Difference) -> object:
    is_of_size = "volumeClaimTemplates[0].spec.resources.requests.storage" in said(one, 1) + str(one.replies[1].warnings)
    return one.path in ("code", "fields") and "updates to statefulset spec" in said(one, 0) and is_of_size


@row
def put_without_version(one: Difference) -> object:
    return one.request.method == "PUT" and "must be specified for an update" in said(one, 0)


@row
def wrong_type(one: Difference) -> object:
    is_undecodable = re.search("patch: Invalid value|failed to create typed patch object|failed to convert new object", said(one, 0))
    return is_undecodable and one.replies[1].code in (400, 422)


@row
def lenient(one: Difference) -> object:
    """An update that omits a claim's class, or applies an equal quantity in another spelling. Each needs a Warning about its field."""
    real, other = one.replies
    if one.path != "code" or one.request.method not in ("PUT", "PATCH") or other.code >= 300:
        return False
    warned = {found[1] for found in map(LENIENT.match, other.warnings) if found}
    if real.code == 422:
        return one.kind.name == "PersistentVolumeClaim" and "spec is immutable" in said(one, 0) and "spec.storageClassName" in warned
    conflicts = [name.lstrip(".") for name in comparable(real)["fields"]] if "Apply failed" in said(one, 0) else []
    return any(a.startswith(b) or b.startswith(a) for a in conflicts for b in warned)


@row
def custom_scale(one: Difference) -> object:
    is_scale = one.kind.name == "Widget" and one.request.path.endswith("/scale")
    return one.path == "code" and is_scale and re.search("accepted media types include|request to convert CR", said(one, 0))


@row
def deleted_at_once(one: Difference) -> object:
    is_held = one.kind.name in ("Namespace", "PersistentVolume", "PersistentVolumeClaim", "CustomResourceDefinition", "Pod")
    is_orphaning = one.kind.name in ("Job", "ReplicationController") and "propagationPolicy" not in str(one.request.body)
    is_of_deletion = re.match(r"kind$|metadata\.(finalizers|deletion)", one.path) or owned(one).startswith("metadata.finalizers")
    is_unmarked = one.path == "metadata.generation" and "deletionTimestamp" not in one.replies[1].body["metadata"]
    return one.request.method == "DELETE" and (is_held or is_orphaning) and (is_of_deletion or is_unmarked)


@row
def protection(one: Difference) -> object:
    return one.kind.name.startswith("PersistentVolume") and "metadata.finalizers" in one.path and "-protection" in str(one.replies[0].body)


@row
def default_class(one: Difference) -> object:
    is_of_class = one.kind.name == "PersistentVolumeClaim" and "spec.storageClassName" in (one.path, owned(one))
    return is_of_class and "storageClassName" not in one.replies[0].body["spec"]


@row
def one_family(one: Difference) -> object:
    is_of_policy = (one.path, one.real) == ("spec.ipFamilyPolicy", "RequireDualStack")
    return is_of_policy or one.path == "spec.ipFamilies" and "IPv6" in one.real


@row
def bookkeeping(one: Difference) -> object:
    return re.search(r"annotations\.(deprecated\.daemonset\.template\.generation|skein\.dev/(active|waits-for-ports))$", one.path)


@row
def unwritten_defaults(one: Difference) -> object:
    is_signing = (one.kind.name, one.path) == ("CertificateSigningRequest", "spec.uid")
    is_kept = one.path.endswith("spec.internalTrafficPolicy") and one.replies[0].body["spec"]["type"] == "ExternalName"
    # There a reference that is applied again without its divisor has changed.
    is_retaken = one.real == ABSENT and owned(one).endswith(".resourceFieldRef")
    return is_kept or is_retaken or one.other == ABSENT and (is_signing or one.path.endswith(UNWRITTEN))


@row
def whole_lists(one: Difference) -> object:
    about = said(one, 0) + said(one, 1) if one.path in ("code", "fields") else one.path
    is_merged_there = one.request.type == APPLY and WHOLE_LISTS.search(about)
    return is_merged_there or WHOLE_LISTS.search(owned(one)) or "/Update.metadata.finalizers." in one.path


@row
def string_data(one: Difference) -> object:
    return one.kind.name == "Secret" and owned(one).startswith(("stringData", "data")) and "f:stringData" in str(one.replies[0].body)


@row
def owners_of_parents(one: Difference) -> object:
    keys = re.search(r'\.(\{[^{]*})\.(\w+)$', owned(one))
    is_parent = one.other == ABSENT and (one.real == OBJECT or owned(one) == "metadata.ownerReferences")
    has_lost_a_field = (one.real, one.other) == (ABSENT, OBJECT) and owned(one).startswith("metadata.ownerReferences.")
    return is_parent or has_lost_a_field or keys and f'"{keys[2]}":' in keys[1]


@row
def owners_of_defaults(one: Difference) -> object:
    return "/Update." in one.path and FILLED_IN.fullmatch(owned(one))


@row
def untracked(one: Difference) -> object:
    managers = [entry["manager"] for entry in one.replies[0].body.get("metadata", {}).get("managedFields", [])]
    is_untracked = (one.kind.name == "CertificateSigningRequest" and owned(one).startswith("spec.")
                    or one.kind.name in ("Widget", "ReplicationController") and one.path == "managedFields.scaler/Update.spec.replicas"
                    or not managers or "before-first-apply" in managers)
    return owned(one) and one.real == ABSENT and is_untracked


@row
def signing_request(one: Difference) -> object:
    return one.kind.name == "CertificateSigningRequest" and one.replies[0].code == 200 and "field is immutable" in said(one, 1)
