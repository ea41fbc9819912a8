"""What the scheduler's side tells the worker's side in each step, and what it hears back."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from holdfast.engines._identity.fingerprint import Fingerprint

SpaceNames = Mapping[str, tuple[str, Fingerprint]]
"""By the identity of a shard, label and fingerprint of the space that holds it."""


@dataclass(frozen=True, slots=True)
class Blocks:
    """Blocks of one KV group that follow one another in a prefix."""

    group: int
    keys: tuple[bytes, ...]
    ids: tuple[int, ...]
    """Where each lies, or is to lie: the engine's block numbers."""
    first_position: int
    """Place of the first one in its prefix, blocks."""

    def part(self, begin: int, end: int) -> Blocks:
        """Those from `begin` up to `end`."""
        keys, ids = self.keys[begin:end], self.ids[begin:end]
        return Blocks(self.group, keys, ids, self.first_position + begin)


@dataclass(frozen=True, slots=True)
class Adapter:
    """The LoRA adapter that a request's keys stand for."""

    path: str
    digest: bytes
    request: Any = field(default=None, compare=False)
    """vLLM's LoRARequest."""


@dataclass(frozen=True, slots=True)
class Load:
    """Blocks of one request to be read."""

    request: str
    blocks: tuple[Blocks, ...]
    outdated: bool = False
    """Whether the blocks were made with other weights: it is to fail, so that the engine computes
    them."""
    adapter: Adapter | None = None


@dataclass(frozen=True, slots=True)
class Save:
    """Blocks to be written; their memory stays as it is until every worker has answered."""

    number: int
    blocks: tuple[Blocks, ...]
    adapter: Adapter | None = None


@dataclass(frozen=True, slots=True)
class Step:
    """One step's orders."""

    number: int
    epoch: int
    """Raised after a load failed under a running request: what was computed from its blocks in
    steps of a lower epoch must not be stored."""
    weights: int = 0
    """Changes of weights that the scheduler's side has heard of. What was ordered before one must
    not be loaded or stored after it."""
    generation: int = 0
    """Raised by each reset: loads under way when it rises read blocks made with other weights, and
    are to fail."""
    spaces: SpaceNames | None = None
    """Those to open: told once, as soon as they are known."""
    loads: tuple[Load, ...] = ()
    wait: bool = False
    """Whether this step's forward needs the loads."""
    saves: tuple[Save, ...] = ()
    cancelled: tuple[int, ...] = ()
    """Saves of earlier steps whose blocks are no longer held: to be ended before this step
    touches any block."""
    digest_weights: bool = False
    """Whether each worker is to report a digest of the weights in its memory."""


@dataclass(slots=True)
class Saved:
    """What became of a save at some of the workers."""

    workers: int
    kept: tuple[int, ...]
    """Of each of its `Blocks`, how many from the first on are stored."""
    poisoned: bool = False
    """Whether it was given up because its bytes may be wrong."""

    def join(self, other: Saved) -> None:
        """Adds what other workers say of the same save."""
        self.workers += other.workers
        self.kept = tuple(map(min, self.kept, other.kept))
        self.poisoned = self.poisoned or other.poisoned


@dataclass(slots=True)
class Report:
    """What happened at some of the workers since their last report."""

    step: int
    """The last step that had begun. Where the engine polls, the report may arrive with the results
    of the step before, and the reports of one step may arrive apart."""
    saved: dict[int, Saved] = field(default_factory=dict)
    """By the save's number."""
    loaded: dict[str, float] = field(default_factory=dict)
    """Requests whose blocks were read, and the seconds that it took."""
    failed: dict[str, tuple[tuple[int, bytes], ...]] = field(default_factory=dict)
    """Requests with blocks that were not read: group and key of each."""
    poisoned: bool = False
    """Whether a load failed that a forward was waiting for."""
    weights: int = 0
    """How often the weights were replaced so far."""
    digests: tuple[tuple[int, bytes | None], ...] = ()
    """For each worker that was asked: the step that asked, and the digest of its weights if it
    could read them."""
    changed_adapters: set[str] = field(default_factory=set)
    """Paths whose files are not the adapter that a worker loaded."""

    def join(self, other: Report) -> None:
        """Adds the report of other workers."""
        self.step = max(self.step, other.step)
        for number, saved in other.saved.items():
            if number in self.saved:
                self.saved[number].join(saved)
            else:
                self.saved[number] = saved
        for request, seconds in other.loaded.items():
            self.loaded[request] = max(seconds, self.loaded.get(request, 0.0))
        for request, keys in other.failed.items():
            self.failed[request] = self.failed.get(request, ()) + keys
        self.poisoned = self.poisoned or other.poisoned
        self.weights = max(self.weights, other.weights)
        self.digests += other.digests
        self.changed_adapters |= other.changed_adapters
