"""A guest: one QEMU process that emulates its processor, so that no machine is too plain for it."""

from __future__ import annotations

import contextlib
import socket
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from ops.soft_roce.device import MTU
from ops.soft_roce.kernel import Kernel

MEMORY_MIB = 3072
TRANSLATED_MIB = 512
"""Room for translated code; with less, Python's is translated again and again."""
CORES = 2
END_LIMIT_S = 30.0
HARDWARE_ADDRESSES = {"cluster": "52:54:00:00:{:02x}:01", "client": "52:54:00:00:{:02x}:02"}
"""Of each part, by the number of the wire."""
KERNEL_OPTIONS = (
    "console=ttyS0 quiet panic=-1 mitigations=off nokaslr tsc=reliable random.trust_cpu=on "
    # At the same addresses, a new process finds the code that was translated for the last.
    "norandmaps init_on_alloc=0"
)
PROCESSOR = "max,-erms,-fsrm,-la57"
"""Without what is slow to emulate: copies byte by byte, and a fifth level of page tables."""


@dataclass(frozen=True, slots=True)
class Images:
    """What every guest boots from; guests only read it."""

    kernel: Kernel
    system: Path
    project: Path


class Guest:
    """Starts with `start`; ends by itself when it has played its part."""

    def __init__(self, images: Images, part: str, exchange: Path, limit_s: float) -> None:
        self.console = exchange / f"{part}.console"
        self._images = images
        self._part = part
        self._exchange = exchange
        self._limit_s = limit_s
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, wires: Sequence[socket.socket] = (), keep: bool = False) -> None:
        """Boots it. wires: its ends of cables to another guest. keep: a shell on this terminal
        when it has played its part."""
        command = self._command(wires, keep)
        self._process = subprocess.Popen(
            command,
            stdin=None if keep else subprocess.DEVNULL,
            pass_fds=[wire.fileno() for wire in wires],
        )

    @property
    def running(self) -> bool:
        """Whether it has not ended yet."""
        return self._process is not None and self._process.poll() is None

    def wait(self, seconds: float) -> None:
        """Returns when it has ended, or after so long."""
        if self._process is not None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(seconds)

    def kill(self) -> None:
        """Ends it at once, if it runs."""
        if self._process is not None and self._process.poll() is None:
            self._process.kill()
            self._process.wait(END_LIMIT_S)

    def last_words(self, lines: int = 15) -> str:
        """The end of what it printed."""
        if not self.console.exists():
            return "(nothing)"
        return "\n".join(self.console.read_text(errors="replace").splitlines()[-lines:])

    def _command(self, wires: Sequence[socket.socket], keep: bool) -> list[str]:
        told = f"RIG_PART={self._part} RIG_LIMIT_S={self._limit_s:g}" + (
            " RIG_KEEP=1" if keep else ""
        )
        console = f"file,id=console,path={self.console}"
        if keep:
            console = f"stdio,id=console,signal=off,logfile={self.console}"
        return [
            *("setpriv", "--pdeathsig", "KILL"),  # a guest never outlives its rig
            *("qemu-system-x86_64", "-nodefaults", "-no-user-config", "-no-reboot"),
            *("-machine", "q35", "-cpu", PROCESSOR, "-smp", str(CORES), "-m", str(MEMORY_MIB)),
            *("-accel", f"tcg,thread=multi,tb-size={TRANSLATED_MIB}", "-display", "none"),
            *("-chardev", console, "-serial", "chardev:console"),
            *("-kernel", str(self._images.kernel.image)),
            *("-initrd", str(self._images.kernel.first_root)),
            *("-append", f"{KERNEL_OPTIONS} {told}"),
            *_disk("system", self._images.system),
            *_disk("project", self._images.project),
            *("-virtfs", f"local,path={self._exchange},mount_tag=exchange,security_model=none"),
            *_cables(wires, self._part),
        ]


def _disk(name: str, image: Path) -> list[str]:
    drive = f"id={name},file={image},format=raw,if=none,readonly=on,cache=unsafe"
    return ["-drive", drive, "-device", f"virtio-blk-pci,drive={name}"]


def _cables(wires: Sequence[socket.socket], part: str) -> Iterator[str]:
    for number, wire in enumerate(wires):
        address = HARDWARE_ADDRESSES[part].format(number)
        yield from ("-netdev", f"socket,id=wire{number},fd={wire.fileno()}")
        yield from ("-device", f"virtio-net-pci,netdev=wire{number},host_mtu={MTU},mac={address}")


@contextlib.contextmanager
def cable() -> Iterator[tuple[socket.socket, socket.socket]]:
    """A virtual wire for two guests; each keeps its end, whoever made it lets go of both."""
    first, second = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    with first, second:
        yield first, second
