"""The change log of a volume: one row for each change, up to the volume's retention limit."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_kvstore.errors import Expired, InvalidArgument
from holdfast_kvstore.namespace.tree import Node, size_of
from holdfast_kvstore.triggers import BACKLOG_MAX
from holdfast_metanode.state.namespace.rows import CHANGE, rows_prefix
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import namespace_pb2 as ns


class ChangeLog:
    """Appends to the log of `volume`. The caller stores the volume's record afterwards."""

    def __init__(self, writer: Writer, volume: ns.VolumeRecord, now_ms: int) -> None:
        self._writer = writer
        self._volume = volume
        self.now_ms = now_ms
        self._prefix = rows_prefix(volume.private_rows) + CHANGE
        self._record = ns.ChangeRecord()
        self._shared: tuple[str, str, int, int, int] | None = None
        """The kind, source, time, origin and hops in `_record`, which the next change reuses."""
        self._etag_format = f"{volume.id:x}-%x"
        self.origin = 0
        """The sender's id to record with the next changes, by which a mount knows its own."""
        self.hops = 0
        """The length of the chain of function calls that led to the next changes."""

    def next_etag(self) -> str:
        """Returns the ETag of the content that the next change writes. It is never reused."""
        return self._etag_format % (self._volume.position + 1)

    def append(self, kind: str, node: Node | None = None, source: str = "") -> None:
        """Records one change. `node` is as the change left it, or as a delete found it."""
        position = self._volume.position = self._volume.position + 1
        record, shared = self._record, (kind, source, self.now_ms, self.origin, self.hops)
        if shared != self._shared or node is None:
            self._shared = shared
            record.Clear()
            record.kind, record.source, record.time_ms, record.origin, record.hops = shared
        if node is not None:
            path, record.inode, inode = node
            record.path = path.decode()
            if kind != "delete":
                record.etag, record.size = inode.etag, size_of(inode)
        self._writer.put(self._prefix + position.to_bytes(8, "big"), record.SerializeToString())

    def trim(self, rows_max: int) -> None:
        """Drops up to `rows_max` changes beyond the retention limit."""
        volume = self._volume
        if volume.position - volume.position_dropped <= volume.changes_kept:
            return
        position, has_gaps = volume.position_dropped, bool(volume.gaps)
        for _ in range(min(rows_max, count_changes(volume, position, dropped_position(volume)))):
            position = next_position(volume, position) if has_gaps else position + 1
            self._writer.delete(self._prefix + position.to_bytes(8, "big"))
        volume.position_dropped = position


def skip_positions(volume: ns.VolumeRecord, count: int, state_of_ms: int) -> None:
    """Leaves a gap after the newest change, so that no position of a lost change is used again."""
    volume.gaps.add(after=volume.position, until=volume.position + count, state_of_ms=state_of_ms)
    volume.position += count


def reset_position(volume: ns.VolumeRecord) -> int:
    """Returns the position of the last rollback or restore, or 0."""
    return max(volume.rolled_back_position, volume.gaps[-1].until if volume.gaps else 0)


def is_lost_position(volume: ns.VolumeRecord, position: int) -> bool:
    """Returns whether a position lies in a restore's gap, and so belongs to a lost change."""
    return any(gap.after < position < gap.until for gap in volume.gaps)


def next_position(volume: ns.VolumeRecord, position: int) -> int:
    """Returns the position of the change that follows `position`."""
    for gap in volume.gaps:
        if gap.after <= position < gap.until:
            position = gap.until
    return position + 1


def count_changes(volume: ns.VolumeRecord, after: int, until: int) -> int:
    """Returns the number of changes after the position `after`, up to and including `until`."""
    skipped = sum(max(0, min(gap.until, until) - max(gap.after, after)) for gap in volume.gaps)
    return max(0, until - after - skipped)


def position_before(volume: ns.VolumeRecord, count: int) -> int:
    """Returns the position just before the newest `count` changes."""
    position = volume.position - count
    for gap in reversed(volume.gaps):
        if position <= gap.until:
            position -= gap.until - gap.after
    return position


def dropped_position(volume: ns.VolumeRecord) -> int:
    """Returns the position up to which changes may be dropped from the log."""
    dropped = position_before(volume, volume.changes_kept)
    if volume.HasField("position_held"):
        dropped = min(dropped, max(volume.position_held, position_before(volume, BACKLOG_MAX)))
    return max(volume.position_dropped, dropped)


def changed_at_ms(reader: Reader, volume: ns.VolumeRecord, position: int | None = None) -> int:
    """Returns the time of a change, by default of the newest, or 0 if it is not kept."""
    key = CHANGE + (volume.position if position is None else position).to_bytes(8, "big")
    row = reader.get(rows_prefix(volume.private_rows) + key)
    return ns.ChangeRecord.FromString(row or b"").time_ms


def changes_after(
    reader: Reader, volume: ns.VolumeRecord, position: int
) -> Iterator[ns.ChangeRecord]:
    """Yields the changes after `position`. Raises Expired if some of them were dropped."""
    dropped = dropped_position(volume)
    if position < dropped:
        raise Expired(
            f"the change log of volume {volume.name!r} keeps {volume.changes_kept} changes and "
            f"now starts after position {dropped}, so it cannot resume from {position}: list the "
            "volume again, and follow it from its present position"
        )
    if is_lost_position(volume, position):
        raise Expired(
            f"volume {volume.name!r} was restored from a backup, which undid the change at "
            f"position {position}: list the volume again, and follow it from its present position"
        )
    if position > volume.position:
        raise InvalidArgument(
            f"position {position} is beyond the end of the change log, which is {volume.position}"
        )
    prefix = rows_prefix(volume.private_rows) + CHANGE
    for key, value in reader.scan(prefix, (position + 1).to_bytes(8, "big")):
        record = ns.ChangeRecord.FromString(value)
        record.position = int.from_bytes(key[-8:], "big")
        if record.position > volume.position:  # A merge has written it ahead of its switch.
            return
        if volume.gaps and is_lost_position(volume, record.position):
            continue
        yield record
