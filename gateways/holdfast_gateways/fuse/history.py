"""Replays the change log to find the inodes that were removed, and the old paths of moved ones."""

from __future__ import annotations

from collections import defaultdict, deque
from dataclasses import dataclass, field

from holdfast import Change

_SOURCES_MAX = 8


@dataclass(slots=True, eq=False)
class Place:
    """A file or directory in the change log, or an ancestor of one. A rename moves it."""

    parent: Place | None
    inode: int = 0
    """The inode number, or 0 if the log does not give it."""
    is_removed: bool = False
    children: dict[str, Place] = field(default_factory=dict)
    original: dict[str, Place] = field(default_factory=dict)
    """The child that each name had at the start of the log. A directory's name ends with "/"."""

    def child(self, name: str) -> Place:
        """Returns the child that has this name now, and creates it if it is not known yet."""
        if (child := self.children.get(name)) is None:
            child = self.children[name] = Place(self)
            self.original.setdefault(name, child)
        return child

    def is_gone(self) -> bool:
        """Returns whether this place, or a directory above it, was removed."""
        place = self
        while not place.is_removed and place.parent is not None:
            place = place.parent
        return place.is_removed


class History:
    """The result of replaying the change log. A file with hard links is tracked by only one of its
    names, and counts as removed when that name is removed."""

    def __init__(self) -> None:
        self.is_complete = False
        self.sources: dict[int, deque[str]] = defaultdict(lambda: deque(maxlen=_SOURCES_MAX))
        """By inode: the paths from which it was last renamed."""
        self._root = Place(None)
        self._places: dict[int, Place] = {}

    def add(self, change: Change) -> None:
        if not change.path:
            return
        directory, name = self._split(change.path)
        place = directory.child(name)
        if change.kind == "delete":
            directory.children.pop(name).is_removed = True
        elif change.kind == "rename" or (change.kind == "put" and not name.endswith("/")):
            place.is_removed = True
            place = directory.children[name] = self._take(change)
            place.parent = directory
        place.inode = change.inode
        if change.kind != "delete" or change.inode not in self._places:
            self._places[change.inode] = place

    def find(self, inode: int, directory: Place | None, path: str) -> Place:
        """Returns the place of an inode that was seen at `path` in `directory` (or the root)."""
        if (place := self._places.get(inode)) is not None:
            return place
        place = directory or self._root
        for name in (names := _components(path)):
            original = place.original.get(name)
            # The log did not mention `inode`. So if it gave an inode number to the original
            # directory, `inode` is a later directory with that name. That directory is implicit,
            # and the log does not record its creation.
            is_later = original and len(names) == 1 and name[-1] == "/" and original.inode
            place = place.child(name) if original is None or is_later else original
        return place

    def _take(self, change: Change) -> Place:
        if change.kind != "rename" or not change.source:
            return Place(None)
        self.sources[change.inode].appendleft(change.source)
        directory, name = self._split(change.source)
        directory.child(name)
        return directory.children.pop(name)

    def _split(self, path: str) -> tuple[Place, str]:
        *names, last = _components(path)
        place = self._root
        for name in names:
            place = place.child(name)
        return place, last


def _components(path: str) -> list[str]:
    *directories, file = path.split("/")
    return [f"{name}/" for name in directories] + [file] * bool(file)
