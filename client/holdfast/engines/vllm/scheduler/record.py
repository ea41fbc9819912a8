"""The scheduler side's state of one request."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from holdfast.engines._core.hints import Hints
from holdfast.engines._core.pending_call import PendingCall
from holdfast.engines.vllm.media import names_contents
from holdfast.engines.vllm.scheduler.block_lookup import Lookup
from holdfast.engines.vllm.scheduler.tail_keys import TailSearch
from holdfast.engines.vllm.step import Adapter

BlockTable = Sequence[Sequence[int]]
"""The ids of a request's blocks, by KV group."""


class BoundaryState(NamedTuple):
    """A recurrent state at the end of a prefix, which later forward passes do not change."""

    group: int
    block: int
    tokens: int
    """The length of the prefix."""


class EngineRequest(Protocol):
    """The fields that the connector reads from vLLM's Request, which the engine keeps updating."""

    request_id: str
    num_computed_tokens: int
    num_prompt_tokens: int
    lora_request: Any
    max_tokens: int
    all_token_ids: Sequence[int]

    @property
    def num_tokens(self) -> int:
        """The number of prompt tokens and generated tokens so far."""

    @property
    def block_hashes(self) -> Sequence[bytes]:
        """The hash of each full block of the tokens so far."""

    @property
    def skip_reading_prefix_cache(self) -> bool:
        """Whether the request must be computed in full, without cached blocks."""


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
    """The number of tokens per block hash. Every group's block size is a multiple of it."""
    lookahead_tokens: int = 0
    """Tokens after a block that its hash also covers."""
    counts_media: bool = False
    """Whether media are named by a counter or by callers, instead of by their contents."""
    has_tails: bool = False
    """Whether a hit may end inside of a block."""
    extra_keys: Callable[[EngineRequest, int, int], object] = lambda *_: None
    """Returns what the KV of a range of tokens depends on besides the tokens: the adapter, the
    cache salt and media."""

    def hashes_max(self, request: EngineRequest) -> int:
        """Returns how many of the request's hashes can identify KV outside of this process."""
        if getattr(request, "resumable", False):
            return 0  # vLLM replaces the last tokens of a streaming session, and their hashes.
        # With adapters on the vision tower, vLLM puts the adapter's name before an item's.
        lora = getattr(request, "lora_request", None)
        prefix = f"{lora.lora_name}:" if lora else ""
        for item in getattr(request, "mm_features", None) or ():
            if self.counts_media or not names_contents(item.identifier.removeprefix(prefix)):
                return int(max(0, item.mm_position.offset - self.lookahead_tokens) // self.tokens)
        return sys.maxsize


@dataclass(slots=True)
class Handover:
    """One request's part in a handover."""

    is_prefill: bool
    tokens: int
    """The length of the prefix that is handed over."""
    is_announced: bool
    """Whether parameters or a marker say that the other engine takes part."""
    ticket: str | None = None
    """Names the lease that protects the blocks."""
    marker: bytes | None = None
    """The marker's key, if the request came without parameters."""
    marking: PendingCall | None = None
    """The prefill's put of the marker, or the decoder's lookup of it."""
    is_over: bool = False
    """Whether the prefill has planned all its saves, or the decoder has begun to compute."""
    poll_at: float | None = None
    """When a waiting decoder repeats its lookup."""

    @property
    def lease(self) -> str:
        return f"handover-{self.ticket}"


@dataclass(slots=True)
class Record:
    """The connector's state for one request, from its arrival to its end."""

    request: EngineRequest
    arrived_at: float
    """The arrival time in monotonic seconds."""
    saved: Counter[int] = field(default_factory=Counter)
    """For each group, the number of leading blocks that were already considered for saving."""
    hashes_max: int = sys.maxsize
    """The most block hashes that can identify this request's KV outside of this process."""
    lookup: Lookup | None = None
    waits: bool = False
    """Whether the lookup could not be started yet, but will be possible soon."""
    offered: tuple[int, int] | None = None
    """The last hit offered to the engine, as (its computed tokens, further tokens to load)."""
    loading: int = 0
    """The number of tokens being loaded, or 0 once a worker has reported the load."""
    load_failed: bool = False
    loads: bool = True
    """Whether cache hits may still be offered to the engine for this request."""
    scheduled: bool = False
    """Whether a step has computed part of the request since its last load began. Until then, a
    worker may still be loading into blocks that the engine counts as computed."""
    stopped: bool = False
    """Whether saving has stopped. It stops at a missing block, as later ones would be useless."""
    stores: bool = True
    """False if the request opted out of storing."""
    hints: Hints = field(default_factory=Hints)
    salt: bytes | None = None
    """The digest of the LoRA adapter, which salts the keys. It is None without an adapter, and
    until the digest is known."""
    asked_again: bool = False
    """Whether the lookup replaces a stale one. Its result is then used regardless of its age."""
    cached_tokens: int = 0
    """The tokens that the engine had in its own cache when it last asked for a hit."""
    was_looked_up: bool = False
    was_counted: bool = False
    handover: Handover | None = None
    search: TailSearch | None = None
    """The search for a tail that belongs to `lookup`."""
    clean: set[int] = field(default_factory=set)
    """The request's partial blocks that hold nothing of unrelated requests."""
    state_tails: set[int] = field(default_factory=set)
    """The lengths of the tails of which only the states have been saved."""
    saved_tail: int = 0
    """The length of the tail that was saved last."""

    @property
    def is_prefill(self) -> bool:
        """Whether another engine is going to decode this request's prompt."""
        return self.handover is not None and self.handover.is_prefill

    @property
    def hashes(self) -> int:
        """The number of the request's block hashes, from the first on, that may be used as keys."""
        return min(len(self.request.block_hashes), self.hashes_max)

    @property
    def adapter(self) -> Adapter | None:
        """The request's LoRA adapter with its digest, or None if `salt` is None."""
        if self.salt is None:
            return None
        lora = self.request.lora_request
        return Adapter(lora.lora_path, self.salt, lora)
