"""The last mark that each data node has reported of its flash. A lower one is of an old image."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast_kvstore.cluster_map import ClusterMap
from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto.meta_pb2 import JoinReply
from holdfast_proto.recovery_pb2 import FlashMark

_REPLACED_MAX = 64


def mark_of(reader: Reader, node: int, incarnation: int) -> int:
    """Returns the mark of one flash store, or 0."""
    stored = _stored(reader, node)
    return stored.mark if stored.incarnation == incarnation else 0


def describe_flash(reader: Reader, incarnation: int, reply: JoinReply) -> None:
    """Tells a joining node what the cluster knows of its flash."""
    reply.flash_mark = mark_of(reader, reply.id, incarnation)
    if incarnation in _stored(reader, reply.id).replaced:
        marks = (FlashMark.FromString(value) for _, value in reader.scan(tables.FLASH_MARKS))
        reply.flash_was_replaced = True
        reply.others_were_replaced = any(it.replaced for it in marks if it.node != reply.id)


def _stored(reader: Reader, node: int) -> FlashMark:
    return FlashMark.FromString(reader.get(tables.u64_key(tables.FLASH_MARKS, node)) or b"")


def put_marks(writer: Writer, cluster_map: ClusterMap, marks: Iterable[FlashMark]) -> None:
    """Stores marks, and forgets those of removed nodes."""
    for mark in marks:
        old = _stored(writer, mark.node)
        earlier = [it for it in (*old.replaced, old.incarnation) if it not in (0, mark.incarnation)]
        mark.replaced[:] = earlier[-_REPLACED_MAX:]
        writer.put(tables.u64_key(tables.FLASH_MARKS, mark.node), mark.SerializeToString())
    nodes = {node.id for node in cluster_map.nodes}
    for key, _ in list(writer.scan(tables.FLASH_MARKS)):
        if tables.u64_of(key) not in nodes:
            writer.delete(key)
