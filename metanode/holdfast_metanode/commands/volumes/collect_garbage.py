"""One bounded step of garbage collection. The leader proposes it while there is work."""

from __future__ import annotations

from itertools import islice

from holdfast_kvstore.errors import NotFound
from holdfast_metanode.commands.limited import keeps_accounts
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.tenants.delete_tenant import due_tenant, sweep_tenants
from holdfast_metanode.commands.volumes.pools import remove_unused_pools
from holdfast_metanode.state import backups, levels, tables
from holdfast_metanode.state.accounting.limits import Allowance
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.editor import Editor, queue_orphans
from holdfast_metanode.state.namespace.layer_sweep import drop_if_hidden, sweep_layer
from holdfast_metanode.state.namespace.layers import get_layer
from holdfast_metanode.state.namespace.orphans import sweep_orphans
from holdfast_metanode.state.namespace.slices import Slices
from holdfast_metanode.state.namespace.uploads import WritableUploads, first_expired_upload
from holdfast_metanode.state.streams.sweep import has_stream_garbage, sweep_streams
from holdfast_metanode.state.view import StateView
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

_BUDGET = 2000
"""Rows for each kind of work in one step."""
_POSTPONED_MS = 5_000


def has_work(reader: Reader, now_ms: int) -> bool:
    """Returns whether a step would find rows to remove."""
    queues = (tables.LAYER_QUEUE, tables.ORPHAN_QUEUE)
    is_queued = any(_first(reader, queue) for queue in queues)
    is_queued = is_queued or has_stream_garbage(reader, now_ms)
    is_queued = is_queued or backups.first_ended(backups.backup_table(reader), now_ms) is not None
    is_queued = is_queued or due_tenant(reader, now_ms) is not None
    return is_queued or first_expired_upload(reader, now_ms) is not None


@declare("collect_garbage", level=levels.VOLUMES)
def apply(change: Change, command: records.CollectGarbage) -> records.Result:
    """Everything that the command names is checked again, so a stale one does no harm."""
    writer = change.writer
    slices = Slices(writer, change.now_ms, command.grace_ms)
    _forget_slices(change, slices, command)
    done = 0
    for row in command.hidden_rows:
        if done + slices.touched < 4 * _BUDGET:
            done += drop_if_hidden(writer, slices, row)
    done = 0
    while done < _BUDGET and (layer := _first(writer, tables.LAYER_QUEUE)):
        touched = slices.touched
        done += sweep_layer(writer, slices, layer, _BUDGET - done) + slices.touched - touched
    _resume_orphans(change)
    done = 0
    while done < _BUDGET and (volume_id := _first(writer, tables.ORPHAN_QUEUE)):
        done += 1 + _sweep_orphans(change, slices, volume_id, _BUDGET - done)
    touched_max = slices.touched + _BUDGET
    while slices.touched < touched_max and (due := first_expired_upload(writer, change.now_ms)):
        _abort_upload(writer, slices, *due)
        touched_max -= 4
    sweep_streams(change, slices)
    slices.sweep_backup(_BUDGET)
    sweep_tenants(change)
    return records.Result()


def _first(reader: Reader, queue: bytes) -> int:
    key, _ = next(reader.scan(queue), (b"", b""))
    return tables.u64_of(key)


def _forget_slices(change: Change, slices: Slices, command: records.CollectGarbage) -> None:
    tenants = set()
    for slice_id in command.deleted_slices:
        if (record := slices.forget(slice_id)) is not None:
            catalog.count_in_pool(change.writer, record.tenant_number, record.redundancy, slices=-1)
            tenants.add(record.tenant_number)
    for tenant_number in sorted(tenants):
        remove_unused_pools(change, tenant_number)
    for slice_id in command.postponed_slices:
        slices.postpone(slice_id, _POSTPONED_MS)


def resumable_orphans(view: StateView, share_bytes: int) -> bytes | None:
    """Returns the prefix of the paused sweeps of a tenant that has room again, or is gone."""
    start = b""
    while row := next(view.reader.scan(tables.PAUSED_ORPHANS, start), None):
        number = tables.u32_of(row[0])
        try:
            is_full = Allowance(view, view.tenant_of_number(number), share_bytes).is_full()
        except NotFound:
            is_full = False
        if not is_full:
            return tables.u32_key(tables.PAUSED_ORPHANS, number)
        start = (number + 1).to_bytes(4)
    return None


def _resume_orphans(change: Change) -> None:
    if prefix := resumable_orphans(change, change.share_bytes):
        for key, _ in list(islice(change.reader.scan(prefix), _BUDGET // 4)):
            change.writer.delete(key)
            if volume := catalog.volume_of_id(change.reader, int.from_bytes(key[len(prefix) :])):
                queue_orphans(change.writer, volume)


def _must_pause(change: Change, volume: ns.VolumeRecord) -> bool:
    """A sweep adds rows if it keeps versions, or hides the files of a snapshot or clone."""
    adds_rows = volume.versioning or get_layer(change.reader, volume.layer).parent
    return bool(adds_rows) and change.allowance(volume.tenant_number).is_overdrawn()


def _sweep_orphans(change: Change, slices: Slices, volume_id: int, budget: int) -> int:
    writer, now_ms = change.writer, change.now_ms
    volume = catalog.volume_of_id(writer, volume_id)
    if volume is None or (keeps_accounts(change) and _must_pause(change, volume)):
        writer.delete(tables.u64_key(tables.ORPHAN_QUEUE, volume_id))
        if volume is not None:
            paused = tables.u32_key(tables.PAUSED_ORPHANS, volume.tenant_number)
            writer.put(tables.u64_key(paused, volume_id), b"")
        return 0
    usage = catalog.usage_of(writer, volume.tenant_number)
    editor, touched = Editor(writer, volume, usage, slices, now_ms), slices.touched
    done = sweep_orphans(editor, budget)
    editor.save()
    catalog.put_usage(writer, volume.tenant_number, usage)
    return done + slices.touched - touched


def _abort_upload(
    writer: Writer, slices: Slices, queue_key: bytes, volume_id: int, upload_id: str
) -> None:
    writer.delete(queue_key)
    volume = catalog.volume_of_id(writer, volume_id)
    if volume is None:
        return
    usage = catalog.usage_of(writer, volume.tenant_number)
    uploads = WritableUploads(writer, volume, usage, slices)
    if (upload := uploads.find(upload_id)) is not None:
        uploads.remove(upload)
        catalog.put_volume(writer, volume)
        catalog.put_usage(writer, volume.tenant_number, usage)
