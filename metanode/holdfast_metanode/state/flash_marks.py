"""The last flash mark that each data node has reported.

A flash mark is a counter that a data node stores on its flash. If a joining node has a lower mark
than it once reported, its flash is an old disk image.
"""

from __future__ import annotations

from collections.abc import Iterable

from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_metanode.state import tables
from holdfast_metanode.state.recovery import recovery_of
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto.meta_pb2 import JoinReply
from holdfast_proto.recovery_pb2 import FlashMark

_REPLACED_MAX = 64


def describe_flash(reader: Reader, incarnation: int, reply: JoinReply) -> None:
    """Fills in a join reply with what is recorded of the node's flash, and with whether other nodes
    have had corruption or replaced their flash."""
    own = _stored(reader, reply.id)
    marks = (FlashMark.FromString(value) for _, value in reader.scan(tables.FLASH_MARKS))
    others = [mark for mark in marks if mark.node != reply.id]
    reply.flash_mark = own.mark if own.incarnation == incarnation else 0
    reply.flash_was_replaced = incarnation in own.replaced
    reply.flash_is_incomplete = own.is_incomplete or own.incarnation not in (0, incarnation)
    reply.others_were_replaced = reply.flash_was_replaced and any(it.replaced for it in others)
    # After a restore, assume that other nodes had corruption. The restore may have lost such a
    # report, and a node that is down cannot send it again.
    was_restored = bool(recovery_of(reader).generation)
    reply.others_had_corruption = was_restored or any(it.had_corruption for it in others)


def was_replaced(reader: Reader, node: int, incarnation: int) -> bool:
    """Returns whether a node has had another flash since it had this one."""
    return incarnation in _stored(reader, node).replaced


def is_news(reader: Reader, mark: FlashMark) -> bool:
    """Returns whether a node's report differs from what is stored."""
    stored = _stored(reader, mark.node)
    known = stored.mark if stored.incarnation == mark.incarnation else 0
    is_newly_corrupt = mark.had_corruption and not stored.had_corruption
    is_new_flash = stored.incarnation not in (0, mark.incarnation)
    has_changed = (mark.mark, mark.is_incomplete) != (known, stored.is_incomplete)
    return has_changed or is_newly_corrupt or is_new_flash


def _stored(reader: Reader, node: int) -> FlashMark:
    return FlashMark.FromString(reader.get(tables.u64_key(tables.FLASH_MARKS, node)) or b"")


def put_marks(writer: Writer, cluster_map: ClusterMap, marks: Iterable[FlashMark]) -> None:
    """Stores marks, and forgets those of removed nodes."""
    for mark in marks:
        old = _stored(writer, mark.node)
        earlier = [it for it in (*old.replaced, old.incarnation) if it not in (0, mark.incarnation)]
        mark.replaced[:] = earlier[-_REPLACED_MAX:]
        mark.had_corruption |= old.had_corruption
        writer.put(tables.u64_key(tables.FLASH_MARKS, mark.node), mark.SerializeToString())
    nodes = {node.id for node in cluster_map.nodes}
    for key, _ in list(writer.scan(tables.FLASH_MARKS)):
        if tables.u64_of(key) not in nodes:
            writer.delete(key)
