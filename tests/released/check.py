#!/usr/bin/env python3
"""What any release stored, and what the last one offered, must go on working: check.py [--stored] SKEIN [RELEASE ...]

Checks the program SKEIN against the named release folders here, or against all. Needs root, kubectl, FUSE, loop devices,
e2fsprogs and libfaketime. README.md says what is checked. --stored, for a slow machine, checks only stored data, one part at a time.
"""

import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

# A run must leave nothing in the source tree.
sys.dont_write_bytecode = True
import apps
import interface
import recovery
import store
import volumes
import witness
from bench import HERE, LAST_RELEASE, RELEASES, Bench, failures, isolated

# Each part, and the file that a release has if the part applies to it. The slowest come first.
PARTS = {
    "recovery": (recovery.check_recovery, "recovery.json"),
    "witness": (witness.check_witness, "witness.tar.gz"),
    "volumes": (volumes.check_volumes, "volumes.tar.gz"),
    "apps": (apps.check_apps, "apps.tar.gz"),
    "backup": (volumes.check_backup, "backup.tar.gz"),
    "store": (store.check_store, "data.tar.gz"),
    "settings": (interface.check_settings, "settings.txt"),
    "names": (interface.check_names, "flags.txt"),
}
# Every release has these, so a lost file must fail its part instead of skipping it.
ALWAYS = {"store", "settings"}
STORED = {"recovery", "witness", "volumes", "apps", "backup", "store"}
# Parts mostly wait for elections, but too many daemons at once would disturb the tests that run beside this one.
PARTS_AT_ONCE = 4


def releases_of(part: str, releases: list[str]) -> list[str]:
    """The releases that a part applies to."""
    file = PARTS[part][1]
    if part == "names":
        return [name for name in releases if name == LAST_RELEASE.name]
    if part == "settings":
        # This part reads no other file, so it would only repeat itself for a release that added no setting.
        return list({(HERE / name / file).read_text(): name for name in releases}.values())
    return [name for name in releases if part in ALWAYS or (HERE / name / file).exists()]


def run_part(skein: Path, release: str, part: str) -> tuple[bool, str]:
    """Runs one part in namespaces of its own. Returns whether it passed, and its report."""
    with tempfile.TemporaryDirectory(prefix="released-") as work:
        command = isolated(sys.executable, HERE / "check.py", "--part", part, skein, work, release)
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    return done.returncode == 0, done.stdout


def main(skein: Path, asked: list[str], only_stored: bool = False) -> int | str:
    if unknown := set(asked) - set(RELEASES):
        return f"no such release: {' '.join(sorted(unknown))}; there are: {' '.join(RELEASES)}"
    releases = sorted(set(asked or RELEASES))
    jobs = [(release, part) for part in PARTS if part in STORED or not only_stored for release in releases_of(part, releases)]
    failed = []
    with ThreadPoolExecutor(1 if only_stored else PARTS_AT_ONCE) as pool:
        results = {job: pool.submit(run_part, skein, *job) for job in jobs}
        for release, part in sorted(jobs):
            passed, report = results[release, part].result()
            print(f"== {release}: {part}\n{report}", end="", flush=True)
            if not passed:
                failed.append(f"{release}: {part}")
    print(f"failed: {'; '.join(failed)}" if failed else "all that was released goes on working")
    return 1 if failed else 0


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["--part", part, skein, work, release]:
            PARTS[part][0](Bench(Path(skein), Path(work)), HERE / release)
            sys.exit(1 if failures else 0)
        case ["--stored", skein, *asked]:
            sys.exit(main(Path(skein).resolve(), asked, only_stored=True))
        case [skein, *asked] if not skein.startswith("-"):
            sys.exit(main(Path(skein).resolve(), asked))
        case _:
            sys.exit(__doc__)
