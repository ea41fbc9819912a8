"""The per-key results of a space's calls. A miss is a result, never an exception."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache
from typing import Final

import numpy as np
import numpy.typing as npt


class Status(IntEnum):
    """The outcome of one key, as stored in the `statuses` array of a result."""

    MISS = 0
    """In a get or exists, the key is not stored."""
    HIT = 1
    """A get read and verified the block, or an exists, pin or delete found the key."""
    STORED = 2
    """This put stored the block."""
    PRESENT = 3
    """The key was already stored, so the put sent no payload."""
    BUSY = 4
    """Another put of the key is in flight, or there is no free space at the moment. Some replicas
    may hold the block anyway."""
    REFUSED = 5
    """The put exceeds a quota or size limit, or a durable key holds different bytes."""
    UNKNOWN = 6
    """The put may or may not have stored the block."""
    CORRUPT = 7
    """The bytes did not match their checksum and were discarded."""
    NOT_OWNER = 8
    """The node does not own the key in its newer cluster map."""
    TIMED_OUT = 9
    """No response arrived before the deadline."""
    UNREACHABLE = 10
    """None of the nodes that could hold the key can be reached."""
    CANCELLED = 11
    """The call was cancelled before this key was done."""
    FULL = 12
    """The put failed because durable storage is full. Retrying does not help until blocks are
    deleted or nodes are added. `Cluster.node_errors` has the details. For `Space.retain`, the
    holder's blocks exceed the tenant's limit on retained memory."""


_HIT = bytes([Status.HIT])
_SHOWN = sorted(Status, key=lambda status: status is Status.MISS)
"""The order in which a result shows its counts: misses last."""


class KeyResults:
    """Per-key results of one call, in the order of its keys."""

    __slots__ = ("raw", "reasons")

    def __init__(self, raw: bytes, reasons: Mapping[str, int]) -> None:
        self.raw: Final = raw
        """One `Status` byte for each key."""
        self.reasons: Final = reasons
        """Why keys were not served, with counts: "absent", "timed_out", "node_down", ..."""

    def __len__(self) -> int:
        return len(self.raw)

    @property
    def statuses(self) -> npt.NDArray[np.uint8]:
        """A read-only uint8 array with one `Status` for each key."""
        return np.frombuffer(self.raw, dtype=np.uint8)

    def status(self, index: int) -> Status:
        """Returns the status of the key at `index`."""
        return Status(self.raw[index])

    def count_of(self, status: Status) -> int:
        """Returns the number of keys with this status."""
        return self.raw.count(status)

    def mask_of(self, status: Status) -> npt.NDArray[np.bool_]:
        """Returns a boolean array that marks the keys with this status."""
        return np.equal(self.statuses, status)

    def __repr__(self) -> str:
        """Summarizes the counts, as in "GetResult(3 keys: 2 hit, 1 miss; absent 1)"."""
        counts = [(status.name.lower(), self.count_of(status)) for status in _SHOWN]
        summary = ", ".join(f"{count} {name}" for name, count in counts if count)
        why = ", ".join(f"{reason} {count}" for reason, count in self.reasons.items() if count)
        keys = "1 key" if len(self.raw) == 1 else f"{len(self.raw)} keys"
        details = f"{': ' if summary else ''}{summary}{'; ' if why else ''}{why}"
        return f"{type(self).__name__}({keys}{details})"

    @property
    def _prefix(self) -> int:
        return len(self.raw) - len(self.raw.lstrip(_HIT))


class ExistsResult(KeyResults):
    """The result of `exists`, `touch` and `prefetch`, and a sequence of one bool for each key."""

    __slots__ = ()

    @property
    def count(self) -> int:
        """The number of keys that are stored."""
        return self.count_of(Status.HIT)

    @property
    def mask(self) -> npt.NDArray[np.bool_]:
        """A boolean array that marks the stored keys."""
        return self.mask_of(Status.HIT)

    @property
    def prefix(self) -> int:
        """The number of stored keys before the first missing one."""
        return self._prefix

    def __iter__(self) -> Iterator[bool]:
        return (status == Status.HIT for status in self.raw)

    def __getitem__(self, index: int) -> bool:
        return self.raw[index] == Status.HIT

    def __array__(
        self, dtype: npt.DTypeLike | None = None, copy: bool | None = None
    ) -> npt.NDArray[np.generic]:
        return np.asarray(self.mask, dtype=dtype)


class GetResult(KeyResults):
    """The result of `Space.get`. The memory of a key that is not a hit has undefined contents."""

    __slots__ = ()

    @property
    def hits(self) -> int:
        """The number of blocks that were read and verified."""
        return self.count_of(Status.HIT)

    @property
    def hit_mask(self) -> npt.NDArray[np.bool_]:
        """A boolean array that marks the blocks that were read."""
        return self.mask_of(Status.HIT)

    @property
    def all_hit(self) -> bool:
        """Whether every block was read."""
        return self._prefix == len(self.raw)

    @property
    def prefix(self) -> int:
        """The number of blocks that were read before the first miss."""
        return self._prefix


@lru_cache(maxsize=256)
def all_hits(keys: int) -> GetResult:
    """Returns the result of a get in which all keys hit. It is cached to speed up small gets."""
    return GetResult(_HIT * keys, {})


class PutResult(KeyResults):
    """The result of `Space.put`. Only blocks with `STORED` or `PRESENT` are known to be stored."""

    __slots__ = ()

    @property
    def stored(self) -> int:
        """The number of blocks that this call stored."""
        return self.count_of(Status.STORED)

    @property
    def present(self) -> int:
        """The number of blocks that were already stored."""
        return self.count_of(Status.PRESENT)

    @property
    def busy(self) -> int:
        """The number of blocks that another call was writing, or that found no free space."""
        return self.count_of(Status.BUSY)

    @property
    def refused(self) -> int:
        """The number of blocks that were refused permanently."""
        return self.count_of(Status.REFUSED)

    @property
    def full(self) -> int:
        """The number of blocks that were refused because durable storage is full."""
        return self.count_of(Status.FULL)

    @property
    def unknown(self) -> int:
        """The number of blocks that may or may not have been stored."""
        return self.count_of(Status.UNKNOWN)

    @property
    def kept(self) -> int:
        """The number of blocks that are now stored, by this call or an earlier one."""
        return self.stored + self.present

    @property
    def all_kept(self) -> bool:
        """Whether every block is stored now."""
        return self.kept == len(self.raw)


class PinResult(KeyResults):
    """The result of `Space.pin`, `Space.retain` and `Space.release`."""

    __slots__ = ()

    @property
    def pinned(self) -> int:
        """The number of blocks that were pinned."""
        return self.count_of(Status.HIT)

    @property
    def full(self) -> int:
        """The number of blocks that were not retained because of the tenant's limit."""
        return self.count_of(Status.FULL)

    @property
    def mask(self) -> npt.NDArray[np.bool_]:
        """A boolean array that marks the pinned blocks."""
        return self.mask_of(Status.HIT)


