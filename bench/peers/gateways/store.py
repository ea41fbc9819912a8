"""The interface of the systems that are compared, and the sampling that both parts share."""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Self, TypeVar

import numpy as np

from bench.cpu import cpu_seconds
from bench.figure import Bound, Figure
from bench.peers.gateways.s3_client import Endpoint
from tests.support.servers import start_server

BUCKET = "bench"
HOLDFAST = "holdfast"
UNSYNCED = "seaweedfs-unsynced"
"""Acknowledges writes that are not on the disk, so no bound on writes refers to it."""
TIMEOUT_S = 900

T = TypeVar("T")


@dataclass(frozen=True)
class Measurement:
    """The rate of one sample, and the processor seconds that each process took per unit."""

    rate: float
    cpu_s: Mapping[str, float]


Results = Mapping[str, Mapping[str, Sequence[Measurement]]]
"""The samples by load and by store."""


class Node:
    """One node of a system, with its files in a temporary folder. Use it in a with statement."""

    def __init__(self) -> None:
        self.stack = ExitStack()
        self.folder = Path(self.stack.enter_context(tempfile.TemporaryDirectory(prefix="peer-")))
        self.usable_at_s = 0.0
        """The monotonic time before which the system may refuse writes although it listens."""
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, Exception):
            for log in self.folder.glob("*.log"):
                error.add_note(f"{log.name} ends with:\n{log.read_text(errors='replace')[-2000:]}")
        self.stack.close()

    def wait_until_usable(self) -> None:
        """Call it once all stores have been started, so that their waits overlap."""
        time.sleep(max(0, self.usable_at_s - time.monotonic()))

    def spawn(
        self,
        name: str,
        command: Sequence[object],
        is_ready: Callable[[], bool],
        environment: Mapping[str, str] = {},
    ) -> subprocess.Popen[bytes]:
        """Starts a process that ends with the store. Its home is the store's folder."""
        environment = {"HOME": str(self.folder), **environment}
        with (self.folder / f"{name}.log").open("ab") as log:
            process = self._processes[name] = start_server(command, is_ready, environment, log)
        self.stack.callback(process.wait, TIMEOUT_S)
        self.stack.callback(process.kill)
        return process

    def pids(self) -> dict[str, int]:
        """Returns the running processes by name."""
        return {name: it.pid for name, it in self._processes.items() if it.poll() is None}

    def sample(self, load: Callable[[], tuple[float, float]]) -> Measurement:
        """Runs a load that returns an amount and its seconds."""
        os.sync()  # No store pays for what another one has left unwritten.
        before = self._cpu_seconds()
        amount, seconds = load()
        used = {name: (now - before[name]) / amount for name, now in self._cpu_seconds().items()}
        return Measurement(amount / seconds, used)

    def _cpu_seconds(self) -> dict[str, float]:
        times = os.times()
        client = time.process_time() + times.children_user + times.children_system
        return {name: cpu_seconds(pid) for name, pid in self.pids().items()} | {"client": client}


class Store(Node, ABC):
    """An object store."""

    @abstractmethod
    def serve_s3(self) -> Endpoint:
        """Starts the system, without a bucket."""


class MountableStore(Store):
    """A system that can also be mounted."""

    @abstractmethod
    def serve_files(self) -> None:
        """Starts the system, with an empty file system."""

    @abstractmethod
    def start_mount(self, directory: Path, *options: str) -> subprocess.Popen[bytes]:
        """Mounts the file system with an empty cache, and with further options of its command."""

    def drop_caches(self) -> None:
        """Leaves no file data in the memory of the servers or in the page cache."""
        os.sync()
        for path in self.folder.rglob("*"):
            if path.is_file():
                with path.open("rb") as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    @contextmanager
    def mounted(self, *options: str) -> Iterator[Path]:
        """Yields the directory of a new mount."""
        directory = Path(tempfile.mkdtemp(prefix="peer-mount-"))
        try:
            process = self.start_mount(directory, *options)
            try:
                yield directory
            finally:
                subprocess.run(("umount", "--lazy", directory), check=True, timeout=TIMEOUT_S)
            process.wait(TIMEOUT_S)
        finally:
            directory.rmdir()


def in_turns(
    beds: Mapping[str, T], rounds: int, take: Callable[[T], Mapping[str, Measurement]]
) -> Results:
    """Takes the samples of one store after another. Each round begins with another store."""
    names = list(beds)
    results: defaultdict[str, dict[str, list[Measurement]]]
    results = defaultdict(lambda: {name: [] for name in names})
    for turn in range(rounds):
        first = turn % len(names)
        for name in [*names[first:], *names[:first]]:
            for load, measurement in take(beds[name]).items():
                results[load][name].append(measurement)
    return dict(results)


def rate_text(rate: float, is_bytes: bool) -> str:
    """Formats a rate of bytes or of operations."""
    return f"{rate / 1e6:.0f} MB/s" if is_bytes else f"{rate:.0f}/s"


def compare(
    name: str,
    samples: Mapping[str, Sequence[Measurement]],
    peers: Sequence[str],
    bound: Bound | None,
    is_bytes: bool,
    ours: str = HOLDFAST,
) -> Figure:
    """Divides Holdfast's rates, round by round, by those of the peer with the best median."""
    rates = {store: np.array([it.rate for it in samples[store]]) for store in (ours, *peers)}
    medians = {store: float(np.median(values)) for store, values in rates.items()}
    ratios = rates[ours] / rates[max(peers, key=medians.__getitem__)]
    beside = {store: rate_text(median, is_bytes) for store, median in medians.items()}
    return Figure(name, "", ratios.tolist(), bound, beside)
