"""Debian machines under qemu, on a bridge in a network namespace that has no way out."""

import os
import shlex
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

NETNS = "skein-machines"
IN_LAN = ["nsenter", f"--net=/run/netns/{NETNS}"]
ACCELERATOR = os.environ.get("SKEIN_QEMU_ACCEL", "tcg")
# An emulated machine can be too slow to renew a lease or to start a container in time. Its clocks therefore run this many times slower than
# the host's, which to its programs is a faster processor. Time limits are in the machines' seconds.
SLOWDOWN = int(os.environ.get("SKEIN_QEMU_SLOWDOWN", "4")) if ACCELERATOR == "tcg" else 1
STARTED = time.time()
# Under emulation a boot takes minutes.
LIMIT_S = 400
# The pause between two looks doubles from the first to the last. A look every few seconds leaves ARM64 no time to start a container.
FIRST_PAUSE_S = 3
LAST_PAUSE_S = 20
# Under emulation these are expensive, and so is probing for KVM.
QUICK = ("mitigations=off", "damon_stat.enabled=N", "init_on_alloc=0")


class Failure(Exception):
    """Something that should hold does not."""


def ensure(holds: object, otherwise: object) -> None:
    if not holds:
        raise Failure(str(otherwise))


def machine_time() -> float:
    """What the machines' clocks show, in seconds since 1970."""
    return STARTED + (time.time() - STARTED) / SLOWDOWN


def slowed_clocks() -> list[str]:
    """The prefix that runs qemu on the machines' time."""
    if SLOWDOWN == 1:
        return []
    now = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(machine_time()))
    # The dynamic linker expands $LIB. The program faketime would keep qemu as a child, which a power cut must end.
    return ["env", "LD_PRELOAD=/usr/$LIB/faketime/libfaketimeMT.so.1", f"FAKETIME=@{now} x{1 / SLOWDOWN}"]


def run(*command: str | Path, stdin: bytes = b"", env: dict[str, str] | None = None, limit_s: int = LIMIT_S) -> str:
    """What a command that must succeed prints."""
    words = [str(word) for word in command]
    timeout, variables = limit_s * SLOWDOWN, os.environ | (env or {})
    try:
        ended = subprocess.run(words, input=stdin, capture_output=True, timeout=timeout, env=variables, check=False)
    except subprocess.TimeoutExpired as error:
        raise Failure(f"{words[-1]}: no end after {limit_s} s") from error
    printed = ended.stdout.decode(errors="replace").strip()
    ensure(ended.returncode == 0, f"{shlex.join(words[-3:])}: {printed} {ended.stderr.decode(errors='replace')}")
    return printed


def eventually(what: str, look: Callable[[], T]) -> T:
    """Tries until `look` raises no failure."""
    deadline = machine_time() + LIMIT_S
    pause_s = FIRST_PAUSE_S
    while True:
        try:
            return look()
        except Failure as failure:
            if machine_time() > deadline:
                raise Failure(f"{what} did not come in {LIMIT_S} s: {failure}") from failure
        time.sleep(pause_s)
        pause_s = min(pause_s * 2, LAST_PAUSE_S)


