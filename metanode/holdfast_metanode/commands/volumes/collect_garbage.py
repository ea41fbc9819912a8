"""One bounded step of garbage collection. The leader proposes it while there is work."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice, takewhile

from holdfast_kvstore.errors import NotFound
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.tenants.delete_tenant import due_tenant, sweep_tenants
from holdfast_metanode.commands.volumes.pools import remove_unused_pools
from holdfast_metanode.state import backups, tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.change_log import dropped_position
from holdfast_metanode.state.namespace.editor import VolumeEditor, queue_orphans
from holdfast_metanode.state.namespace.layer_index import index_beneath, tenant_of_layer
from holdfast_metanode.state.namespace.layer_sweep import drop_if_hidden, sweep_layer
from holdfast_metanode.state.namespace.orphans import sweep_orphans
from holdfast_metanode.state.namespace.rows import ORPHAN
from holdfast_metanode.state.namespace.slices import Slices
from holdfast_metanode.state.namespace.uploads import WritableUploads, first_expired_upload
from holdfast_metanode.state.namespace.versions import scan_archive
from holdfast_metanode.state.streams.sweep import has_stream_garbage, sweep_streams
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records

_BUDGET = 2000
"""The rows that one step may process for each kind of work."""
_POSTPONED_MS = 5_000


def has_work(reader: Reader, now_ms: int) -> bool:
    """Returns whether a step would find rows to remove."""
    queues = (tables.LAYER_QUEUE, tables.ORPHAN_QUEUE, tables.INDEX_QUEUE, tables.PAGE_QUEUE)
    is_queued = any(next(reader.scan(queue), None) for queue in queues)
    is_queued = is_queued or has_stream_garbage(reader, now_ms)
    is_queued = is_queued or backups.first_ended(backups.backup_table(reader), now_ms) is not None
    is_queued = is_queued or due_tenant(reader, now_ms) is not None
    is_queued = is_queued or any(_due_pauses(reader, now_ms))
    return is_queued or first_expired_upload(reader, now_ms) is not None


@declare("collect_garbage")
def apply(change: Change, command: records.CollectGarbage) -> records.Result:
    """Takes one step. Everything in the command is checked again, so a stale one is harmless."""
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
    done = 0
    while done < _BUDGET and (layer := _first(writer, tables.INDEX_QUEUE)):
        done += _index_layers(change, layer, command.is_store_full, _BUDGET - done)
    _resume_orphans(change)
    done = 0
    while done < _BUDGET and (volume_id := _first(writer, tables.ORPHAN_QUEUE)):
        done += 1 + _sweep_orphans(change, slices, volume_id, _BUDGET - done)
    touched_max = slices.touched + _BUDGET
    while slices.touched < touched_max and (due := first_expired_upload(writer, change.now_ms)):
        _abort_upload(writer, slices, *due)
        touched_max -= 4
    slices.sweep_pages(_BUDGET)
    sweep_streams(change, slices)
    slices.sweep_backup(_BUDGET)
    sweep_tenants(change)
    return records.Result()


def _first(reader: Reader, queue: bytes) -> int:
    key, _ = next(reader.scan(queue), (b"", b""))
    return tables.u64_of(key)


def _forget_slices(change: Change, slices: Slices, command: records.CollectGarbage) -> None:
    tenants, is_early = set(), change.rules().notes_births
    for slice_id in command.deleted_slices:
        if (record := slices.forget(slice_id, uncounts_early=is_early)) is not None:
            catalog.count_in_pool(change.writer, record.tenant_number, record.redundancy, slices=-1)
            tenants.add(record.tenant_number)
    for tenant_number in sorted(tenants):
        remove_unused_pools(change, tenant_number)
    for slice_id in command.postponed_slices:
        slices.postpone(slice_id, _POSTPONED_MS)


def _index_layers(change: Change, layer: int, is_store_full: bool, budget: int) -> int:
    """Indexes the layers beneath `layer`. If the store or the tenant's quota is full, it drops
    `layer` from the queue instead. The next snapshot or clone queues it again."""
    tenant_number = tenant_of_layer(change.reader, layer)
    try:
        has_room = not is_store_full and not change.allowance(tenant_number).is_full()
    except NotFound:
        has_room = False
    if has_room:
        return index_beneath(change.writer, layer, tenant_number, budget)
    change.writer.delete(tables.u64_key(tables.INDEX_QUEUE, layer))
    return 1


def _due_pauses(reader: Reader, now_ms: int) -> Iterator[bytes]:
    keys = (key for key, _ in reader.scan(tables.PAUSED_ORPHANS))
    return takewhile(lambda key: tables.u64_of(key) <= now_ms, keys)


def _resume_orphans(change: Change) -> None:
    for key in list(islice(_due_pauses(change.reader, change.now_ms), _BUDGET // 8)):
        change.writer.delete(key)
        if volume := catalog.volume_of_id(change.reader, int.from_bytes(key[9:])):
            queue_orphans(change.writer, volume)


def _must_pause(change: Change, editor: VolumeEditor) -> bool:
    """Returns whether the cleanup of deleted directories must pause for the tenant's quota.

    It pauses if the tenant is over its quota and the cleanup would add rows. That is the case in a
    volume with frozen layers or old versions, until the tenant deletes those.
    """
    if not change.allowance(editor.volume.tenant_number).is_overdrawn():
        return False
    has_versions = next(scan_archive(editor.tree, b""), None) is not None
    has_orphans = any(value for _, value in islice(editor.rows.scan(ORPHAN), _BUDGET))
    return has_orphans and (editor.rows.depth > 1 or has_versions)


def _sweep_orphans(change: Change, slices: Slices, volume_id: int, budget: int) -> int:
    """Empties a volume's deleted directories. It also trims the change log."""
    writer, queue_key = change.writer, tables.u64_key(tables.ORPHAN_QUEUE, volume_id)
    volume = catalog.volume_of_id(writer, volume_id)
    if volume is None or volume.HasField("merge"):  # The end of a merge queues it again.
        writer.delete(queue_key)
        return 0
    usage = catalog.usage_of(writer, volume.tenant_number)
    editor = VolumeEditor(writer, volume, usage, slices, change.now_ms, change.hot.rules)
    touched = slices.touched
    if change.hot.rules.keeps_accounts and _must_pause(change, editor):
        paused = tables.u64_key(tables.PAUSED_ORPHANS, change.now_ms + _POSTPONED_MS)
        writer.put(tables.u64_key(paused, volume_id), b"")
        writer.delete(queue_key)
        done = 4 * editor.rows.depth
    else:
        done = sweep_orphans(editor, budget)
    editor.save()
    catalog.put_usage(writer, volume.tenant_number, usage)
    if change.hot.rules.keeps_accounts and volume.position_dropped < dropped_position(volume):
        writer.put(queue_key, writer.get(queue_key) or b"")
        done += budget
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
