"""What a case talks to: a client that notes the answers in a form that two servers can agree on, and the cases' webhooks."""

import base64
import contextlib
import copy
import http.client
import http.server
import json
import pathlib
import re
import secrets
import ssl
import threading
import time
import urllib.parse
from collections.abc import Callable
from typing import Any, TypeAlias

Json: TypeAlias = Any
Headers = dict[str, str]
# What a case has noted: a label and a value for each step.
Notes = list[tuple[str, Json]]
# The files of a CA, of a certificate and of its key.
Tls = tuple[pathlib.Path, pathlib.Path, pathlib.Path]

# A time that a case chose lies in 2001 and is compared as it is.
TIME = re.compile(r"\b(?!2001)\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z")
UID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
CHOSEN_BY_SERVER = {"resourceVersion", "continue", "clusterIP", "clusterIPs", "nodePort", "storageVersionHash"}
# The end of a list may be said or left out; so may the mark in managedFields that a map itself is owned.
MEANINGLESS = [("continue", ""), (".", {})]
ABSENT = "(absent)"
# A server may have closed a connection that was idle for longer.
IDLE_SECONDS = 10


class Stop(Exception):
    """A step that prepares a case has failed."""


class Server:
    """An API server, and the credential to use there."""

    def __init__(self, url: str, ca: str | None = None, token: str | None = None, pair: pathlib.Path | None = None) -> None:
        self.url, self.token = urllib.parse.urlsplit(url), token
        self.without_certificate = ssl.create_default_context(cadata=ca)
        self.tls = ssl.create_default_context(cadata=ca)
        if pair:
            self.tls.load_cert_chain(pair)

    def open(self, method: str, path: str, body: bytes | None = None, headers: Headers | None = None, token: str | None = None,
             reuse: bool = False) -> Json:
        """`reuse`: use the thread's connection. The caller must then read the whole response."""
        headers = {"User-Agent": "oracle", "Accept": "application/json", **(headers or {})}
        if reuse and not token:
            link = LINKS.to(self)
        else:
            tls = self.without_certificate if token else self.tls
            link = http.client.HTTPSConnection(self.url.hostname or "", self.url.port, context=tls, timeout=70)
            headers["Connection"] = "close"
        if token or self.token:
            headers["Authorization"] = f"Bearer {token or self.token}"
        link.request(method, self.url.path.rstrip("/") + path, body, headers)
        sock = link.sock
        response: Json = link.getresponse()
        response.set_timeout = sock.settimeout
        return response


class Links(threading.local):
    """Each thread's connections. A handshake for each request would take most of a run's time."""

    def __init__(self) -> None:
        self.open: dict[Server, tuple[http.client.HTTPSConnection, float]] = {}

    def to(self, server: Server) -> http.client.HTTPSConnection:
        link, used = self.open.get(server, (None, 0.0))
        if link is None or time.monotonic() - used > IDLE_SECONDS:
            link = http.client.HTTPSConnection(server.url.hostname or "", server.url.port, context=server.tls, timeout=70)
        self.open[server] = (link, time.monotonic())
        return link


LINKS = Links()


class Webhooks(http.server.ThreadingHTTPServer):
    """Answers admission and conversion reviews, on loopback, with functions that the cases give."""

    request_queue_size = 128

    class Handler(http.server.BaseHTTPRequestHandler):
        server: "Webhooks"

        def do_POST(self) -> None:
            review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            request = review.pop("request")
            response = self.server.functions[urllib.parse.urlsplit(self.path).path](request)
            body = json.dumps({**review, "response": {"uid": request["uid"], **(response or {})}}).encode()
            self.send_response(500 if response is None else 200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    def __init__(self, port: int, tls: Tls) -> None:
        super().__init__(("127.0.0.1", port), self.Handler)
        ca, cert, key = tls
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(cert, key)
        self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.bundle = base64.b64encode(ca.read_bytes()).decode()
        self.functions: dict[str, Callable[[Json], Json]] = {}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_: object) -> None:
        """Callers hang up on purpose: after a timeout, or on a certificate that they do not trust."""


class Answer(dict[str, Json]):
    """A response's body, with its `code`."""

    code = 0


def pick(value: Json, path: str) -> Json:
    """Follows a dotted path. `*` stands for each element of a list."""
    step, _, rest = path.partition(".")
    if not path:
        return value
    if step == "*" and isinstance(value, list):
        return [pick(element, rest) for element in value]
    return pick(value[step], rest) if isinstance(value, dict) and step in value else ABSENT