class Machine:
    """One machine, whose disk begins as a copy of the image's."""

    EMULATOR = ("qemu-system-x86_64", "-cpu", "qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt,+aes,+pclmulqdq", "-m", "1536")
    SERIAL_PORT = "ttyS0"

    def __init__(self, number: int, image: Path, folder: Path) -> None:
        self.number, self.image, self.folder = number, image, folder
        self.name, self.address = f"vm{number}", f"10.98.0.{number}"
        self.processors = 1
        self.console = folder / f"{self.name}.console"
        self.process: subprocess.Popen[bytes] | None = None
        run("cp", "--sparse=always", image / "base.img", self.file("img"))

    def file(self, extension: str) -> Path:
        return self.folder / f"{self.name}.{extension}"

    def accelerator(self) -> str:
        return ACCELERATOR

    def switch_on(self, *kernel_words: str, without_modules: Sequence[str] = ()) -> None:
        words = ["root=/dev/vda rw systemd.show_status=1", *QUICK, f"console={self.SERIAL_PORT}", f"systemd.hostname={self.name}"]
        blocked = ",".join(["kvm_amd", "kvm", *without_modules])
        options = {
            "-accel": self.accelerator(),
            "-smp": str(self.processors),
            "-display": "none",
            "-serial": f"file:{self.console}",
            "-monitor": f"unix:{self.file('monitor')},server,nowait",
            "-kernel": str(self.image / "kernel"),
            "-initrd": str(self.image / "initrd"),
            "-append": " ".join([*words, f"module_blacklist={blocked}", *kernel_words]),
            # A power cut ends qemu, not its host. So the guest loses what it has not written, and nothing that it has flushed.
            "-drive": f"file={self.file('img')},format=raw,if=virtio,cache=unsafe",
            "-netdev": f"tap,id=lan,ifname=tap{self.number},script=no,downscript=no",
            "-device": f"virtio-net-pci,netdev=lan,mac=52:54:00:00:00:0{self.number},romfile=",
        }
        flags = [word for pair in options.items() for word in pair]
        self.process = subprocess.Popen([*IN_LAN, *slowed_clocks(), *self.EMULATOR, "-no-reboot", "-device", "virtio-rng-pci", *flags])

    def await_login(self) -> None:
        eventually(f"the login at {self.name}", lambda: self.sh("true"))

    def sh(self, script: str, stdin: bytes = b"", limit_s: int = LIMIT_S) -> str:
        """Runs a script as root. All scripts share one connection, since a login is slow."""
        options = ["StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "ConnectTimeout=30", "ServerAliveInterval=30"]
        options += ["ControlMaster=auto", f"ControlPath={self.file('ssh')}", "ControlPersist=600"]
        flags = [f"-o{option}" for option in options]
        login = ["ssh", "-q", "-i", self.image / "key", *flags, f"root@{self.address}"]
        return run(*IN_LAN, *login, f"set -e; {script}", stdin=stdin, limit_s=limit_s)

    def plug_in(self, disk: Path) -> None:
        """Adds a disk to the running machine, as /dev/vdb."""
        with socket.socket(socket.AF_UNIX) as monitor:
            monitor.connect(str(self.file("monitor")))
            monitor.sendall(
                f"drive_add 0 if=none,id=late,format=raw,cache=unsafe,file={disk}\ndevice_add virtio-blk-pci,drive=late\n".encode()
            )
            eventually("the disk", lambda: self.sh("test -b /dev/vdb"))

    def break_disk(self) -> None:
        """Takes the file away from under the disk that was plugged in, so that each request to it fails."""
        with socket.socket(socket.AF_UNIX) as monitor:
            monitor.connect(str(self.file("monitor")))
            monitor.sendall(b"drive_del late\n")
            eventually("an error", lambda: self.sh("! dd if=/dev/vdb of=/dev/null iflag=direct count=8"))

    def shut_down(self) -> float:
        """Reboots as far as the reset. Returns how many seconds that took."""
        assert self.process
        begun = machine_time()
        self.sh("systemctl --no-block reboot")
        try:
            self.process.wait(LIMIT_S * SLOWDOWN)
        except subprocess.TimeoutExpired as error:
            raise Failure(f"{self.name} does not go down: {self.console.read_text(errors='replace')[-2000:]}") from error
        self.cut_power()
        return machine_time() - begun

    def cut_power(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
        subprocess.run(["ssh", "-q", f"-oControlPath={self.file('ssh')}", "-O", "exit", self.address], check=False, capture_output=True)


class Arm64Machine(Machine):
    """With the processor of a Raspberry Pi 5, and the memory of its smallest model."""

    EMULATOR = ("qemu-system-aarch64", "-machine", "virt", "-cpu", "cortex-a76", "-m", "1024")
    SERIAL_PORT = "ttyAMA0"

    def accelerator(self) -> str:
        return "tcg"


@contextmanager
def lan(image: Path, folder: Path, arm64_image: Path | None) -> Iterator[tuple[Machine, Machine]]:
    """Two machines that are switched off. The second is ARM64 if an image for that is given."""
    machines = Machine(1, image, folder), Arm64Machine(2, arm64_image, folder) if arm64_image else Machine(2, image, folder)
    run("ip", "netns", "add", NETNS)
    try:
        commands = ["link add br0 type bridge", "addr add 10.98.0.100/24 dev br0", "link set br0 up", "link set lo up"]
        for machine in machines:
            commands += [f"tuntap add tap{machine.number} mode tap", f"link set tap{machine.number} master br0 up"]
        run("ip", "-n", NETNS, "-batch", "-", stdin="\n".join(commands).encode())
        yield machines
    finally:
        for machine in machines:
            machine.cut_power()
        run("ip", "netns", "del", NETNS)
