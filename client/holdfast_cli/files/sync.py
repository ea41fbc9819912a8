"""Compares two trees by merging their sorted listings."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_cli.files.store import Item

_SECOND_NS = 10**9


def changed(source: Iterator[Item], destination: Iterator[Item]) -> Iterator[Item]:
    """Yields the entries of the source that the destination lacks, or has in another version."""
    for new, old in _pairs(source, destination):
        if new is not None and (old is None or _differs(new, old)):
            yield new


def extraneous(source: Iterator[Item], destination: Iterator[Item]) -> Iterator[Item]:
    """Yields the entries that only the destination has; of a directory, not its content too."""
    directory = None
    for new, old in _pairs(source, destination):
        if new is None and old is not None and not (directory and old.path.startswith(directory)):
            directory = old.path if old.kind == "directory" else None
            yield old


def _pairs(
    source: Iterator[Item], destination: Iterator[Item]
) -> Iterator[tuple[Item | None, Item | None]]:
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


def _differs(new: Item, old: Item) -> bool:
    if new.kind == "directory":
        return new.mode is not None and (old.mode is None or bool((new.mode ^ old.mode) & 0o777))
    if new.kind != old.kind or new.kind == "symlink":
        return (new.kind, new.target) != (old.kind, old.target)
    return new.size != old.size or not _is_same_time(new.mtime_ns or 0, old.mtime_ns or 0)


def _is_same_time(new_ns: int, old_ns: int) -> bool:
    """Some file systems store only microseconds or whole seconds."""
    return old_ns in (new_ns, new_ns - new_ns % 1000, new_ns - new_ns % _SECOND_NS)
