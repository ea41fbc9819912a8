"""Changes a file's extents. Only the pages around each change are read and written again."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from typing import cast

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects import extents as layout
from holdfast_kvstore.objects.extents import FileExtent
from holdfast_kvstore.objects.limits import EXTENTS_MAX, PAGED_EXTENTS_MAX
from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.state.namespace.extent_pages import (
    END,
    Pages,
    Pointer,
    is_paged,
    pack_pointers,
    read_node,
    unpack_pointers,
)
from holdfast_metanode.store.interface import Reader

_ROOT_ITEMS_MAX = 64
_PAGE_ITEMS_MAX = 32
_Item = FileExtent | Pointer
_OFFSET, _END, _LENGTH = attrgetter("offset"), attrgetter("end"), attrgetter("length")


def check_extent_count(count: int, count_max: int = EXTENTS_MAX) -> None:
    """Raises InvalidArgument if a file cannot have this many extents."""
    if count > count_max:
        raise InvalidArgument(
            f"the file would consist of {count} separately written ranges, and the limit is "
            f"{count_max}: write larger ranges, or put the file as a whole"
        )


def count_extents(node: bytes) -> int:
    """Returns the number of extents in or under a node."""
    return _count(_unpack(node))


class ExtentTree:
    """One file's extents during one operation. It changes nothing in the store."""

    def __init__(self, reader: Reader, node: bytes) -> None:
        self._reader = reader
        self._items = _unpack(node)
        """The extents by offset, with pointers in place of the pages that were not loaded."""
        self._written_bytes = self.stored_bytes
        self.changed = (END, 0)
        """The range from the start of the first change to the end of the last new extent."""

    @property
    def loaded(self) -> int:
        """The number of extents and pointers in memory, as a measure of work."""
        return len(self._items)

    @property
    def count(self) -> int:
        return _count(self._items)

    @property
    def stored_bytes(self) -> int:
        return sum(map(_LENGTH, self._items))

    @property
    def dropped_bytes(self) -> int:
        """The bytes that the changes have overwritten or cut off."""
        return self._written_bytes - self.stored_bytes

    def between(self, start: int, end: int) -> list[FileExtent]:
        return cast(list[FileExtent], self._items[self._load(start, end, wholly=True)])

    def splice(self, start: int, end: int, new: Sequence[FileExtent] = ()) -> None:
        touched = self._load(start, end, wholly=False)
        extents = [item for item in self._items[touched] if isinstance(item, FileExtent)]
        self._items[touched] = layout.splice(extents, start, end, new)
        self._written_bytes += sum(map(_LENGTH, new))
        first, behind = self.changed
        self.changed = min(first, start), max(behind, new[-1].end if new else start)

    def pack(self, pages: Pages, tenant_number: int) -> bytes:
        """Returns the value for `Inode.extents`. Raises InvalidArgument if there are too many."""
        if (count := self.count) <= _ROOT_ITEMS_MAX:
            return layout.pack(self.between(0, END))
        if not rules_in(self._reader).pages_extents:
            check_extent_count(count, EXTENTS_MAX)
            return layout.pack(self.between(0, END))
        check_extent_count(count, PAGED_EXTENTS_MAX)
        items, height = self._items, 0
        highest = max(map(_height, items))
        while height < highest or len(items) > _ROOT_ITEMS_MAX:
            raised: list[_Item] = []
            for own, group in groupby(items, _height):
                run = list(group)
                raised += _paged(pages, tenant_number, run) if own == height else run
            items, height = raised, height + 1
        return _pack(items)

    def _load(self, start: int, end: int, *, wholly: bool) -> slice:
        """Loads the pages at both ends of a range, or all in it. Returns its slice of items."""
        items = self._items
        while True:
            first = bisect_right(items, start, key=_END)
            last = bisect_left(items, end, first, key=_OFFSET)
            # The range lies in a hole. Load a neighboring page, which takes the new extent.
            if first == last:
                needed = [max(first - 1, 0)] if items else []
            elif wholly:
                needed = list(range(first, last))
            else:
                ends = sorted({first, last - 1})
                needed = [at for at in ends if items[at].offset < start or items[at].end > end]
            pointers = [(at, item) for at in needed if isinstance(item := items[at], Pointer)]
            if not pointers:
                return slice(first, last)
            for at, pointer in reversed(pointers):
                items[at : at + 1] = _unpack(read_node(self._reader, pointer.page))


def _paged(pages: Pages, tenant_number: int, run: list[_Item]) -> Iterator[Pointer]:
    """Spreads items of one height evenly over as few pages as possible."""
    count = -(-len(run) // _PAGE_ITEMS_MAX)
    for number in range(count):
        items = run[len(run) * number // count : len(run) * (number + 1) // count]
        page, length = pages.draft(tenant_number, _pack(items)), sum(map(_LENGTH, items))
        height = _height(items[0]) + 1
        yield Pointer(height, page, items[0].offset, items[-1].end, length, _count(items))


def _height(item: _Item) -> int:
    return item.height if isinstance(item, Pointer) else 0


def _count(items: list[_Item]) -> int:
    return sum([item.extents if isinstance(item, Pointer) else 1 for item in items])


def _unpack(node: bytes) -> list[_Item]:
    return [*unpack_pointers(node)] if is_paged(node) else [*layout.unpack(node)]


def _pack(items: list[_Item]) -> bytes:
    if isinstance(items[0], Pointer):
        return pack_pointers(cast(list[Pointer], items))
    return layout.pack(cast(list[FileExtent], items))