class DeleteResult(KeyResults):
    """The result of `Space.delete`."""

    __slots__ = ()

    @property
    def deleted(self) -> int:
        """The number of blocks that existed and were deleted."""
        return self.count_of(Status.HIT)

    @property
    def mask(self) -> npt.NDArray[np.bool_]:
        """A boolean array that marks the deleted blocks."""
        return self.mask_of(Status.HIT)


@dataclass(frozen=True, slots=True)
class BlockStat:
    """The metadata of one stored block."""

    node: int
    """The id of the data node that responded."""
    crc32c: int
    """The checksum of the block."""
    write_id: int
    """Identifies the put that stored the block. All replicas have the same id."""
    position_class: int
    """The block's position in its prompt, rounded to the logarithmic scale that nodes store."""
    touches: int
    """The number of reads since the block was stored. The counter saturates."""
    pinned: bool
    """Whether a pin currently protects the block from eviction."""
    age_ms: int
    """Milliseconds since the block was written. The resolution is 1/64 of the space's time to live,
    or one minute if it has none.
    """


class StatResult(KeyResults):
    """The result of `Space.stat`."""

    __slots__ = ("blocks",)

    def __init__(
        self, raw: bytes, reasons: Mapping[str, int], blocks: tuple[BlockStat | None, ...]
    ) -> None:
        super().__init__(raw, reasons)
        self.blocks: Final = blocks
        """One entry for each key; None if the key is not stored or no node responded."""
