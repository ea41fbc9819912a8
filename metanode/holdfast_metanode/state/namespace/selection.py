"""The paths that a diff or merge covers: those that the caller names and its key permits."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Sequence
from itertools import takewhile

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects.limits import SELECTED_PATHS_MAX
from holdfast_kvstore.objects.names import encode_literal, shortened
from holdfast_kvstore.objects.units import SIDECARS, database_of, repository_of

END = b"\0"
"""Appended to a path, this makes a prefix that selects only that file. No path contains NUL."""


class Selection:
    """A set of prefixes, none of which starts with another, without what is skipped."""

    def __init__(self, prefixes: Iterable[bytes]) -> None:
        self.skips: Callable[[bytes], bool] = lambda _: False
        """Returns whether a path is left out, by itself or through a directory above it."""
        self.prefixes: list[bytes] = []
        for prefix in sorted(prefixes):
            if not (self.prefixes and prefix.startswith(self.prefixes[-1])):
                self.prefixes.append(prefix)

    @classmethod
    def of_paths(cls, paths: Sequence[str]) -> Selection:
        """Selects files and directories, or all if there are no paths. Raises InvalidArgument."""
        if len(paths) > SELECTED_PATHS_MAX:
            raise InvalidArgument(
                f"{len(paths)} paths are given, and the limit is {SELECTED_PATHS_MAX}"
            )
        prefixes: list[bytes] = []
        for path in map(encode_literal, paths or [""]):
            prefixes += [path] if path[-1:] in (b"", b"/") else [path + END, path + b"/"]
        return cls(prefixes)

    @property
    def is_everything(self) -> bool:
        return self.prefixes == [b""]

    def within(self, prefixes: Iterable[str]) -> Selection:
        """Returns the part that starts with one of `prefixes`."""
        other = Selection(prefix.encode() for prefix in prefixes)
        own = filter(other._covers, self.prefixes)
        return Selection([*own, *filter(self._covers, other.prefixes)])

    def with_journals(self) -> Selection:
        """Returns this selection with all files of each database of which it names one."""
        files = {database_of(it[:-1]) for it in self.prefixes if it.endswith(END)}
        added = (it + suffix + END for it in files for suffix in (b"", *SIDECARS))
        return Selection([*self.prefixes, *added])

    def without_caches(self, names: Iterable[str]) -> Selection:
        """Returns this selection without the files and directories that have one of `names`. If
        there are any, git's lock files go too, as they would block git wherever they arrive."""
        selection, caches = Selection(self.prefixes), {it.encode() for it in names}

        def skips(path: bytes) -> bool:
            if repository_of(path) is not None and path.endswith(b".lock"):
                return True
            return not caches.isdisjoint(path.split(b"/"))

        if caches:
            selection.skips = skips
        return selection

    def includes(self, path: bytes) -> bool:
        """Returns whether a path is selected, by itself or through a directory above it."""
        return self._covers(path + END) and not self.skips(path)

    def reaches(self, path: bytes) -> bool:
        """Returns whether a path, or anything that lies in it, is selected."""
        is_above = path.endswith(b"/") and bool(self.stems(path)) and not self.skips(path)
        return is_above or self.includes(path)

    def stems(self, directory: bytes) -> list[bytes]:
        """Returns the sorted name prefixes in a directory that lead to selected paths."""
        if self._covers(directory):
            return [b""]
        later = self.prefixes[bisect_left(self.prefixes, directory) :]
        below = (
            it[len(directory) :] for it in takewhile(lambda it: it.startswith(directory), later)
        )
        return list(dict.fromkeys(rest[: rest.find(b"/") + 1 or None] for rest in below))

    def _covers(self, text: bytes) -> bool:
        at = bisect_right(self.prefixes, text)
        return at > 0 and text.startswith(self.prefixes[at - 1])


def named(paths: Sequence[str]) -> str:
    """Returns the paths of a request as an error message names them."""
    return (shortened(paths[0]) + " and others" * (len(paths) > 1)) if paths else "any path"
