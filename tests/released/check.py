#!/usr/bin/env python3
"""What earlier releases stored and offered must go on working: check.py SKEIN [RELEASE ...]

For each release folder here: its data directories open in SKEIN, whole; its kubeconfig still lets its user in; every
kind and field that its API served is served, and every path of skein's own; every metric is there, with its type and its
labels; every verb and flag of its command line is taken, and every setting of its skein.toml and of its environment still
does what it did. Uses loopback addresses alone.

What shows only when something goes wrong cannot be asked for: the reasons of events (events.txt), and those that metrics
have as a label once they were counted (reasons.txt). They are only compared as text: each must stand between quotes in
the source beside this folder, outside of its tests. Whether SKEIN was built from that source is not looked at.
"""
import contextlib, json, os, pathlib, re, shutil, signal, socket, subprocess, sys, tarfile, tempfile, time

HERE = pathlib.Path(__file__).resolve().parent
SOURCE = HERE.parent.parent
fails = []


def check(name, ok, info=""):
    print(("ok    " if ok else "FAIL  ") + name, info, flush=True)
    if not ok:
        fails.append(name)


def lines(path):
    return path.read_text().splitlines()


def unpack(release, into):
    """The data directories that a release has written."""
    with tarfile.open(release / "data.tar.gz") as tar:
        # Debian 12's Python has no filters yet.
        tar.extraction_filter = getattr(tarfile, "data_filter", None)
        tar.extractall(into)


class Bench:
    """A folder, and daemons that run on data directories in it; both are gone at the end."""

    def __init__(self, skein):
        self.skein, self.daemons = skein, []

    def __enter__(self):
        self.work = pathlib.Path(tempfile.mkdtemp(prefix="released-"))
        return self

    def start(self, name, *command, **variables):
        """Nothing of this machine's own settings reaches the daemon."""
        known = {key: value for key, value in os.environ.items() if not key.startswith("SKEIN_")}
        with open(self.work / f"{name}.log", "w") as log:
            process = subprocess.Popen([self.skein, *command], env={**known, **variables}, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=log)
        self.daemons.append(process)

    def says(self, name, *command):
        """What the command line prints about a daemon that is given time to start; nothing if it never answers."""
        for _ in range(60):
            done = subprocess.run([self.skein, "--data-dir", self.work / name, *command], capture_output=True, text=True, timeout=20)
            if done.returncode == 0:
                return done.stdout.strip()
            time.sleep(0.3)
        return ""

    def log(self, name):
        return (self.work / f"{name}.log").read_text()

    def __exit__(self, *_):
        for daemon in self.daemons:
            daemon.send_signal(signal.SIGTERM)
        for daemon in self.daemons:
            try:
                daemon.wait(10)
            except subprocess.TimeoutExpired:
                daemon.kill()
        shutil.rmtree(self.work, ignore_errors=True)


def missing(old, new, path=""):
    """Every leaf of `old` that `new` lacks or has otherwise."""
    if isinstance(old, dict) and isinstance(new, dict):
        return [m for key, value in old.items() for m in (missing(value, new[key], f"{path}.{key}") if key in new else [f"{path}.{key}"])]
    if isinstance(old, list) and isinstance(new, list) and len(old) <= len(new):
        return [m for i, value in enumerate(old) for m in missing(value, new[i], f"{path}[{i}]")]
    return [] if old == new else [f"{path}: {json.dumps(old)[:60]} is now {json.dumps(new)[:60]}"]


def shape(value, path=""):
    """The paths of all fields in an answer; what is in a list has one path."""
    if isinstance(value, dict):
        return {path + key for key in value}.union(*(shape(inner, f"{path}{key}.") for key, inner in value.items()))
    return set().union(*(shape(inner, path) for inner in value)) if isinstance(value, list) else set()


def wanted(item):
    """What users wrote: no status, and of the metadata what names and describes the object."""
    meta = {key: item["metadata"][key] for key in ("name", "namespace", "uid", "labels", "annotations", "creationTimestamp") if key in item["metadata"]}
    return {**{key: value for key, value in item.items() if key not in ("status", "metadata")}, "metadata": meta}


def open_store(bench, release):
    work = bench.work
    unpack(release, work)
    for node in ("n1", "n2"):
        address = f"127.0.9.{node[1]}"
        bench.start(node, "up", "--data-dir", work / node, "--listen", f"{address}:19111", "--api", f"{address}:19443", "--runtime", "process", "--name", node)

    def kubectl(*args):
        done = subprocess.run(["kubectl", "--kubeconfig", work / "kc", *args], capture_output=True, text=True, timeout=20)
        return done.stdout, done.returncode, done.stderr

    before = {(i["kind"], i["metadata"]["name"]): i for i in json.loads((release / "all.json").read_text())["items"]}
    kinds = ",".join((release / "kinds.txt").read_text().split())
    now, error, until = {}, "", time.time() + 30
    while time.time() < until:
        out, code, error = kubectl("get", kinds, "-n", "shop", "-o", "json")
        now = {(i["kind"], i["metadata"]["name"]): i for i in json.loads(out)["items"]} if code == 0 else {}
        if before.keys() <= now.keys():
            break
        time.sleep(0.3)
    check("the old kubeconfig lets its user in", bool(now), error[:200])
    for key, item in before.items():
        wrong = missing(wanted(item), now[key]) if key in now else ["gone"]
        check("kept: " + "/".join(key), not wrong, "; ".join(wrong)[:300])
    check("what was deleted stays deleted", ("ConfigMap", "gone") not in now and kubectl("get", "namespace", "over")[1] != 0)
    _, code, error = kubectl("-n", "shop", "create", "configmap", "after", "--from-literal=a=b")
    check("it takes writes", code == 0, error[:200])
    served = kubectl("api-resources", "--no-headers")[0]
    lost = [line.split()[0] for line in lines(release / "api-resources.txt") if not re.search(rf"^{line.split()[0]}\s.*\s{line.split()[-1]}$", served, re.M)]
    check("every kind is served", not lost, " ".join(lost))
    # Each line is a type, or a number's name with its labels; what it counts comes behind that.
    shown = {line if line.startswith("#") else line.rsplit(" ", 1)[0] for line in kubectl("get", "--raw", "/metrics")[0].splitlines()}
    lost = [line for line in lines(release / "metrics.txt") if line not in shown]
    check("every metric is there, with its type and labels", not lost, "; ".join(lost))
    schema = json.loads(kubectl("get", "--raw", "/openapi/v2")[0] or "{}").get("definitions", {})
    lost = [f"{kind}.{field}" for kind, *known in map(str.split, lines(release / "fields.txt")) for field in known if field not in schema.get(kind, {}).get("properties", {})]
    check("every field of every kind is there", not lost, " ".join(lost))
    for path, *known in map(str.split, lines(release / "routes.txt")):
        out, code, error = kubectl("get", "--raw", path)
        lost = [field for field in known if field not in shape(json.loads(out or "null"))] if known else []
        check(f"GET {path}", code == 0 and not lost, error[:200] + " ".join(lost))


