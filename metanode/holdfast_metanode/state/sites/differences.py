"""The rows that the home sends to a replica, a page at a time."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice, takewhile

from holdfast_kvstore.cluster.sites import PAGE_BYTES_MAX
from holdfast_kvstore.namespace.rows import INODE
from holdfast_kvstore.namespace.tree import INODE_KEY_BYTES
from holdfast_kvstore.objects import extents as layout
from holdfast_metanode.state.namespace.extent_pages import is_paged, leaves
from holdfast_metanode.state.namespace.layers import stack_of, unshared_layers
from holdfast_metanode.state.namespace.rows import CHANGE, Rows, extents_in
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_PAGE_ROWS_MAX = 1000
_PART_LEAVES = 256


def changed_rows(
    reader: Reader, base: int, layer: int, after: bytes, bytes_max: int = 0
) -> pb.RowPage:
    """Returns rows that turn the content of the frozen layer `base` into that of `layer`.

    Garbage collection may merge layers between two pages, which changes the content of neither.
    With `base` 0, all rows differ.
    """
    content = Rows(reader, stack_of(reader, layer))
    keys = changed_keys(reader, [base, layer], after)
    rows = (row for key in keys for row in _sent(content, key))
    if after[:1] == INODE:
        key, offset = after[:INODE_KEY_BYTES], int.from_bytes(after[INODE_KEY_BYTES:], "big")
        return _page(chain(islice(_sent(content, key, offset), 1, None), rows), bytes_max)
    return _page(rows, bytes_max)


def changed_keys(reader: Reader, tops: Sequence[int], after: bytes) -> Iterator[bytes]:
    """Yields, in order, the keys after `after` whose rows may differ between the layers `tops`."""
    if unshared := [record.rows for record in unshared_layers(reader, tops)[0]]:
        yield from (key for key, _ in Rows(reader, unshared).scan(b"", after + b"\0"))


def _sent(rows: Rows, key: bytes, offset: int = 0) -> Iterator[tuple[bytes, bytes]]:
    """Yields a row as it is sent. An inode includes its extents, since pages are not replicated.

    A large inode is sent in parts. The first begins at `offset`, and the key of each further part
    ends with that part's offset.
    """
    value = rows.get(key) or b""
    if not is_paged(root := extents_in(key, value)):
        yield key, value
        return
    inode, pending = ns.Inode.FromString(value), leaves(rows.reader, root, offset)
    inode.replaced_bytes = 0
    inode.extents = b"".join(islice(pending, _PART_LEAVES))
    yield key, inode.SerializeToString(deterministic=True)
    while part := b"".join(islice(pending, _PART_LEAVES)):
        start = layout.unpack(part[: layout.RECORD_BYTES])[0].offset
        yield key + start.to_bytes(8, "big"), ns.Inode(extents=part).SerializeToString()


def private_rows(
    reader: Reader, volume: ns.VolumeRecord, after: bytes, bytes_max: int = 0
) -> pb.RowPage:
    """Returns a volume's private rows, without the changes up to its `position_dropped`."""
    rows = Rows(reader, [volume.private_rows])
    before_log = takewhile(lambda row: row[0] < CHANGE, rows.scan(b"", after + b"\0"))
    start = max(after, CHANGE + volume.position_dropped.to_bytes(8, "big"))
    return _page(chain(before_log, rows.scan(b"", start + b"\0")), bytes_max)


def _page(rows: Iterable[tuple[bytes, bytes]], bytes_max: int) -> pb.RowPage:
    page, nbytes = pb.RowPage(), 0
    bytes_max = min(bytes_max or PAGE_BYTES_MAX, PAGE_BYTES_MAX)
    for key, value in rows:
        page.rows.add(key=key, value=value)
        nbytes += len(key) + len(value)
        if len(page.rows) == _PAGE_ROWS_MAX or nbytes > bytes_max:
            page.next = key
            break
    return page
