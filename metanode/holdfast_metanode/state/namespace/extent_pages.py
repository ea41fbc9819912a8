"""The pages that hold the extents of heavily fragmented files, from level 9 on.

`Inode.extents` and each page hold a *node* of a B-tree: either packed extents, or pointers to
pages. A page's node never changes, and its hash is the page's id. Each page counts the stored
inodes and pages that point to it. So a copy of an inode shares its pages, just as it shares slices.
"""

from __future__ import annotations

import hashlib
import struct
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from holdfast_kvstore.objects import extents as layout
from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader, Writer

END = 1 << 64
"""An offset beyond the end of every file."""
_POINTER = struct.Struct("<16sQQQIx")
_HEADER = struct.Struct(">IQ")
_FREED_AT_ONCE = 16
"""How many pages a change may free beyond those it replaces. Garbage collection frees the rest."""


class Pointer(NamedTuple):
    """A pointer to a page, with a summary of the extents under it."""

    height: int
    """The page's height in the tree, which is 1 for a page of extents."""
    page: bytes
    offset: int
    end: int
    length: int
    """The total length of the extents under the page."""
    extents: int


class _Page(NamedTuple):
    tenant_number: int
    references: int
    node: bytes


def is_paged(node: bytes) -> bool:
    """Returns whether a node holds pointers rather than extents. A node of n pointers has 1 + 45 *
    n bytes, which is never a multiple of an extent's size."""
    return len(node) % layout.RECORD_BYTES != 0


def pack_pointers(pointers: Sequence[Pointer]) -> bytes:
    """Packs pointers of equal height into a node."""
    return bytes([pointers[0].height]) + b"".join([_POINTER.pack(*it[1:]) for it in pointers])


def unpack_pointers(node: bytes) -> list[Pointer]:
    """Reverses `pack_pointers`."""
    height = node[:1]
    return [Pointer._make((*height, *fields)) for fields in _POINTER.iter_unpack(node[1:])]


def read_node(reader: Reader, page: bytes) -> bytes:
    """Returns the node in a page."""
    return _read(reader, page).node


def leaves(reader: Reader, node: bytes, start: int = 0, end: int = END) -> Iterator[bytes]:
    """Yields, in order, the nodes of packed extents that cover `start` to `end`."""
    if not is_paged(node):
        yield node
        return
    for page, first, behind, _, _ in _POINTER.iter_unpack(node[1:]):
        if behind > start and first < end:
            yield from leaves(reader, read_node(reader, page), start, end)


def flattened(reader: Reader, node: bytes, start: int = 0, end: int = END) -> bytes:
    """Returns `leaves` as one run of packed extents, which is the form that clients know."""
    return b"".join(leaves(reader, node, start, end))


class Pages:
    """Changes to the table of pages within one command."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._drafts: dict[bytes, _Page] = {}

    def draft(self, tenant_number: int, node: bytes) -> bytes:
        """Returns the id of a new page, which is stored only when a stored inode refers to it."""
        page = hashlib.blake2b(node, digest_size=16).digest()
        self._drafts[page] = _Page(tenant_number, 0, node)
        return page

    def exchange(
        self, before: bytes, after: bytes
    ) -> tuple[list[bytes], list[bytes], list[bytes], int]:
        """Updates the reference counts of pages when the stored node `before` becomes `after`.

        Returns the extent nodes that were removed, the extent nodes that were added, the nodes of
        existing pages that gained a reference, and the number of rows written.
        """
        gained: Counter[bytes] = Counter()
        created: dict[bytes, _Page] = {}
        new = [after]
        for node in filter(is_paged, new):
            gained.update(pages := _pages_in(node))
            for page in filter(self._drafts.__contains__, pages):
                draft = self._drafts.pop(page)
                if self._writer.get(tables.EXTENT_PAGES + page) is None:
                    created[page] = draft
                    new.append(draft.node)
        gone, written = [before], 0
        for node in filter(is_paged, gone):
            for page in _pages_in(node):
                if gained.get(page):
                    gained[page] -= 1
                    continue
                stored, written = _read(self._writer, page), written + 1
                if stored.references == 1 and len(gone) <= len(created) + _FREED_AT_ONCE:
                    self._writer.delete(tables.EXTENT_PAGES + page)
                    gone.append(stored.node)
                else:
                    self._count(page, stored, -1)
        shared = []
        for page, count in gained.items():
            if count:
                stored, written = created.get(page) or _read(self._writer, page), written + 1
                if not stored.references and page not in created:
                    self._writer.delete(tables.PAGE_QUEUE + page)
                self._count(page, stored, count)
                if page not in created:
                    shared.append(stored.node)
        return _of_extents(gone), _of_extents(new), shared, written

    def remove_unused(self) -> bytes | None:
        """Removes a page without references, if any. The caller must release the returned node."""
        key, _ = next(self._writer.scan(tables.PAGE_QUEUE), (b"", b""))
        if not key:
            return None
        node = read_node(self._writer, key[1:])
        self._writer.delete(key)
        self._writer.delete(tables.EXTENT_PAGES + key[1:])
        return node

    def _count(self, page: bytes, stored: _Page, change: int) -> None:
        header = _HEADER.pack(stored.tenant_number, stored.references + change)
        self._writer.put(tables.EXTENT_PAGES + page, header + stored.node)
        if not stored.references + change:
            self._writer.put(tables.PAGE_QUEUE + page, b"")


def _read(reader: Reader, page: bytes) -> _Page:
    value = reader.get(tables.EXTENT_PAGES + page)
    assert value is not None, "a page that is pointed to exists"
    tenant_number, references = _HEADER.unpack_from(value)
    return _Page(tenant_number, references, value[_HEADER.size :])


def _pages_in(node: bytes) -> list[bytes]:
    return [node[at : at + 16] for at in range(1, len(node), _POINTER.size)]


def _of_extents(nodes: list[bytes]) -> list[bytes]:
    return [node for node in nodes if not is_paged(node)]