def settings(bench, release):
    """One daemon has all settings in its directory's skein.toml, one in a file that is named, one in the environment: each but for
    what would open the directory in another way as well."""
    work, known = bench.work, dict(line.split(" = ", 1) for line in lines(release / "settings.txt"))
    (work / "words").write_text("several words\n")
    openers = {"seal-key", "passphrase-file", "passphrase"}

    def chosen(name, number, opener):
        fill = lambda value: value.replace("ADDRESS", f"127.0.9.{number}").replace("WORK", str(work)).replace("NAME", name)
        return {key: fill(value) for key, value in known.items() if key == opener or key not in openers}

    def file(path, values):
        path.write_text("".join(f"{key} = {value}\n" for key, value in values.items()))

    def works(name, number, what):
        leader = bench.says(name, "leader")
        check(f"{what}: it starts", bool(leader), bench.log(name)[-300:] if not leader else "")
        if not leader:
            return
        names = bench.says(name, "peers")
        named = re.search(rf"\b{name}\b", names) is not None
        check(f"{what}: its name", named, "" if named else names)
        for port in (19111, 19443):
            with contextlib.closing(socket.socket()) as tcp:
                check(f"{what}: it listens on port {port}", tcp.connect_ex((f"127.0.9.{number}", port)) == 0)
        check(f"{what}: it logs no more than it should", " INFO " not in bench.log(name))

    (work / "filed").mkdir(mode=0o700)
    file(work / "filed" / "skein.toml", chosen("filed", 3, "seal-key"))
    bench.start("filed", "up", "--data-dir", work / "filed")
    works("filed", 3, "skein.toml")
    check("skein.toml: the key that seals the directory", (work / "filed.key").exists())
    file(work / "named.toml", chosen("named", 4, "passphrase-file"))
    bench.start("named", "up", "--data-dir", work / "named", SKEIN_CONFIG=str(work / "named.toml"))
    works("named", 4, "SKEIN_CONFIG")
    # As a variable a list has commas, and a text no quotes.
    bare = {key: re.sub(r'[][" ]', "", value) for key, value in chosen("told", 5, "passphrase").items()}
    variables = {"SKEIN_" + key.upper().replace("-", "_"): value for key, value in bare.items()}
    token = bench.says("filed", "token", "create")
    bench.start("told", "join", SKEIN_DATA_DIR=str(work / "told"), SKEIN_PASSPHRASE="other words", SKEIN_TOKEN=token, **variables)
    works("told", 5, "the environment")


def flags(skein, release):
    for line in lines(release / "flags.txt"):
        verb, *known = line.split()
        words = verb.split("/") if verb != "-" else []
        shown = subprocess.run([skein, *words, "--help"], capture_output=True, text=True).stdout
        lost = [flag for flag in known if not re.search(rf"(^|[\s,]){re.escape(flag)}\b", shown)]
        check("skein " + " ".join(words), bool(shown) and not lost, " ".join(lost))


def quoted_in_source():
    """All that stands between quotes in the source, up to the tests at a file's end."""
    found = set()
    for folder in ("gossip", "node", "cli"):
        for path in (SOURCE / folder).rglob("*.rs"):
            inside = path.relative_to(SOURCE).parts
            if not {"tests", "tests.rs", "scenarios", "scenarios.rs", "target"} & set(inside):
                found |= set(re.findall(r'"([\w-]+)"', path.read_text().split("#[cfg(test)]\nmod ")[0]))
    return found


def texts(release):
    quoted = quoted_in_source()
    for file, what in (("events.txt", "every reason of events"), ("reasons.txt", "every reason that metrics count")):
        lost = [word for word in lines(release / file) if word not in quoted]
        check(f"{what} is in the source", not lost, " ".join(lost))


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    skein = pathlib.Path(sys.argv[1]).resolve()
    for release in sorted(HERE / name for name in sys.argv[2:]) if sys.argv[2:] else sorted(p for p in HERE.iterdir() if p.is_dir()):
        print(f"== {release.name}")
        flags(skein, release)
        texts(release)
        for part in (open_store, settings):
            with Bench(skein) as bench:
                part(bench, release)
    print(f"{len(fails)} fall short: {'; '.join(fails)}" if fails else "all that was released goes on working")
    sys.exit(bool(fails))
