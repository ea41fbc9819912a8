"""Lists the slices that a volume or topic refers to, in pages, while it changes."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from holdfast_kvstore.namespace.rows import INODE
from holdfast_kvstore.objects import extents
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.extent_pages import flattened
from holdfast_metanode.state.namespace.rows import ancestors, rows_prefix
from holdfast_metanode.state.namespace.slice_copies import SliceOwner
from holdfast_metanode.state.sites.records import replica_of
from holdfast_metanode.state.streams import topics
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2

_PAGE_WORK = 1000
"""The rows and slices per page. One heavily fragmented file can make a page longer."""


def find_owner(reader: Reader, owner_id: int) -> SliceOwner | None:
    """Returns a volume or topic of any tenant, or None."""
    return catalog.volume_of_id(reader, owner_id) or topics.topic_of_id(reader, owner_id)


def owners_of(reader: Reader, tenant_number: int) -> Iterator[SliceOwner]:
    """Yields a tenant's volumes and topics."""
    yield from catalog.scan_volumes(reader, tenant_number)
    for name in topics.topic_names(reader, tenant_number):
        if (topic := topics.find_topic(reader, tenant_number, name)) is not None:
            yield topic


def row_prefixes(reader: Reader, owner: SliceOwner) -> set[bytes]:
    """Returns the key prefixes of the rows that may refer to an owner's slices.

    These are a topic's segments, or the inodes of a volume and of its versions, snapshots, uploads
    and replica. For a clone, they include inodes that it has replaced.
    """
    if isinstance(owner, streams_pb2.TopicRecord):
        return {topics.rows_key(owner.id, topics.SEGMENTS)}
    replica = replica_of(reader, owner.id)
    states = [owner, *catalog.scan_volumes(reader, owner.tenant_number, owner.name)]
    states += [replica.head.record, replica.staged.record, *replica.snapshots]
    found: set[bytes] = set()
    for top in (replica.layer, *(it for s in states for it in (s.layer, s.private_rows))):
        for _, layer in ancestors(reader, top):
            if (prefix := rows_prefix(layer.rows) + INODE) in found:
                break
            found.add(prefix)
    return found


def slices_after(
    reader: Reader, prefixes: Collection[bytes], cursor: bytes
) -> tuple[set[bytes], bytes]:
    """Returns the slices of the next rows, and the next cursor. An empty cursor starts the scan,
    and is returned at its end.

    Higher layers come first. Garbage collection moves rows only downwards, so none is missed.
    """
    found: set[bytes] = set()
    rows = 0
    for prefix in sorted(prefixes, reverse=True):
        if cursor and prefix > cursor:
            continue
        start = cursor[len(prefix) :] + b"\0" if cursor.startswith(prefix) else b""
        for key, value in reader.scan(prefix, start):
            if prefix.startswith(tables.TOPIC_ROWS):
                found |= extents.slice_ids(streams_pb2.Segment.FromString(value).extent)
            else:
                found |= extents.slice_ids(flattened(reader, ns.Inode.FromString(value).extents))
            if (rows := rows + 1) + len(found) >= _PAGE_WORK:
                return found, key
    return found, b""
