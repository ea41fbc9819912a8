"""Keeps a command from creating a file and a directory with the same name in a volume.

A volume allows both, as S3 does, but a mount or a local copy can show only one of them.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Iterator, Sequence
from threading import Lock

from holdfast import Entry, Volume
from holdfast.errors import (
    HoldfastError,
    IsADirectory,
    NotADirectory,
    NotFound,
    PermissionDenied,
)
from holdfast_cli.files.store import url_of
from holdfast_kvstore.objects.names import is_valid_path

_Found = dict[str, Entry | HoldfastError]


class NameGuard:
    """Checks one command's writes against the volume and against each other. Thread-safe.

    It misses paths that the access key may not stat, and those created later by other clients.
    """

    def __init__(self, volume: Volume) -> None:
        self._volume = volume
        self._visible = (*volume.permitted_prefixes("read"), *volume.permitted_prefixes("list"))
        self._lock = Lock()
        self._files = Counter[str]()
        """The files that are being written, which the volume may not show yet."""
        self._directories: set[str] = set()
        """The directories that the command writes into, without their final "/"."""
        self._was_missing: dict[str, bool] = {}
        """The parent directories known not to be files. The value is True if one did not exist."""

    def check(self, path: str) -> None:
        """Raises NotADirectory if a file is in the way of a directory's path."""
        with self.writing(path):
            pass

    @contextlib.contextmanager
    def writing(self, path: str) -> Iterator[None]:
        """Like `writing_all` for one path, but raises the error if there is a conflict."""
        with self.writing_all([path]) as (error,):
            if error is not None:
                raise error
            yield

    @contextlib.contextmanager
    def writing_all(self, paths: Sequence[str]) -> Iterator[list[HoldfastError | None]]:
        """Reserves the paths for the `with` block. Yields each path's conflict error, or None.

        The path of a directory ends with "/".
        """
        with self._lock:
            errors = {path: self._reserve(path) for path in dict.fromkeys(paths)}
            reserved = [path for path, error in errors.items() if error is None]
            queries = list({query for path in reserved for query in self._queries(path)})
        try:
            outcomes = self._volume.batch.stat(queries, return_exceptions=True) if queries else []
            found = dict(zip(queries, outcomes, strict=True))
            with self._lock:
                errors |= {path: self._conflict(path, found) for path in reserved}
            yield [errors[path] for path in paths]
        finally:
            with self._lock:
                self._files -= Counter(reserved)

    def _reserve(self, path: str) -> HoldfastError | None:
        parents = _parents(path)
        if file := next((name for name in parents if name in self._files), None):
            return self._not_a_directory(file)
        if path in self._directories:
            return _is_a_directory()
        self._directories.update(parents)
        self._files[path] += 1
        return None

    def _queries(self, path: str) -> list[str]:
        """Returns the paths to stat before writing `path`: its unchecked parents, which must not be
        files, and `path` plus "/", which must not be a directory."""
        queries = [name for name in _parents(path) if name not in self._was_missing]
        directory, _, name = path.rpartition("/")
        if name and not self._was_missing.get(directory):
            queries.append(f"{path}/")
        return [
            query for query in queries if query.startswith(self._visible) and is_valid_path(query)
        ]

    def _conflict(self, path: str, found: _Found) -> HoldfastError | None:
        for name in _parents(path):
            outcome = found.get(name)
            if isinstance(outcome, Entry) and not outcome.is_dir:
                self._directories.discard(name)
                return self._not_a_directory(name)
            if failure := _failure(outcome):
                return failure
            self._was_missing.setdefault(name, isinstance(outcome, NotFound))
        outcome = found.get(f"{path}/")
        return _is_a_directory() if isinstance(outcome, Entry) else _failure(outcome)

    def _not_a_directory(self, path: str) -> NotADirectory:
        url = url_of(self._volume.name, path)
        return NotADirectory(f"{url} is a file or a symbolic link, not a directory")


def _is_a_directory() -> IsADirectory:
    return IsADirectory("the destination is a directory, which a file cannot replace")


def _failure(outcome: Entry | HoldfastError | None) -> HoldfastError | None:
    """Returns the error of a failed stat. NotFound and PermissionDenied are not failures."""
    if isinstance(outcome, HoldfastError) and not isinstance(outcome, NotFound | PermissionDenied):
        return outcome
    return None


def _parents(path: str) -> list[str]:
    """Returns a path's parent directories, such as "a" and "a/b" for "a/b/c" or "a/b/". It skips
    the parent "a/" of "a//b", because no file can have that name."""
    names = (path[:end] for end, character in enumerate(path) if character == "/")
    return [name for name in names if name and not name.endswith("/")]
