"""Lets requests with a common prefix load it once, and share the engine's blocks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from holdfast.engines.vllm.scheduler.groups import KvGroup
from holdfast.engines.vllm.scheduler.record import EngineRequest

Adopt = Callable[[str, int, int, Sequence[bytes]], int]
"""`patches.adopt_cached_blocks`, bound to the engine's cache."""
_SHARE = 16
"""A request waits for another one's load only if it can use at least 1/N of it."""


class _Load(NamedTuple):
    request: Any
    shared: int
    """The tokens that a request must have in common with this one, to wait for its load."""
    end: int

    @property
    def is_running(self) -> bool:
        """Whether vLLM has yet to put the blocks into its prefix cache, or to give them up."""
        status = getattr(self.request, "status", None)
        return getattr(status, "name", None) == "WAITING_FOR_REMOTE_KVS"


class SharedLoads:
    """A request waits while another one loads its next blocks, and then finds them in the engine's
    prefix cache. The wait ends with that load, which has a deadline. If the load fails or its
    request is aborted, the first waiting request loads what is still missing."""

    def __init__(self, groups: Sequence[KvGroup], align: int, hash_tokens: int) -> None:
        self._full = [group for group in groups if group.kind == "full"]
        self._is_mixed = len(self._full) < len(groups)
        self._align = align
        self._hash_tokens = hash_tokens
        self.adopt: Adopt | None = None
        """None if the engine has no prefix cache, without which requests cannot share blocks."""
        self._loads: dict[bytes, list[_Load]] = {}
        """The asynchronous loads, by the hash of their first block."""

    def waits(self, request: EngineRequest, computed: int) -> bool:
        """Returns whether another request is loading the blocks after `computed` tokens."""
        for load in self._loads.get(self._hash(request, computed + self._align), ()):
            if load.is_running and self._agree(request, load, load.shared):
                if self._is_mixed and self._agree(request, load, load.end):
                    # vLLM caches a window or a state only where it expects prompts to branch.
                    load.request.shared_prefix_boundary = load.end
                return True
        return False

    def begin(self, request: EngineRequest, computed: int, end: int) -> dict[int, int]:
        """Notes an asynchronous load of the tokens from `computed` to `end`. Returns for each group
        how many of its first blocks need not be loaded, because the engine has them.

        vLLM's own hits end where it also has the windows and states. Beyond that, it may still have
        the blocks with full attention, which replace the request's empty ones here.
        """
        end -= end % self._align
        if self.adopt is None or end <= computed:
            return {}
        blocks = (end - computed) // self._align
        shared = computed + -(-blocks // _SHARE) * self._align if self._full else end
        first_hash = self._hash(request, computed + self._align)
        self._loads.setdefault(first_hash, []).append(_Load(request, shared, end))
        adopted = {}
        for group in self._full if self._is_mixed else ():
            size = group.block_tokens
            hashes = [self._hash(request, it) for it in range(computed + size, end + 1, size)]
            first = computed // size
            adopted[group.number] = self.adopt(request.request_id, group.number, first, hashes)
        return adopted

    def prune(self) -> None:
        """Forgets the loads that have ended."""
        self._loads = {
            first_hash: running
            for first_hash, loads in self._loads.items()
            if (running := [load for load in loads if load.is_running])
        }

    def _agree(self, request: EngineRequest, load: _Load, tokens: int) -> bool:
        """Returns whether a hit in the prefix cache can give `request` the load's first tokens."""
        is_equal = self._hash(request, tokens) == self._hash(load.request, tokens)
        return is_equal and tokens < request.num_tokens

    def _hash(self, request: EngineRequest, tokens: int) -> bytes:
        hashes, place = request.block_hashes, tokens // self._hash_tokens - 1
        return hashes[place] if place < len(hashes) else b""
