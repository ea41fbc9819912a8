"""The last mark that each data node has reported of its flash. A lower one is of an old image."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast_kvstore.cluster_map import ClusterMap
from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto.recovery_pb2 import FlashMark


def mark_of(reader: Reader, node: int, incarnation: int) -> int:
    """Returns the mark of one flash store, or 0."""
    stored = FlashMark.FromString(reader.get(tables.u64_key(tables.FLASH_MARKS, node)) or b"")
    return stored.mark if stored.incarnation == incarnation else 0


def put_marks(writer: Writer, cluster_map: ClusterMap, marks: Iterable[FlashMark]) -> None:
    """Stores marks, and forgets those of removed nodes."""
    for mark in marks:
        writer.put(tables.u64_key(tables.FLASH_MARKS, mark.node), mark.SerializeToString())
    nodes = {node.id for node in cluster_map.nodes}
    for key, _ in list(writer.scan(tables.FLASH_MARKS)):
        if tables.u64_of(key) not in nodes:
            writer.delete(key)
