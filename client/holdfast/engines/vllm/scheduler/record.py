"""The scheduler side's state of one request."""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from holdfast.engines._core.hints import Hints
from holdfast.engines.vllm.scheduler.block_lookup import Lookup
from holdfast.engines.vllm.step import Adapter

_COUNTED_NAME = re.compile(r"renderer\d+-mm-\d+-")
"""vLLM's name for a media item that it did not hash. A separate front end can send it, too."""


class BoundaryState(NamedTuple):
    """A state that a forward leaves at the end of a prefix, and that stays as it is."""

    group: int
    block: int
    """Where it lies: the engine's block number."""
    tokens: int
    """Of the prefix."""


class EngineRequest(Protocol):
    """What is read of an engine's request; it belongs to the engine and changes under us."""

    request_id: str
    num_computed_tokens: int
    num_prompt_tokens: int
    lora_request: Any

    @property
    def num_tokens(self) -> int:
        """Tokens known: the prompt and what was generated."""

    @property
    def block_hashes(self) -> Sequence[bytes]:
        """One for each full block of known tokens."""

    @property
    def skip_reading_prefix_cache(self) -> bool:
        """Whether the request wants everything computed."""


def skips_reading(request: EngineRequest) -> bool:
    """Whether nothing may be loaded for `request`. vLLM 0.35 renamed the attribute."""
    if getattr(request.lora_request, "load_inplace", False):
        return True  # vLLM reads such an adapter again in every step, so it cannot be pinned.
    skips = getattr(request, "skip_reading_external_kv", None)
    return request.skip_reading_prefix_cache if skips is None else bool(skips)


@dataclass(frozen=True, slots=True)
class Hashing:
    """How the engine hashes a request's blocks."""

    tokens: int
    """Tokens of one block hash; every group's block is a whole multiple."""
    lookahead_tokens: int = 0
    """Tokens after a block that its hash also covers."""
    counts_media: bool = False
    """Whether media are named by a counter instead of by their contents."""

    def hashes_max(self, request: EngineRequest) -> int:
        """Returns how many of the request's hashes can identify KV outside of this process."""
        if getattr(request, "resumable", False):
            return 0  # vLLM replaces the last tokens of a streaming session, and their hashes.
        for item in getattr(request, "mm_features", None) or ():
            if self.counts_media or _COUNTED_NAME.search(item.identifier):
                return int(max(0, item.mm_position.offset - self.lookahead_tokens) // self.tokens)
        return sys.maxsize


@dataclass(slots=True)
class Record:
    """Kept from the request's arrival to its end."""

    request: EngineRequest
    arrived_at: float
    """Monotonic seconds."""
    saved: Counter[int] = field(default_factory=Counter)
    """By group, blocks from the first on that were looked at to be stored."""
    hashes_max: int = sys.maxsize
    """See `Hashing.hashes_max`."""
    lookup: Lookup | None = None
    waits: bool = False
    """Whether no lookup was possible when it was last tried, and one soon will be."""
    offered: tuple[int, int] | None = None
    """Tokens that the engine had itself, and tokens offered behind them."""
    loading: int = 0
    """Tokens being read; 0 once a worker has answered."""
    load_failed: bool = False
    """Whether one of its loads has failed."""
    loads: bool = True
    """False once no more of its blocks are offered to the engine."""
    scheduled: bool = False
    """Whether a step computed some of it since its last load began. Until then a worker may still
    be reading, into blocks that the engine counts as computed."""
    stopped: bool = False
    """Whether no more of its blocks are stored: behind a hole they would be of no use."""
    stores: bool = True
    """False if the request opted out of storing."""
    hints: Hints = field(default_factory=Hints)
    salt: bytes | None = None
    """Digest of the adapter's weights that its keys stand on; None without an adapter, and while
    it is not known yet."""
    asked_again: bool = False
    """Whether the lookup replaces one that was too old: its answer is taken however old."""

    @property
    def hashes(self) -> int:
        """The number of the request's block hashes, from the first on, that may be used as keys."""
        return min(len(self.request.block_hashes), self.hashes_max)

    @property
    def adapter(self) -> Adapter | None:
        """The adapter that its keys stand for."""
        if self.salt is None:
            return None
        lora = self.request.lora_request
        return Adapter(lora.lora_path, self.salt, lora)
