"""Read leases and delegations on the subtrees of a volume, stored in its private rows.

Under a read lease, no other client changes the subtree. Under a delegation, no other client even
reads it. A client that needs to do so recalls the lease, and retries once it is gone. A holder
renews its lease by a read that finds no recall, so a lease costs Raft nothing between its grant and
its release.

A recall is a row of `tables.RECALLS`. After the lease ends, the row briefly stays with an empty
value. It blocks new leases, so that the waiting client can proceed first.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from holdfast_kvstore.cluster.sites import not_now
from holdfast_kvstore.errors import Expired, HoldfastError
from holdfast_kvstore.objects.limits import LEASED_PREFIX_BYTES_MAX
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.rows import (
    DELEGATION,
    LAPSED_DELEGATION,
    READ_LEASE,
    rows_prefix,
)
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import namespace_pb2 as ns

HELD = (DELEGATION, READ_LEASE)
"""The kinds of subtree leases that block other clients."""
_LAPSED_MAX = 16
_RECALL_PREFIX_BYTES = 9
Wakeups = set[tuple[int, int]]
"""Collects the `wakeup_key` of each lease that is recalled or removed."""


class SubtreeLeaseName(NamedTuple):
    """Identifies a lease within its volume."""

    prefix: bytes
    id: int
    """A random number that the holder chooses, and that is never shown to others."""

    @property
    def suffix(self) -> bytes:
        """The last part of the lease's keys. It sorts before the leases of all subdirectories."""
        return self.prefix + b"\0" + self.id.to_bytes(8)

    @classmethod
    def of(cls, suffix: bytes) -> SubtreeLeaseName:
        return cls(suffix[:-9], int.from_bytes(suffix[-8:]))


def wakeup_key(volume_id: int, lease_id: int) -> tuple[int, int]:
    """Returns the key under which calls wait for a lease's recall or removal."""
    return volume_id, -lease_id


def recall_key(volume_id: int, name: SubtreeLeaseName) -> bytes:
    """Returns the key of a lease's recall."""
    return tables.u64_key(tables.RECALLS, volume_id) + name.suffix


def recalled_by(key: bytes) -> tuple[int, SubtreeLeaseName]:
    """Returns the volume id and the lease name in a `recall_key`."""
    return tables.u64_of(key), SubtreeLeaseName.of(key[_RECALL_PREFIX_BYTES:])


def in_use(volume: ns.VolumeRecord) -> HoldfastError:
    """Returns the error for a call that must wait for a recall."""
    if volume.HasField("merge"):
        return not_now(f"a merge into volume {volume.name!r} is in progress", waits_for="merge")
    return not_now(f"a mount of volume {volume.name!r} has not yet returned its lease")


def lost(steps: int) -> HoldfastError:
    """Returns the error for a deferred change whose delegation was lost after `steps` changes."""
    return Expired(
        "this mount has lost its delegation, because it was paused or cut off",
        reason=Reason.LEASE_LOST,
        steps=str(steps),
    )


