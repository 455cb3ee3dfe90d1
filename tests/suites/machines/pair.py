"""What stories do with two machines that run the applications of parts.py."""

import json
from pathlib import Path
from typing import Any

from qemu import IN_LAN, Machine, ensure, eventually, run


class Pair:
    def __init__(self, machines: tuple[Machine, Machine], folder: Path, program: Path) -> None:
        self.machines, self.folder, self.program = machines, folder, program

    def kubectl(self, at: Machine, *arguments: str, stdin: bytes = b"") -> str:
        flags = [f"--kubeconfig={self.folder / 'kubeconfig'}", f"--server=https://{at.address}:7443", f"--cache-dir={self.folder}/cache"]
        return run(*IN_LAN, "kubectl", *flags, *arguments, stdin=stdin, limit_s=90)

    def pod(self, app: str, on: Machine) -> Any:
        pods = json.loads(self.kubectl(on, "get", "pods", "-l", f"app={app}", "-o", "json"))["items"]
        here = [pod for pod in pods if pod["spec"].get("nodeName") == on.name and pod["status"]["phase"] == "Running"]
        ensure(here, f"no pod of {app} runs on {on.name}")
        return here[0]

    def in_pod(self, app: str, on: Machine, script: str) -> str:
        return self.kubectl(on, "exec", self.pod(app, on)["metadata"]["name"], "--", "sh", "-c", script)

    def other(self, machine: Machine) -> Machine:
        return self.machines[2 - machine.number]

    def settle(self) -> Machine:
        """Waits until both machines say that all is well and the volume has two in-sync replicas. Returns its primary."""
        for machine in self.machines:
            eventually(f"all well at {machine.name}", lambda machine=machine: machine.sh("skein status --wait 30s"))

        def holder() -> Machine:
            why = self.machines[0].sh("skein why pvc/data")
            ensure(why.count(" is in sync.") == 2 and "it is mounted" in why, why)
            return next(machine for machine in self.machines if f"{machine.name} is its primary" in why)

        return self.commits(eventually("two in-sync replicas", holder))

    def commits(self, on: Machine) -> Machine:
        count = "cat /srv/acks/rows 2>/dev/null | wc -l"
        before = on.sh(count)
        eventually(f"a commit on {on.name}", lambda: ensure(on.sh(count) != before, self.kubectl(on, "get", "pods", "-o", "wide")))
        return on

    def count_commits(self) -> int:
        """Checks that the database has each row that was acknowledged, and that none was acknowledged twice."""
        holder = self.settle()
        rows = [row for machine in self.machines for row in machine.sh("cat /srv/acks/rows 2>/dev/null || true").replace("\0", "").split()]
        stored = self.in_pod("db", holder, "sqlite3 -cmd '.timeout 20000' /data/db 'pragma integrity_check; select n from commits'").split()
        ensure(stored[0] == "ok" and len(set(rows)) == len(rows) and set(rows) <= set(stored), f"acknowledged {rows}, stored {stored}")
        return len(rows)

    def pods_meet(self) -> None:
        """Each machine's pod reaches the other's, a Service by its name, and the API."""
        for machine in self.machines:
            peer = self.other(machine)

            def look(machine: Machine = machine, peer: Machine = peer) -> None:
                address = self.pod("web", peer)["status"]["podIP"]
                script = f"timeout 20 wget -qO- http://{address}:8080 && timeout 20 wget -qO /dev/null http://web:8080 && "
                answer = self.in_pod("web", machine, script + "nc -w 10 $KUBERNETES_SERVICE_HOST $KUBERNETES_SERVICE_PORT </dev/null")
                ensure(answer == peer.name, answer)

            eventually(f"the pod network from {machine.name}", look)
