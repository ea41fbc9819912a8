"""Replays agents' sessions on a KV store while each of its nodes restarts in turn.

It imports nothing of Holdfast, because a peer runs it in its own environment.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

import numpy as np
import numpy.typing as npt

from bench.agent_sessions import agent_requests

NODES = 8
NODE_MIB = 64
BLOCK_BYTES = 16 << 10
PROMPT_BLOCKS_MAX = 8192
_COARSENESS = 4
_WARM_UP_SHARE = 0.4
"""The share of the requests that fill the cache before the first node stops. They do not count."""

Words = npt.NDArray[np.uint64]


class Nodes(Protocol):
    """A store of `NODES` nodes, each with `NODE_MIB` of memory and no flash."""

    buffer: Words
    """[PROMPT_BLOCKS_MAX, BLOCK_BYTES / 8]: row i is the block at position i of a prompt."""

    def load(self, prompt: Sequence[int]) -> int:
        """Looks up a prompt, reads its stored prefix, and returns the length of that."""

    def save(self, prompt: Sequence[int], first: int) -> None:
        """Stores the prompt's blocks from position `first` on, as far as the store takes them."""

    def stop(self, node: int) -> None:
        """Stops a node gracefully."""

    def start(self, node: int) -> None:
        """Starts a node, and returns once it serves."""

    def wait_ready(self) -> None:
        """Waits until the store's documents allow the next node to stop."""


@dataclass(frozen=True)
class Counts:
    """The blocks of the counted requests."""

    usable: int
    """Those that were read as part of a prompt's prefix."""
    recomputed: int
    """Those that an earlier request had computed, and that had to be computed again."""


def replay(nodes: Nodes, *, restarts: bool, seed: int = 2) -> Counts:
    """Gives each node an equal part of the requests, and keeps it down for the first half of it."""
    prompts = [it.blocks for it in agent_requests(seed, coarseness=_COARSENESS)]
    warm_up = int(len(prompts) * _WARM_UP_SHARE)
    seen: set[int] = set()
    _serve(nodes, prompts[:warm_up], seen)
    half = (len(prompts) - warm_up) // (2 * NODES)
    parts = []
    for node in range(NODES):
        first = warm_up + 2 * node * half
        if restarts:
            nodes.stop(node)
        parts.append(_serve(nodes, prompts[first : first + half], seen))
        if restarts:
            nodes.start(node)
        parts.append(_serve(nodes, prompts[first + half : first + 2 * half], seen))
        nodes.wait_ready()
    return Counts(sum(it.usable for it in parts), sum(it.recomputed for it in parts))


def _serve(nodes: Nodes, prompts: Sequence[Sequence[int]], seen: set[int]) -> Counts:
    usable = recomputed = 0
    for prompt in prompts:
        found = serve(nodes, prompt)
        usable += found
        recomputed += len(seen.intersection(prompt[found:]))
        seen.update(prompt)
    return Counts(usable, recomputed)


def serve(nodes: Nodes, prompt: Sequence[int]) -> int:
    """Does what an engine does for a request, and returns the number of blocks that it loaded.
    Each block carries its id at both ends."""
    ends = nodes.buffer[: len(prompt), :: BLOCK_BYTES // 8 - 1]
    ids = np.array(prompt, np.uint64)[:, None]
    ends[:] = ~ids
    found = nodes.load(prompt)
    if not (ends[:found] == ids[:found]).all():
        raise RuntimeError("the store returned wrong bytes")
    if found < len(prompt):
        ends[found:] = ids[found:]
        nodes.save(prompt, found)
    return found
