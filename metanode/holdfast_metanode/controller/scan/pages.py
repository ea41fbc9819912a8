"""Long reads of the state, in short transactions with pauses between them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import TypeVar

from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.store.interface import Reader

_PAGE_ROWS = 1000
_Value = TypeVar("_Value")


@dataclass(frozen=True, slots=True)
class Pages:
    """Reads rows in pages. It may miss rows that are added or deleted during the read."""

    machine: StateMachine
    pause: Callable[[], None]
    """A function that is called after each page. It may sleep, or raise to end the read."""

    def of(
        self, rows_from: Callable[[Reader, bytes], Iterator[tuple[bytes, _Value]]]
    ) -> Iterator[list[tuple[bytes, _Value]]]:
        """Yields pages of what `rows_from(reader, first_key)` yields in the order of the keys."""
        start = b""
        while True:
            with self.machine.view() as view:
                page = list(islice(rows_from(view.reader, start), _PAGE_ROWS + 1))
            yield page[:_PAGE_ROWS]
            self.pause()
            if len(page) <= _PAGE_ROWS:
                return
            start = page[-1][0]

    def of_table(self, prefix: bytes) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yields pages of the rows under a prefix, whose keys lack that prefix."""
        return self.of(
            lambda reader, start: (
                (key[len(prefix) :], value) for key, value in reader.scan(prefix, start)
            )
        )

    def rows(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        for page in self.of_table(prefix):
            yield from page
