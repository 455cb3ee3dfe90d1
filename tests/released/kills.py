#!/usr/bin/env python3
"""A daemon may be killed at any point of the change from store format 1 to 2: kills.py SKEIN

The first release's two data directories are started with SKEIN. The format changes once the second node is up. strace kills the
first node at one of its flushes or writes, a later one each round. Started again without its peer, it must show every object.
Needs strace, the right to attach it, and kubectl. Uses loopback addresses alone.
"""
import itertools, json, subprocess, sys, time

# Every folder here is taken for a release, so Python must leave none.
sys.dont_write_bytecode = True
from check import HERE, Bench, check, fails, missing, wanted, unpack

RELEASE = HERE / "a88805d"
LOG_BYTES = 2 << 20
PATIENCE_S = 30


def start(bench, node):
    address = f"127.0.9.{node[1]}"
    bench.start(node, "up", "--data-dir", bench.work / node, "--listen", f"{address}:19111", "--api", f"{address}:19443", "--runtime", "process", "--name", node)
    return bench.daemons[-1]


def wait(holds):
    until = time.monotonic() + PATIENCE_S
    while not holds() and time.monotonic() < until:
        time.sleep(0.05)
    return holds()


def lost(bench):
    """What the first node lacks of the release's objects."""
    kinds = ",".join((RELEASE / "kinds.txt").read_text().split())
    done = subprocess.run(["kubectl", "--kubeconfig", bench.work / "kc", "get", kinds, "-n", "shop", "-o", "json"], capture_output=True, text=True, timeout=20)
    if done.returncode != 0:
        return [done.stderr.strip()]
    by_name = lambda text: {(item["kind"], item["metadata"]["name"]): item for item in json.loads(text)["items"]}
    before, now = by_name((RELEASE / "all.json").read_text()), by_name(done.stdout)
    undeleted = ["ConfigMap gone is back"] * (("ConfigMap", "gone") in now)
    return undeleted + [f"{key}: {what}" for key, item in before.items() for what in (missing(wanted(item), now[key]) if key in now else ["gone"])]


def kill_at(skein, call, file, number):
    """One round. Returns whether the node made that many calls on the file before the change was over."""
    with Bench(skein) as bench:
        unpack(RELEASE, bench.work)
        log = bench.work / "n1/state.wal"
        has_log = lambda: log.exists() and log.stat().st_size >= LOG_BYTES
        first = start(bench, "n1")
        if not bench.says("n1", "peers") or log.exists():
            check("the first node starts in format 1", False, bench.log("n1")[-300:])
            return False
        inject = ["-P", bench.work / "n1" / file, "-e", f"trace={call}", "-e", f"inject={call}:signal=KILL:when={number}"]
        tracer = subprocess.Popen(["strace", "-f", "-o", "/dev/null", *inject, "-p", str(first.pid)], stderr=subprocess.PIPE)
        tracer.stderr.readline()
        second = start(bench, "n2")
        is_reached = wait(lambda: first.poll() is not None or has_log())
        # The commit that marks the format follows the filling of the log.
        time.sleep(0.5)
        was_killed = first.poll() is not None
        for process in (first, second, tracer):
            process.kill()
            process.wait()
        start(bench, "n1")
        is_whole = wait(lambda: not lost(bench))
        when = f"at {call} {number} of {file}" if was_killed else "after the change"
        check(f"killed {when}", is_reached and is_whole, "" if is_whole else "; ".join(lost(bench))[:300])
        return was_killed


def main(skein):
    for call, file, numbers in [
        ("fdatasync", "state.redb", itertools.count(1)),
        ("pwrite64", "state.redb", itertools.count(1, 2)),
        # Filling the log takes 512 writes, all alike.
        ("pwrite64", "state.wal", itertools.count(1, 128)),
    ]:
        rounds = sum(1 for _ in itertools.takewhile(lambda number: kill_at(skein, call, file, number), numbers))
        check(f"kills at {call} of {file} took place", rounds > 0, f"{rounds} rounds")
    return 1 if fails else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]) if len(sys.argv) == 2 else __doc__)
