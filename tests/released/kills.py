#!/usr/bin/env python3
"""Kills a daemon during its first start on each release's data, and checks that no object is lost.

The daemon migrates its data directory in that start. A first run under strace counts the steps in which it changes the directory.
Each round then kills the daemon after another of those steps, starts it again, and compares all objects: alone, and with its peer.
Needs root, strace and kubectl.
"""

import argparse
import itertools
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

# A run must leave nothing in the source tree.
sys.dont_write_bytecode = True
import store
from bench import HERE, PATIENCE_S, RELEASES, Bench, check, failures, isolated

# The calls that end a step. `?` allows for those that an architecture lacks.
SLOW_CALLS = "fsync,fdatasync,ftruncate,fallocate,?rename,?renameat,renameat2,?unlink,unlinkat"
# Each of them waits this long, so that a kill arrives before the next.
DELAY = "10ms"
# How long a start lasts after the daemon first accepts connections. It raises the stored level within about three seconds.
START_DURATION_S = 5
RELEASES_AT_ONCE = 3


@contextmanager
def fresh_data(skein: Path, release: Path) -> Iterator[Bench]:
    with tempfile.TemporaryDirectory(prefix="released-") as work:
        bench = Bench(skein, Path(work))
        bench.unpack(release / "data.tar.gz")
        try:
            yield bench
        finally:
            bench.kill(*bench.daemons)


def read_steps(trace: Path) -> list[str]:
    """The calls that have changed the data directory. A run of equal calls is one step, because filling the log takes 512 writes."""
    calls = re.findall(r"(?m)^\d+ +(\w+)\(.*?/n1(/[^>\"]*)?[>\"]", trace.read_text())
    return [f"{call} of n1{file}" for (call, file), _ in itertools.groupby(calls)]


def kill_first_start(bench: Bench, step_count: int) -> list[str]:
    """Starts n1, and kills it after so many steps or at the end of its start. Returns the steps that it took."""
    trace = bench.work / "trace"
    trace.touch()
    options = ["--daemonize", "--follow-forks", "--decode-fds=path", "--successful-only", "--string-limit=0", f"--output={trace}"]
    calls = [f"--trace={SLOW_CALLS},write,pwrite64", f"--inject={SLOW_CALLS}:delay_enter={DELAY}"]
    bench.wrapper = ["strace", *options, *calls]
    daemon = bench.start_stored(1)
    bench.wrapper = []
    deadline, size = time.monotonic() + PATIENCE_S, 0
    while daemon.poll() is None and time.monotonic() < deadline:
        previous_size, size = size, trace.stat().st_size
        if size > previous_size and len(read_steps(trace)) >= step_count:
            break
        if (bench.work / "n1/skein.sock").exists():
            deadline = min(deadline, time.monotonic() + START_DURATION_S)
        time.sleep(0.002)
    if daemon.poll() is not None:
        check("the daemon runs until it is killed", False, bench.log("n1")[-500:])
    bench.kill("n1")
    return read_steps(trace)


def check_round(bench: Bench, release: Path, step_count: int) -> None:
    steps = kill_first_start(bench, step_count)
    if not steps:
        check("the daemon changes its data directory", False, bench.log("n1")[-500:])
        return
    what = f"killed after step {len(steps)}, {steps[-1]}"
    before = store.written(release / "all.json")
    # Alone first, because a peer would give the node whatever it lost.
    bench.start_stored(1)
    if not bench.check_ready(f"{what}: n1 starts alone", "n1"):
        return
    store.check_objects(bench, 1, release, before, "n1 alone")
    bench.start_stored(2)
    if not check("the nodes find each other", bench.is_ready("n2") and bench.has_majority("n2"), bench.log("n2")[-500:]):
        return
    synced = bench.cli("n1", "sync")
    check("they reach the same state", synced.returncode == 0, synced.stdout + synced.stderr)
    for number in (1, 2):
        store.check_objects(bench, number, release, before, f"n{number} together")


def check_release(skein: Path, release: Path, kills: int) -> None:
    with fresh_data(skein, release) as bench:
        total = len(kill_first_start(bench, sys.maxsize))
        if not check(f"the first start takes {total} steps", total > 0 and not failures, bench.log("n1")[-500:]):
            return
    # The middles of equal parts.
    for step_count in sorted({1 + (2 * index + 1) * total // (2 * kills) for index in range(kills)}):
        with fresh_data(skein, release) as bench:
            check_round(bench, release, step_count)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kills", type=int, default=10, help="the kills for each release, at most one for each step (default: 10)")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("skein", type=Path, help="the program to test")
    parser.add_argument("releases", nargs="*", default=RELEASES, help="the releases' folders (default: all)")
    args = parser.parse_args()
    if args.kills < 1:
        parser.error("--kills must be at least 1")
    if unknown := set(args.releases) - set(RELEASES):
        parser.error(f"no such release: {' '.join(sorted(unknown))}; there are: {' '.join(RELEASES)}")
    if args.inside:
        check_release(args.skein, HERE / args.releases[0], args.kills)
        return 1 if failures else 0

    def run(release: str) -> subprocess.CompletedProcess[str]:
        command = isolated(sys.executable, __file__, "--inside", f"--kills={args.kills}", args.skein.resolve(), release)
        return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)

    failed = []
    with ThreadPoolExecutor(RELEASES_AT_ONCE) as pool:
        for release, result in zip(args.releases, pool.map(run, args.releases), strict=True):
            print(f"== {release}\n{result.stdout}", end="", flush=True)
            if result.returncode != 0:
                failed.append(release)
    print(f"failed: {' '.join(failed)}" if failed else "no kill lost an object")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
