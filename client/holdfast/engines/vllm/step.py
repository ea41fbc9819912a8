"""The scheduler side's instructions for each step, and the workers' reports in response."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from holdfast.engines._identity.fingerprint import Fingerprint

SpaceNames = Mapping[str, tuple[str, Fingerprint]]
"""The label and fingerprint of each KV shard's space, by the shard's identity."""


@dataclass(frozen=True, slots=True)
class Blocks:
    """Blocks of one KV group that follow one another in a prefix."""

    group: int
    keys: tuple[bytes, ...]
    ids: tuple[int, ...]
    """The engine's block id for each key."""
    first_position: int
    """The position of the first block in its prefix."""
    is_tail: bool = False
    """Whether the blocks belong to a prefix that ends inside of a block."""

    def part(self, begin: int, end: int) -> Blocks:
        keys, ids = self.keys[begin:end], self.ids[begin:end]
        return Blocks(self.group, keys, ids, self.first_position + begin, self.is_tail)


@dataclass(frozen=True, slots=True)
class Adapter:
    """The LoRA adapter whose digest salts a request's keys."""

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
    """Whether the blocks come from earlier weights. The load then fails, so that the engine
    recomputes them."""
    adapter: Adapter | None = None


@dataclass(frozen=True, slots=True)
class Save:
    """Blocks to store. The engine keeps them unchanged until every worker has reported."""

    number: int
    blocks: tuple[Blocks, ...]
    adapter: Adapter | None = None


@dataclass(frozen=True, slots=True)
class Step:
    """The workers' instructions for one engine step."""

    number: int
    epoch: int
    """Increases after a forward pass ran on a failed load. Workers must not store blocks from steps
    of an earlier epoch."""
    checks: int = 0
    """How often the scheduler side has checked the weights. A worker whose weights were replaced
    since the last check refuses this step's loads and saves."""
    generation: int = 0
    """Increases with each reset. Workers then fail their loads in flight, whose blocks come from
    the earlier weights."""
    spaces: SpaceNames | None = None
    """The spaces to open. Only the first step after they become known carries them."""
    loads: tuple[Load, ...] = ()
    wait: bool = False
    """Whether this step's forward pass must wait for the loads."""
    saves: tuple[Save, ...] = ()
    cancelled: tuple[int, ...] = ()
    """The numbers of earlier saves that workers must cancel before this step touches any block,
    because their blocks may no longer be held."""
    cleared: tuple[tuple[int, int], ...] = ()
    """The group and id of each block that workers must zero before this step's forward pass."""


@dataclass(slots=True)
class Saved:
    """The outcome of a save, merged over the `workers` that have reported so far."""

    workers: int
    kept: tuple[int, ...]
    """For each `Blocks` of the save, the number of leading blocks that are stored."""
    poisoned: bool = False
    """Whether the save was dropped because its bytes may be wrong."""

    def join(self, other: Saved) -> None:
        self.workers += other.workers
        self.kept = tuple(map(min, self.kept, other.kept))
        self.poisoned = self.poisoned or other.poisoned


@dataclass(slots=True)
class Report:
    """The events at one or more workers since their previous report."""

    step: int
    """The last step that the workers had begun. If the engine polls, a report may arrive with the
    previous step's results, and one step's reports may arrive separately."""
    saved: dict[int, Saved] = field(default_factory=dict)
    """The outcome of each finished save, by the save's number."""
    loaded: dict[str, float] = field(default_factory=dict)
    """The duration in seconds of each successful load, by request id."""
    failed: dict[str, tuple[tuple[int, bytes], ...]] = field(default_factory=dict)
    """The group and key of each block that failed to load, by request id."""
    poisoned: bool = False
    """Whether a forward pass ran on blocks that failed to load."""
    replaced_after: int = -1
    """If the weights were replaced, the last `Step.checks` before that."""
    changed_adapters: set[str] = field(default_factory=set)
    """The paths of adapters whose files differ from what a worker has loaded."""

    def join(self, other: Report) -> None:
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
        self.replaced_after = max(self.replaced_after, other.replaced_after)
        self.changed_adapters |= other.changed_adapters
