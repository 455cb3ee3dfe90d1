"""What programs were written against: verbs, flags, settings, kinds, fields, routes, metrics and reasons.

The functions that end in `_now` ask the program under test. Their lines have the form of a release's file of the same name.
"""

import json
import re
import socket
from pathlib import Path
from typing import Any

from bench import API_PORT, HERE, PEER_PORT, Bench, address, check, check_none, lines, poll

SOURCE = HERE.parent.parent
# Files and folders of these names hold tests, which may still quote a reason that the program has dropped.
NOT_THE_PROGRAM = {"tests", "scenarios", "fake", "fixture", "simulation", "fuzz", "target"}
# A data directory is opened in one way only, so each daemon gets one of these settings.
OPENERS = {"seal-key", "passphrase-file", "passphrase"}
# These settings have no variable.
FILE_ONLY = {"reserved-ports"}


def lost_words(before: list[str], now: list[str]) -> list[str]:
    """Compares lists whose lines are a name, and then the words that belong to it."""
    have = {name: words for name, *words in map(str.split, now)}
    lost = []
    for name, *words in map(str.split, before):
        lost += [f"{name} {word}" for word in words if word not in have[name]] if name in have else [name]
    return lost


def flags_now(bench: Bench, verb: tuple[str, ...] = ()) -> list[str]:
    """Only the column of flags counts, because descriptions mention flags too."""
    shown = bench.run(bench.skein, *verb, "--help").stdout
    flags = sorted(flag for pair in re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+)", shown, re.MULTILINE) for flag in pair if flag)
    # The program lists its verbs under several headings, and a noun under one.
    commands = "".join(re.findall(r"^[A-Z].*:\n((?:  [a-z].*\n)+)", shown, re.MULTILINE))
    verbs = [word for word in re.findall(r"^  (\S+)", commands, re.MULTILINE) if word != "help"]
    return [" ".join(["/".join(verb) or "-", *flags])] + [line for word in verbs for line in flags_now(bench, (*verb, word))]


def quoted_in_source() -> set[str]:
    """Every quoted word in the program's source, wherever its file lies."""
    found: set[str] = set()
    for folder in ("gossip", "node", "cli"):
        for path in (SOURCE / folder).rglob("*.rs"):
            if NOT_THE_PROGRAM.isdisjoint(path.relative_to(SOURCE).with_suffix("").parts):
                # Tests with a body end a file, while `mod tests;` may stand at its top.
                code = re.split(r"#\[cfg\(test\)\]\nmod \w+ \{", path.read_text())[0]
                found.update(re.findall(r'"([\w-]+)"', re.sub(r"(?m)^\s*//.*", "", code)))
    return found


def check_names(bench: Bench, release: Path) -> None:
    check_none("every verb and flag is there", lost_words(lines(release / "flags.txt"), flags_now(bench)))
    refused = [line for line in lines(release / "aliases.txt") if bench.run(bench.skein, *line.split(), "--help").returncode != 0]
    check_none("every alias is there", refused)
    # Reasons show only when something goes wrong, so they cannot be asked for.
    quoted = quoted_in_source()
    for file, what in (("events.txt", "every reason of events"), ("reasons.txt", "every reason that metrics count")):
        check_none(f"{what} is in the source", [word for word in lines(release / file) if word not in quoted])


def kinds_of(table: list[str]) -> list[str]:
    """The rows of `kubectl api-resources` as names with words. The column of short names may be empty."""
    rows = map(str.split, table)
    return [f"{version}/{name} {namespaced} {kind} {' '.join(short).replace(',', ' ')}" for name, *short, version, namespaced, kind in rows]


def verbs_now(bench: Bench) -> list[str]:
    groups = json.loads(bench.https(1, "/apis")[1])["groups"]
    paths = ["/api/v1"] + [f"/apis/{version['groupVersion']}" for group in groups for version in group["versions"]]
    served = {path: json.loads(bench.https(1, path)[1])["resources"] for path in paths}
    return sorted(" ".join([f"{path}/{each['name']}", *sorted(each["verbs"])]) for path in paths for each in served[path])


def fields_now(bench: Bench) -> list[str]:
    definitions = json.loads(bench.https(1, "/openapi/v2")[1])["definitions"]
    return [" ".join([name, *sorted(definitions[name].get("properties", {}))]) for name in sorted(definitions)]


def metrics_now(bench: Bench) -> list[str]:
    """Types, and names with their labels, without values."""
    shown = [line for line in bench.https(1, "/metrics")[1].splitlines() if not line.startswith("# HELP")]
    return [line if line.startswith("#") else line.rsplit(" ", 1)[0] for line in shown]


def shape(value: Any, path: str = "") -> set[str]:
    """The paths of all fields in an answer. The items of a list share one path."""
    if isinstance(value, dict):
        return {path + key for key in value}.union(*(shape(inner, f"{path}{key}.") for key, inner in value.items()))
    return set().union(*(shape(inner, path) for inner in value)) if isinstance(value, list) else set()


def lacks(answer: tuple[int, str], fields: list[str]) -> list[str]:
    status, text = answer
    if not 200 <= status < 300:
        return [f"{status} {text}"]
    return sorted(set(fields) - shape(json.loads(text))) if fields else []


def check_routes(bench: Bench, release: Path) -> None:
    routes = {path: fields for path, *fields in map(str.split, lines(release / "routes.txt"))}
    # Some fields of the status show only once the new leader has tried to place the pods.
    wrong = poll(lambda: {path: lacks(bench.https(1, path), routes[path]) for path in routes}, lambda wrong: not any(wrong.values()))
    for path in routes:
        check_none(f"GET {path}", wrong[path])