class SubtreeLeases:
    """Reads the leases of one volume."""

    def __init__(self, reader: Reader, volume: ns.VolumeRecord) -> None:
        self._reader = reader
        self._volume = volume
        self._prefix = rows_prefix(volume.private_rows)
        self.work = 0

    def find(
        self, name: SubtreeLeaseName, kinds: Sequence[bytes] = HELD
    ) -> tuple[bytes, ns.SubtreeLease] | None:
        for kind in kinds if len(name.prefix) <= LEASED_PREFIX_BYTES_MAX else ():
            if (value := self._reader.get(self._prefix + kind + name.suffix)) is not None:
                return kind, ns.SubtreeLease.FromString(value)
        return None

    def overlapping(
        self, kinds: Sequence[bytes], path: bytes, *, is_tree: bool
    ) -> list[SubtreeLeaseName]:
        """Returns the leases that cover a path and, with `is_tree`, also those below it."""
        return [name for kind in kinds for name in self._scan(self._prefix + kind, path, is_tree)]

    def is_recalled(self, name: SubtreeLeaseName) -> bool:
        return bool(self._reader.get(recall_key(self._volume.id, name)))

    def is_contended(self, prefix: bytes) -> bool:
        """Returns whether a lease above, at or below a directory has just been recalled."""
        return any(self._scan(tables.u64_key(tables.RECALLS, self._volume.id), prefix, True))

    def describe(self, name: SubtreeLeaseName, result: ns.OperationResult) -> None:
        """Fills in `result` with the state of a lease, so its holder knows if it is valid."""
        volume, described = self._volume, result.lease
        described.SetInParent()
        if (found := self.find(name)) is None or found[1].restores != len(volume.gaps):
            return
        described.CopyFrom(found[1])
        is_recalled = self.is_recalled(name) or (found[0] == DELEGATION and volume.home)
        described.state = described.RECALLED if is_recalled else described.HELD
        described.hidden_changes, result.position = volume.hidden_changes, volume.position

    def _scan(self, base: bytes, path: bytes, is_tree: bool) -> Iterator[SubtreeLeaseName]:
        end = 0
        while end <= LEASED_PREFIX_BYTES_MAX:
            above, has_more = path[:end], False
            self.work += 1
            for key, _ in self._reader.scan(base + above):
                name = SubtreeLeaseName.of(key[len(base) :])
                if has_more := name.prefix != above:
                    break
                self.work += 1
                yield name
            if not has_more:
                return
            if not (end := path.find(b"/", end) + 1):
                break
        if is_tree and len(path) <= LEASED_PREFIX_BYTES_MAX:
            for key, _ in self._reader.scan(base + path, b"\1"):
                self.work += 1
                yield SubtreeLeaseName.of(key[len(base) :])


class WritableSubtreeLeases(SubtreeLeases):
    """Changes the leases of one volume. After `put` or `remove`, the caller stores its record."""

    def __init__(self, writer: Writer, volume: ns.VolumeRecord, wakeups: Wakeups) -> None:
        super().__init__(writer, volume)
        self._writer = writer
        self._wakeups = wakeups

    def put(self, kind: bytes, name: SubtreeLeaseName, lease: ns.SubtreeLease) -> None:
        """Stores a lease, which must not exist as another kind."""
        key = self._prefix + kind + name.suffix
        if self._writer.get(key) is None:
            self._count(kind, 1)
        self._writer.put(key, lease.SerializeToString())

    def remove(self, kind: bytes, name: SubtreeLeaseName) -> None:
        self._writer.delete(self._prefix + kind + name.suffix)
        self._count(kind, -1)
        if self.is_recalled(name):
            self._writer.put(recall_key(self._volume.id, name), b"")
            self._wakeups.add(wakeup_key(self._volume.id, name.id))

    def recall(self, name: SubtreeLeaseName) -> None:
        """Recalls an existing lease, so that it can no longer be renewed."""
        if not self.is_recalled(name):
            self._writer.put(recall_key(self._volume.id, name), (1).to_bytes(8))
            self._wakeups.add(wakeup_key(self._volume.id, name.id))

    def extend(self, name: SubtreeLeaseName) -> None:
        """Restarts the time after which a recalled lease expires."""
        key = recall_key(self._volume.id, name)
        if count := self._writer.get(key):
            self._writer.put(key, (int.from_bytes(count) + 1).to_bytes(8))

    def recall_others(
        self, kinds: Sequence[bytes], path: bytes, *, is_tree: bool, own_id: int = 0
    ) -> bool:
        """Recalls others' leases that overlap a path, and returns whether there are any."""
        others = [it for it in self.overlapping(kinds, path, is_tree=is_tree) if it.id != own_id]
        for name in others:
            self.recall(name)
        return bool(others)

    def expire(self, name: SubtreeLeaseName, now_ms: int) -> None:
        """Revokes a lease. A delegation is kept as lapsed, so that its holder can resume it."""
        if (found := self.find(name)) is None:
            return
        kind, lease = found
        self.remove(kind, name)
        if kind != DELEGATION:
            return
        lapsed = sorted(
            (ns.SubtreeLease.FromString(value).lapsed_at_ms, key)
            for key, value in self._writer.scan(self._prefix + LAPSED_DELEGATION)
        )
        if len(lapsed) >= _LAPSED_MAX:
            self._writer.delete(lapsed[0][1])
        lease.lapsed_at_ms = now_ms
        self.put(LAPSED_DELEGATION, name, lease)

    def _count(self, kind: bytes, change: int) -> None:
        self._volume.leases += change * (kind in HELD)
        self._volume.delegations += change * (kind == DELEGATION)
