"""Eight ranks of one system, run by the Python of that system's environment.

    python -m bench.peers.ranks.worker MODULE:CLASS SETTINGS

Each line of the input is a method's name and its arguments as JSON. All ranks call it at once, and
one line with their results follows. The ranks are forked, so the imports are paid for only once.
"""

from __future__ import annotations

import json
import multiprocessing
import os
import pkgutil
import sys
import zlib
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from multiprocessing.connection import Connection
from multiprocessing.synchronize import Barrier
from typing import Any

import numpy as np
from numpy.typing import NDArray

RANKS = 8
TIMEOUT_S = 300.0
LAYERS, LATENT, BLOCK_TOKENS = 61, 576, 64
"""The KV cache of DeepSeek-V3, in 16-bit values. Every rank holds all of it."""
PAGE_BYTES = BLOCK_TOKENS * LATENT * 2
BLOCK_BYTES = LAYERS * PAGE_BYTES
BLOCKS = 16
PROMPT_BYTES = BLOCKS * BLOCK_BYTES


@dataclass(frozen=True)
class Place:
    """A rank's number, the system's settings, and a barrier of all ranks."""

    rank: int
    settings: dict[str, Any]
    barrier: Barrier


class KvRank(ABC):
    """A rank whose cache has room for one prompt. Prompts are named by numbers."""

    def __init__(self, place: Place, cache: NDArray[np.uint8]) -> None:
        self.place, self.cache = place, cache
        cache[:] = 0

    def store(self, prompt: int) -> int | None:
        """The first rank stores a prompt of random bytes, and returns their checksum."""
        if self.place.rank:
            return None
        self.cache[:] = np.frombuffer(np.random.default_rng(prompt).bytes(PROMPT_BYTES), np.uint8)
        self.save(prompt)
        return self.take_checksum()

    def take_checksum(self) -> int:
        """Returns the CRC-32 of the cache, and empties it."""
        checksum = zlib.crc32(self.cache.data)
        self.cache[:] = 0
        return checksum

    @abstractmethod
    def save(self, prompt: int) -> None:
        """Stores the cache as this prompt."""

    @abstractmethod
    def load(self, prompt: int) -> None:
        """Returns once the prompt is in the cache."""


def _serve(make: Callable[[Place], object], place: Place, pipe: Connection) -> None:
    rank = make(place)
    pipe.send(None)
    while True:
        method, *arguments = pipe.recv()
        pipe.send(getattr(rank, method)(*arguments))


def main() -> None:
    """Prints a first line once all ranks are ready, and ends as soon as one of them fails."""
    results = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)  # What a peer's library prints belongs in the log.
    make, settings = pkgutil.resolve_name(sys.argv[1]), json.loads(sys.argv[2])
    context = multiprocessing.get_context("fork")
    barrier, pipes = context.Barrier(RANKS, timeout=TIMEOUT_S), []
    for rank in range(RANKS):
        ours, theirs = context.Pipe()
        place = Place(rank, settings, barrier)
        context.Process(target=_serve, args=(make, place, theirs), daemon=True).start()
        theirs.close()
        pipes.append(ours)
    while True:
        print(json.dumps([pipe.recv() for pipe in pipes]), file=results)
        if not (line := sys.stdin.readline()):
            return
        for pipe in pipes:
            pipe.send(json.loads(line))


if __name__ == "__main__":
    main()