class Client:
    """What a case talks to. Each answer is noted for comparison, except through `quiet` and `must`."""

    def __init__(self, server: Server, name: str, webhooks: Webhooks) -> None:
        self.server, self.webhooks = server, webhooks
        self.ns, self.group = name, f"{name}.oracle.example"
        self.notes: Notes = []
        self.uids: dict[str, str] = {}
        self.created: list[str] = []
        self.mode = "note"

    def _with(self, mode: str) -> "Client":
        view = copy.copy(self)
        view.mode = mode
        return view

    @property
    def quiet(self) -> "Client":
        """The answer is not compared."""
        return self._with("quiet")

    @property
    def must(self) -> "Client":
        """The answer is not compared, but a failure ends the case."""
        return self._with("must")

    def call(self, method: str, path: str, body: Json = None, *, type: str = "application/json", headers: Headers | None = None,
             token: str | None = None, see: str | None = None, says: str | None = None, managed: bool = False,
             warnings: bool = False) -> Answer:
        """`see`: the paths to compare instead of the whole body. `says`: words to look for in an error's message.
        `managed`, `warnings`: compare managedFields, or the number of Warning headers, too."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        headers = {**({} if data is None else {"Content-Type": type}), **(headers or {})}
        with self.server.open(method, path, data, headers, token, reuse=True) as response:
            text = response.read()
        # A server that refuses a body without reading it may close the connection.
        if data and response.status >= 400:
            LINKS.to(self.server).close()
        try:
            answer = Answer(json.loads(text))
        except (ValueError, TypeError):
            answer = Answer()
        answer.code = response.status
        self._learn_uid(answer)
        if answer.code == 201 and "dryRun" not in path and pick(answer, "metadata.uid") != ABSENT:
            own = path.partition("?")[0]
            self.created.append(f"{own}/{answer['metadata']['name']}" if method == "POST" else own)
        if self.mode == "must" and answer.code >= 300:
            raise Stop(f"{method} {path}: {answer.code} {answer.get('message', '')[:300]}")
        if self.mode == "note":
            seen: Json = {"code": answer.code}
            if answer.code >= 400:
                causes = (answer.get("details") or {}).get("causes", [])
                seen["reason"] = answer.get("reason") or {403: "Forbidden", 404: "NotFound"}.get(answer.code, "")
                seen["causes"] = sorted({f"{c.get('reason', '')} {c['field']}" if c.get("field", "<nil>") != "<nil>"
                                         else c.get("reason", "") for c in causes if not is_remark(c)} - {""})
                if says:
                    seen[f"says '{says}'"] = says in answer.get("message", "")
            else:
                seen["body"] = dict(answer) if see is None else {part: pick(answer, part) for part in see.split()}
            if warnings:
                seen["warnings"] = len(re.findall(r'(?:^|, ?)299 ', response.getheader("Warning", "")))
            self.note(f"{method} {path}", seen, managed or "managedFields" in (see or ""))
        return answer

    def get(self, path: str, **how: Json) -> Answer:
        return self.call("GET", path, **how)

    def post(self, path: str, body: Json, **how: Json) -> Answer:
        return self.call("POST", path, body, **how)

    def put(self, path: str, body: Json, **how: Json) -> Answer:
        return self.call("PUT", path, body, **how)

    def delete(self, path: str, body: Json = None, **how: Json) -> Answer:
        return self.call("DELETE", path, body, **how)

    def merge(self, path: str, body: Json, **how: Json) -> Answer:
        return self.call("PATCH", path, body, type="application/merge-patch+json", **how)

    def json_patch(self, path: str, body: Json, **how: Json) -> Answer:
        return self.call("PATCH", path, body, type="application/json-patch+json", **how)

    def strategic(self, path: str, body: Json, **how: Json) -> Answer:
        return self.call("PATCH", path, body, type="application/strategic-merge-patch+json", **how)

    def apply(self, path: str, body: Json, manager: str = "one", force: bool = False, **how: Json) -> Answer:
        path += f"{'&' if '?' in path else '?'}fieldManager={manager}{'&force=true' if force else ''}"
        return self.call("PATCH", path, body, type="application/apply-patch+yaml", **how)

    def watch(self, path: str, count: int, see: str = "metadata.name", headers: Headers | None = None,
              during: Callable[[], object] | None = None) -> None:
        """Notes `count` events, and any that follow within a second. With `during`, it calls that once the watch is
        open, and notes whether the server then ends the stream."""
        events, ended = [], False
        query = f"{'&' if '?' in path else '?'}watch=true&timeoutSeconds=600"
        with self.server.open("GET", path + query, headers=headers) as response, contextlib.suppress(TimeoutError):
            if during:
                during()
            for line in response if response.status == 200 else []:
                event = json.loads(line)
                if event["type"] == "ERROR":
                    raise Stop(f"WATCH {path}: {event['object'].get('message')}")
                if event["type"] != "BOOKMARK" or event["object"]["metadata"].get("annotations"):
                    events.append({"type": event["type"], **{p: pick(event["object"], p) for p in see.split()}})
                if len(events) >= count and not during:
                    response.set_timeout(1)
            ended = True
        self.note(f"WATCH {path}", {"code": response.status, "events": events, "ended": ended}, "managedFields" in see)
        if len(events) < count:
            raise Stop(f"WATCH {path}: {len(events)} of {count} events")

    def until(self, holds: Callable[[], object], seconds: float = 15) -> bool:
        """Waits for something that happens in the background. Returns whether it did."""
        deadline = time.monotonic() + seconds
        while not holds():
            if time.monotonic() > deadline:
                return False
            time.sleep(0.25)
        return True

    def hook(self, function: Callable[[Json], Json]) -> Json:
        """A clientConfig that leads to `function(request)`, which returns the response, or None for a 500."""
        path = f"/{secrets.token_hex(8)}"
        self.webhooks.functions[path] = function
        return {"url": f"https://127.0.0.1:{self.webhooks.server_address[1]}{path}", "caBundle": self.webhooks.bundle}

    def note(self, label: str, value: Json, managed: bool = False) -> None:
        """Adds anything to what is compared."""
        label = re.sub(r"(resourceVersion|continue)=(?!0\b)[^&]+", r"\1=..", label)
        self.notes.append((self._normal(label, False), self._normal(value, managed)))

    def _learn_uid(self, answer: Answer) -> None:
        uid = pick(answer, "metadata.uid")
        if uid != ABSENT and uid not in self.uids:
            name = "generated" if answer["metadata"].get("generateName") else answer["metadata"].get("name")
            label = f"<uid of {answer.get('kind')} {name}"
            self.uids[uid] = f"{label} #{1 + sum(known.startswith(label + ' ') for known in self.uids.values())}>"

    def _normal(self, value: Json, managed: bool, key: str | None = None) -> Json:
        if key in CHOSEN_BY_SERVER and value not in ("", "None", ["None"], ABSENT):
            return f"<{key}>"
        if isinstance(value, dict):
            return {self._normal(name, managed): self._normal(inner, managed, name.rpartition(".")[2])
                    for name, inner in value.items()
                    if (managed or name != "managedFields") and (name, inner) not in MEANINGLESS}
        if isinstance(value, (list, tuple)):
            elements = [self._normal(element, managed, key if isinstance(element, list) else None) for element in value]
            if key == "managedFields" and all(isinstance(entry, dict) for entry in value):
                return {f"{e.get('manager')}/{e.get('operation')}/{e.get('subresource', '')}": {**e, "time": "<time>"}
                        for e in elements}
            return elements
        if isinstance(value, str):
            value = UID.sub(lambda found: self.uids.get(found[0], "<uid>"), TIME.sub("<time>", value))
            return value.replace(self.group, "GROUP").replace(self.ns, "NS")
        return value

    def clean_up(self) -> None:
        # Webhooks and policies go first, since they may forbid the rest.
        newest_first = self.created[::-1]
        for path in sorted(newest_first, key=lambda path: "admissionregistration" not in path):
            with contextlib.suppress(OSError, http.client.HTTPException):
                held = pick(self.quiet.get(path), "metadata.finalizers")
                if held != ABSENT and any(name.startswith("oracle.example/") for name in held):
                    self.quiet.merge(path, {"metadata": {"finalizers": None}})
                self.quiet.delete(path)


def is_remark(cause: Json) -> bool:
    """Kubernetes adds a cause without a field to say that it skipped the CEL rules. That is no finding."""
    return "rules were not checked" in cause.get("message", "")