def check_socket(bench: Bench, release: Path) -> None:
    """The requests run in order, and end the cluster. Two of them name what an earlier one has made."""
    token = invitation = ""
    for method, path, body, *fields in map(str.split, lines(release / "socket.txt")):
        sent = None if body == "-" else body.replace("TOKEN", token)
        answer = bench.request("n1", method, path.replace("INVITATION", invitation), sent)
        if check_none(f"{method} {path} on the socket", lacks(answer, fields)):
            if "tokens.id" in fields:
                token = max(json.loads(answer[1])["tokens"], key=lambda token: token["seconds_left"])["id"]
            if "code" in fields:
                invitation = json.loads(answer[1])["code"].split("-")[0]


def check_api(bench: Bench, release: Path) -> None:
    """Needs the nodes of data.tar.gz running."""
    served = bench.kubectl(1, "api-resources", "--no-headers").stdout.splitlines()
    check_none("every kind is served", lost_words(kinds_of(lines(release / "api-resources.txt")), kinds_of(served)))
    check_none("every field of every kind is there", lost_words(lines(release / "fields.txt"), fields_now(bench)))
    shown = set(metrics_now(bench))
    check_none("every metric is there, with its type and labels", [line for line in lines(release / "metrics.txt") if line not in shown])
    check_routes(bench, release)
    check_none("every resource and subresource has its verbs", lost_words(lines(release / "verbs.txt"), verbs_now(bench)))
    check_socket(bench, release)


def settings_of(bench: Bench, release: Path, node: str, number: int, opener: str) -> dict[str, str]:
    text = (release / "settings.txt").read_text().replace("ADDRESS", address(number)).replace("NAME", node)
    pairs = (line.split(" = ", 1) for line in text.replace("WORK", str(bench.work)).splitlines())
    return {key: value for key, value in pairs if key == opener or key not in OPENERS}


def as_file(settings: dict[str, str]) -> str:
    return "".join(f"{key} = {value}\n" for key, value in settings.items())


def as_variables(settings: dict[str, str]) -> dict[str, str]:
    """In a variable a list has no brackets, and a text no quotes."""
    return {"SKEIN_" + key.upper().replace("-", "_"): re.sub(r'[][" ]', "", value) for key, value in settings.items() if key not in FILE_ONLY}


def check_effects(bench: Bench, node: str, number: int, settings: dict[str, str], what: str) -> None:
    if not bench.check_ready(f"{what}: it starts", node):
        return
    check(f"{what}: it has a leader", poll(lambda: bench.cli(node, "leader").returncode == 0))
    peers = bench.cli(node, "peers").stdout
    check(f"{what}: its name", node in peers.split(), peers)
    for port in (PEER_PORT, API_PORT):
        with socket.socket() as tcp:
            check(f"{what}: it listens on port {port}", tcp.connect_ex((address(number), port)) == 0)
    check(f"{what}: it logs no more than it should", " INFO " not in bench.log(node))
    # A daemon that ignored its key or passphrase would make a key beside its directory.
    keys = [path.name for path in bench.work.glob(f"{node}.*") if path.suffix in (".key", ".seal")]
    check(f"{what}: what seals its directory", keys == ([f"{node}.key"] if "seal-key" in settings else []), " ".join(keys))


def check_settings(bench: Bench, release: Path) -> None:
    """Each daemon gets all settings in one of the ways to give them."""
    work = bench.work
    (work / "words").write_text("several words\n")
    ways = {
        "filed": ("skein.toml", "seal-key"),
        "named": ("SKEIN_CONFIG", "passphrase-file"),
        "keyed": ("the environment with SKEIN_SEAL_KEY", "seal-key"),
        "worded": ("the environment with SKEIN_PASSPHRASE_FILE", "passphrase-file"),
        "joined": ("the environment with SKEIN_PASSPHRASE and SKEIN_TOKEN", "passphrase"),
    }
    settings = {node: settings_of(bench, release, node, number, ways[node][1]) for number, node in enumerate(ways, 1)}
    # An unknown key in a file is refused, but an unknown variable is ignored, and some settings show no effect without Docker.
    taken = re.findall(r"\[env: (\w+)\]", bench.run(bench.skein, "up", "--help").stdout)
    check_none("every setting has its variable", [name for name in as_variables(settings["joined"]) if name not in taken])
    (work / "filed").mkdir(mode=0o700)
    (work / "filed/skein.toml").write_text(as_file(settings["filed"]))
    bench.start("filed", "up", "--data-dir", work / "filed")
    (work / "named.toml").write_text(as_file(settings["named"]))
    bench.start("named", "up", "--data-dir", work / "named", SKEIN_CONFIG=str(work / "named.toml"))
    for node in ("keyed", "worded"):
        bench.start(node, "up", SKEIN_DATA_DIR=str(work / node), **as_variables(settings[node]))
    token = poll(lambda: bench.cli("filed", "token", "create").stdout.strip()) if bench.is_ready("filed") else ""
    variables = as_variables(settings["joined"])
    bench.start("joined", "join", SKEIN_DATA_DIR=str(work / "joined"), SKEIN_PASSPHRASE="other words", SKEIN_TOKEN=token, **variables)
    for number, node in enumerate(ways, 1):
        check_effects(bench, node, number, settings[node], ways[node][0])
