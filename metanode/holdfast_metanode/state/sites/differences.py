"""The rows that the home sends to a replica, a page at a time."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, takewhile

from holdfast_metanode.state.namespace.layers import stack_of
from holdfast_metanode.state.namespace.rows import CHANGE, Rows, ancestors
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_PAGE_ROWS_MAX = 1000
_PAGE_BYTES_MAX = 512 << 10


def changed_rows(reader: Reader, base: int, layer: int, after: bytes) -> pb.RowPage:
    """Returns rows that turn the content of the frozen layer `base` into that of `layer`.

    A row can differ only if it lies in a layer that the two do not have in common. Merges between
    two pages change neither content. With `base` 0, all rows differ.
    """
    old, new = _ancestors(reader, base), _ancestors(reader, layer)
    apart = [rows for number, rows in (old | new).items() if (number in old) != (number in new)]
    content = Rows(reader, stack_of(reader, layer))
    keys = Rows(reader, apart).scan(b"", after + b"\0") if apart else ()
    return _page((key, content.get(key) or b"") for key, _ in keys)


def private_rows(reader: Reader, volume: ns.VolumeRecord, after: bytes) -> pb.RowPage:
    """Returns a volume's private rows, without the changes up to its `position_dropped`."""
    rows = Rows(reader, [volume.private_rows])
    before_log = takewhile(lambda row: row[0] < CHANGE, rows.scan(b"", after + b"\0"))
    start = max(after, CHANGE + volume.position_dropped.to_bytes(8, "big"))
    return _page(chain(before_log, rows.scan(b"", start + b"\0")))


def _ancestors(reader: Reader, layer: int) -> dict[int, int]:
    """Returns the row numbers of a layer and of those below it, by layer."""
    return {number: record.rows for number, record in ancestors(reader, layer)}


def _page(rows: Iterable[tuple[bytes, bytes]]) -> pb.RowPage:
    page, nbytes = pb.RowPage(), 0
    for key, value in rows:
        page.rows.add(key=key, value=value)
        nbytes += len(key) + len(value)
        if len(page.rows) == _PAGE_ROWS_MAX or nbytes > _PAGE_BYTES_MAX:
            page.next = key
            break
    return page
