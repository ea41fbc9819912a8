"""Splits a stream of items into groups by their weight."""

from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

_Item = TypeVar("_Item")


def grouped(
    items: Iterable[_Item], limit: int, weight: Callable[[_Item], int] = lambda _: 1
) -> Iterator[list[_Item]]:
    """Yields consecutive groups. Each ends with the item that takes its weight to `limit`."""
    group, total = [], 0
    for item in items:
        group.append(item)
        total += weight(item)
        if total >= limit:
            yield group
            group, total = [], 0
    if group:
        yield group
