"""Compares two trees by merging their sorted listings."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from holdfast_cli.files.store import IsExcluded, Item

_SECOND_NS = 10**9


def changed(
    source: Iterator[Item], destination: Iterator[Item], mode_bits: int
) -> Iterator[tuple[Literal["copy", "chmod"], Item]]:
    """Yields the action and the item for each source entry that is missing or different.

    `mode_bits` are the bits of a mode that the destination keeps.
    """
    for new, old in pairs(source, destination):
        if new is None:
            continue
        if old is None or has_other_content(new, old):
            yield "copy", new
        elif _has_other_mode(new, old, mode_bits):
            yield "chmod" if new.kind == "file" else "copy", new


def extraneous(
    source: Iterator[Item], destination: Iterator[Item], is_excluded: IsExcluded
) -> list[Item]:
    """Returns the entries to delete, which only the destination has.

    A returned directory is deleted with its content. One that holds an excluded entry is kept.
    """
    unwanted: list[Item] = []
    entered: list[int] = []  # The indexes of the unwanted directories above the current entry.
    for new, old in pairs(source, destination):
        if new is not None or old is None:
            continue
        while entered and not old.path.startswith(unwanted[entered[-1]].path):
            del unwanted[entered.pop() + 1 :]
        if is_excluded(old.path):
            while entered:
                del unwanted[entered.pop()]
        else:
            if old.kind == "directory":
                entered.append(len(unwanted))
            unwanted.append(old)
    return unwanted[: entered[0] + 1] if entered else unwanted


def pairs(
    source: Iterator[Item], destination: Iterator[Item]
) -> Iterator[tuple[Item | None, Item | None]]:
    """Yields the entries of both listings by path, with None for one that is missing."""
    old = next(destination, None)
    for new in source:
        while old is not None and old.path < new.path:
            yield None, old
            old = next(destination, None)
        if old is not None and old.path == new.path:
            yield new, old
            old = next(destination, None)
        else:
            yield new, None
    while old is not None:
        yield None, old
        old = next(destination, None)


def _has_other_mode(new: Item, old: Item, mode_bits: int) -> bool:
    if new.mode is None or new.kind == "symlink":
        return False
    return old.mode is None or bool((new.mode ^ old.mode) & mode_bits)


def has_other_content(new: Item, old: Item) -> bool:
    """Compares two entries of one path by their kind, size and time."""
    if new.kind == "directory":
        return False
    if new.kind != old.kind or new.kind == "symlink":
        return (new.kind, new.target) != (old.kind, old.target)
    return new.size != old.size or not _is_same_time(new.mtime_ns or 0, old.mtime_ns or 0)


def _is_same_time(new_ns: int, old_ns: int) -> bool:
    """Compares two times, allowing for file systems that store only microseconds or seconds."""
    return old_ns in (new_ns, new_ns - new_ns % 1000, new_ns - new_ns % _SECOND_NS)
