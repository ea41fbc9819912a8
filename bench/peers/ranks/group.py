"""Starts the eight ranks of a system on the host, and measures what they load."""

from __future__ import annotations

import json
import os
import select
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from bench.limited_link import LimitedLink
from bench.peers.gateways.store import Node
from bench.peers.kv.comparison import ENVIRONMENT
from bench.peers.ranks.worker import TIMEOUT_S

LINK_BYTES_PER_S = 125e6
"""1 Gbit/s. Two cores can copy what arrives to eight processes several times as fast."""
ROUNDS_MAX = 5
"""Samples that a link decides vary little."""


@dataclass(frozen=True)
class Load:
    """One load by all ranks."""

    bytes_per_s: float
    """The stored bytes, divided by the time until the last rank had them."""
    fetched: float
    """The bytes that crossed the link, divided by the stored ones."""


class Group:
    """The ranks of `bench.peers.ranks.worker`. They end with `node`, which also keeps their log."""

    def __init__(
        self,
        node: Node,
        link: LimitedLink,
        prefix: Path,
        kind: str,
        settings: Mapping[str, object],
        environment: Mapping[str, str] = {},
    ) -> None:
        """`prefix` is the Python environment, and `kind` the ranks' class as MODULE:CLASS."""
        self._link, self._kind = link, kind
        command = [str(prefix / "bin/python"), "-m", "bench.peers.ranks.worker"]
        with link.on_host(), (node.folder / f"{kind}.log").open("ab") as log:
            self._process = subprocess.Popen(
                [*command, f"bench.peers.ranks.{kind}", json.dumps(settings)],
                cwd=node.folder,
                env={**os.environ, **ENVIRONMENT, "OMP_NUM_THREADS": "1", **environment},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                start_new_session=True,
            )
        node.stack.enter_context(self._process)
        node.stack.callback(os.killpg, self._process.pid, signal.SIGKILL)
        self._results()

    def call(self, method: str, *arguments: object) -> list[Any]:
        """Calls a method on all ranks at once, and returns their results."""
        print(json.dumps([method, *arguments]), file=self._process.stdin, flush=True)
        return self._results()

    def load(self, stored_bytes: int, *arguments: object) -> Load:
        """Measures a call of `load`, whose bytes must be new to the host."""
        before, began_s = self._link.bytes_to_host(), time.perf_counter()
        self.call("load", *arguments)
        seconds = time.perf_counter() - began_s
        fetched = (self._link.bytes_to_host() - before) / stored_bytes
        if fetched < 1:
            raise RuntimeError(f"only {fetched:.0%} of what {self._kind} loaded crossed the link")
        return Load(stored_bytes / seconds, fetched)

    def _results(self) -> list[Any]:
        output = self._process.stdout
        assert output is not None
        line = output.readline() if select.select([output], [], [], TIMEOUT_S)[0] else ""
        if not line:
            raise RuntimeError(f"{self._kind} failed or took more than {TIMEOUT_S:g} s")
        return list(json.loads(line))


def median_rate(loads: Sequence[Load]) -> float:
    """Returns the median in bytes per second."""
    return float(np.median([load.bytes_per_s for load in loads]))


def describe(loads: Sequence[Load], limit: float) -> str:
    """Returns the median share of the link's limit, and how often the bytes crossed the link."""
    fetched = np.median([load.fetched for load in loads])
    return f"{median_rate(loads) / limit:.2f} of the link, fetched {fetched:.2f} times"
