"""Sets the metadata's time back, after a wrong clock has pushed it ahead."""

from __future__ import annotations

from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import backups, tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace.rows import LOCK_SESSION, rows_prefix
from holdfast_metanode.state.namespace.slices import find_slice
from holdfast_metanode.state.sites import records as sites
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.clock_pb2 import RewindTime


@declare("rewind_time")
def apply(change: Change, command: RewindTime) -> records.Result:
    """Sets the time back to this command's timestamp. No other command can move the time back.

    The deadlines of leases and shared volumes move back by the same amount. So an expired lease
    does not become valid again, and none lasts longer than it was granted for.
    """
    back_ms = change.counters().now_ms - change.now_ms
    if back_ms > 0:
        _rewind_slices(change, back_ms)
        _rewind_locks(change, back_ms)
        _rewind_sites(change, back_ms)
        _rewind_backups(change)
    return records.Result()


def _earlier(at_ms: int, back_ms: int) -> int:
    """Returns `at_ms` moved back, but at least 1. The value 0 means "not set", and stays 0."""
    return at_ms and max(1, at_ms - back_ms)


def _rewind_slices(change: Change, back_ms: int) -> None:
    """Moves the deadlines of slices back. A slice that was due for deletion must stay due, because
    its chunks may already be deleted."""
    writer = change.writer
    for key, _ in list(writer.scan(tables.SLICE_QUEUE)):
        slice_id = key[9:]
        record = find_slice(writer, slice_id)
        assert record is not None, "a queued slice has a record"
        record.expires_at_ms = _earlier(record.expires_at_ms, back_ms)
        record.due_at_ms = _earlier(record.due_at_ms, back_ms)
        writer.delete(key)
        writer.put(tables.u64_key(tables.SLICE_QUEUE, record.due_at_ms) + slice_id, b"")
        writer.put(tables.SLICES + slice_id, record.SerializeToString())


def _rewind_locks(change: Change, back_ms: int) -> None:
    writer = change.writer
    layers = {ns.VolumeRecord.FromString(it).private_rows for _, it in writer.scan(tables.VOLUMES)}
    for layer in sorted(layers - {0}):
        for key, value in list(writer.scan(rows_prefix(layer) + LOCK_SESSION)):
            session = ns.LockSession.FromString(value)
            session.expires_at_ms = _earlier(session.expires_at_ms, back_ms)
            writer.put(key, session.SerializeToString())


def _rewind_sites(change: Change, back_ms: int) -> None:
    """Moves the deadlines of shared volumes back. Each home must then hear from its standby and
    replicas again before it serves."""
    change.writer.delete(tables.SITE_HEARTBEAT)
    for _, shared in sites.shared_volumes(change.reader):
        shared.confirmed_at_ms = 0
        shared.serves_from_ms = _earlier(shared.serves_from_ms, back_ms)
        shared.frozen_until_ms = _earlier(shared.frozen_until_ms, back_ms)
        shared.recalled_at_ms = _earlier(shared.recalled_at_ms, back_ms)
        sites.put_shared(change.writer, shared)


def _rewind_backups(change: Change) -> None:
    """Redates backups from the future to now. They would otherwise delay the next backup, and hide
    that it is overdue."""
    table = backups.backup_table(change.reader)
    for backup in table.backups:
        ahead_ms = max(0, backup.created_at_ms - change.now_ms)
        backup.created_at_ms -= ahead_ms
        backup.expires_at_ms -= ahead_ms
    if table.backups:
        backups.put_backup_table(change.writer, table)
