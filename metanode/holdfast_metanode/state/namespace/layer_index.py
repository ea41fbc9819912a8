"""Indexes frozen layers from the bottom up, in steps of bounded work. It needs level 9.

A *line* is a chain of layers that share one index. The lowest layer, which usually has most rows,
is never indexed. At most one child continues a layer's line. Each layer has a higher id
(`LayerRecord.rows`) than the layers beneath it. So a layer sees exactly those layers of its line
whose id is at most its own.
"""

from __future__ import annotations

from itertools import islice, takewhile

from holdfast_metanode.state import tables
from holdfast_metanode.state.accounting.ledger import tenant_of_id
from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.state.namespace.layers import children_of, find_layer, get_layer, put_layer
from holdfast_metanode.state.namespace.rows import ancestors, is_indexed, rows_prefix, update_index
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records

_LINE_LAYERS_MIN = 3
"""The fewest layers that start a line. A shorter one would not save enough lookups."""
_LINES_TOLERATED = 2
_RECOUNTED_EVERY = 64
"""In a deep stack, only one in this many layers of a line reads all layers beneath it."""


def tenant_of_layer(reader: Reader, layer: int) -> int:
    """Returns the tenant that is charged for a layer, or 0 if it is gone or has none."""
    record = find_layer(reader, layer)
    return 0 if record is None else tenant_of_id(reader, record.rows)


def index_beneath(writer: Writer, layer: int, tenant_number: int, budget: int) -> int:
    """Does one step for a layer if it is queued, and returns the work done."""
    queue_key = tables.u64_key(tables.INDEX_QUEUE, layer)
    if writer.get(queue_key) is None:
        return 1
    beneath = ancestors(writer, get_layer(writer, layer).parent)
    pending = list(takewhile(lambda it: it[1].parent and not is_indexed(it[1]), beneath))
    done = 1
    while pending:
        if done >= budget:
            return done + len(pending)
        number, record = pending.pop()
        if not record.index:
            if not _join_line(writer, number, record, tenant_number, len(pending) + 1):
                break
            done += record.depth // 8
        done += _index_rows(writer, record, max(1, budget - done))
        put_layer(writer, number, record)
        if not is_indexed(record):
            return done + len(pending)
    writer.delete(queue_key)
    return done


def _join_line(
    writer: Writer, layer: int, record: records.LayerRecord, tenant_number: int, waiting: int
) -> bool:
    """Adds a layer to its parent's line, or starts a new line with it. Returns False if it would
    start one but too few layers are `waiting` to be indexed."""
    parent = get_layer(writer, record.parent)
    # Normally the volume's own next layer continues the line. A clone's layer may do so if a chain
    # of clones has already stacked up too many lines. The volume then starts a line that is
    # reserved for it, or each of its clones would cost it another line.
    is_crowded = len(parent.below) > _LINES_TOLERATED
    if knows_branches := rules_in(writer).reserves_layers:
        is_heir = not record.is_branch or (is_crowded and not parent.is_line_reserved)
    else:
        is_heir = next(children_of(writer, record.parent)) == layer or is_crowded
    if parent.index and not parent.is_continued and is_heir:
        record.index, parent.is_continued = parent.index, True
        record.is_line_reserved = parent.is_line_reserved
        put_layer(writer, record.parent, parent)
    elif waiting >= _LINE_LAYERS_MIN:
        # Use only 6 bytes for the line's id, so that the index key of the longest row key from
        # another site still fits the store's limit.
        line = record.rows.to_bytes(6, "big")
        record.index = tables.u32_key(tables.LAYER_INDEX, tenant_number) + line
        record.is_line_reserved = knows_branches and not record.is_branch
    else:
        return False
    record.unindexed, index = b"", record.index
    is_recounted = parent.depth < _RECOUNTED_EVERY or not parent.depth % _RECOUNTED_EVERY
    if knows_branches and index == parent.index and not is_recounted:
        record.depth = parent.depth + 1
        record.below.extend(parent.below)
        return True
    for _, lower in ancestors(writer, record.parent):
        record.depth += 1
        if lower.index != index:
            index = lower.index
            record.below.add(index=index, rows=lower.rows)
    return True


def _index_rows(writer: Writer, record: records.LayerRecord, count: int) -> int:
    prefix = rows_prefix(record.rows)
    rows = islice(writer.scan(prefix, record.unindexed), count + 1)
    keys = [key[len(prefix) :] for key, _ in rows]
    if len(keys) > count:
        record.unindexed = keys.pop()
    else:
        record.ClearField("unindexed")
    for key in keys:
        update_index(writer, record, key, True)
    return len(keys) + 1
