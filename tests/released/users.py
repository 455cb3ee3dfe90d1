"""The credentials that a release issued still work and are listed, and those that it revoked stay revoked."""

import base64
import http.client
import json
import re
import ssl
from typing import Any

import store
from bench import PATIENCE_S, Bench, check, check_none, exchange

API_PORT = 7443
# OpenSSL's X509_V_FLAG_NO_CHECK_TIME. The daemons make their certificates by a clock that is set back.
NO_CHECK_TIME = 0x200000


def status_of(bench: Bench, address: str, credential: str, namespace: str, token: str = "") -> int:
    """The status of a list in a namespace, requested with a stored kubeconfig. `token` replaces the kubeconfig's."""
    config = dict(re.findall(r'(token|[\w-]+-data): "?([^"\s]+)', (bench.work / "users" / f"{credential}.kubeconfig").read_text()))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= NO_CHECK_TIME
    context.load_verify_locations(cadata=base64.b64decode(config["certificate-authority-data"]).decode())
    headers = {}
    if "token" in config:
        headers["Authorization"] = f"Bearer {token or config['token']}"
    else:
        chain = bench.work / "client.pem"
        chain.write_bytes(base64.b64decode(config["client-certificate-data"]) + base64.b64decode(config["client-key-data"]))
        context.load_cert_chain(chain)
    connection = http.client.HTTPSConnection(address, API_PORT, timeout=PATIENCE_S, context=context)
    return exchange(connection, "GET", f"/api/v1/namespaces/{namespace}/pods", None, **headers)[0]


def check_users(bench: Bench, node: str, addresses: list[str], expected: dict[str, Any]) -> None:
    for credential, statuses in expected["statuses"].items():
        for namespace, status in statuses.items():
            found = {status_of(bench, address, credential, namespace) for address in addresses}
            check(f"the credential {credential} gets {status} in the namespace {namespace}", found == {status}, str(found))
    listed = bench.get(node, "/skein/v1/users").get("items")
    check_none("the users are listed with their roles and credentials", store.missing(expected["list"], listed, "users"))
    # A phone's user is known only from its stored record.
    answer = bench.request(node, "POST", "/skein/v1/page/sign-out", json.dumps({"phone": expected["phone"]}))
    is_out = answer[0] == 200 and json.loads(answer[1]).get("user") == "ann" and status_of(bench, addresses[0], "phone", "ann") == 401
    check("a stored phone can be signed out", is_out, str(answer))


def log_in(bench: Bench, node: str, user: str, password: str) -> tuple[int, str]:
    """Returns the status, and the session's token or the error."""
    status, body = bench.request(node, "POST", "/ui/login", json.dumps({"user": user, "password": password}))
    return status, json.loads(body)["key"] if status == 200 else body


def check_passwords(bench: Bench, node: str, address: str, expected: dict[str, Any]) -> None:
    def status_with(token: str) -> int:
        return status_of(bench, address, "ann", "default", token)

    sessions = bench.get(node, "/skein/v1/sessions").get("items")
    check_none("the stored session is listed", store.missing(expected["sessions"], sessions, "sessions"))
    check("the stored session is valid", status_with(expected["token"]) == 200)
    check("the session of a replaced password stays ended", status_with(expected["endedToken"]) == 401)
    status, token = log_in(bench, node, **expected["valid"])
    check("a user logs in with the stored password", status == 200 and status_with(token) == 200, f"{status} {token}")
    status, body = bench.request(node, "POST", "/skein/v1/logout", json.dumps({"session": expected["sessions"][0]["name"]}))
    check("the stored session can be ended", status == 200 and status_with(expected["token"]) == 401, body)
    for name, credentials in expected["rejected"].items():
        status, _ = log_in(bench, node, **credentials)
        check(f"a {name} password is rejected", status == 401, str(status))
