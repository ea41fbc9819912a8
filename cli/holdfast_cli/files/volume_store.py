"""A directory of a volume as one end of a copy."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import cast

from holdfast import Attributes, Entry, FileRef, ReadableFile, Volume, WritableFile
from holdfast.errors import (
    AlreadyExists,
    HoldfastError,
    InvalidArgument,
    IsADirectory,
    NotFound,
    PermissionDenied,
)
from holdfast_cli.files.links import followed
from holdfast_cli.files.name_guard import NameGuard
from holdfast_cli.files.store import (
    CHUNK_BYTES,
    HEADERS,
    FileError,
    IsExcluded,
    Item,
    OnError,
    url_of,
)
from holdfast_kvstore.objects.names import encode_path
from holdfast_kvstore.objects.s3_attributes import xattr_of
from holdfast_kvstore.objects.weights import AT_EVERY_PATH, SUPERSEDED

_XATTRS = {name: xattr_of(name) for name in HEADERS}
"""The extended attributes in which the S3 gateway keeps the headers."""


class VolumeStore:
    """Implements `Store`. `root` is empty or ends with "/", and leads through no symbolic link."""

    mode_bits = 0o7777

    def __init__(self, volume: Volume, root: str, guard: NameGuard) -> None:
        self.volume = volume
        self.root = root
        self._guard = guard

    def name(self, path: str) -> str:
        return url_of(self.volume.name, self.root + path)

    def stat(self, path: str, *, follow: bool = False) -> Item:
        entry = self.volume.stat(self.root + path)
        if follow and entry.kind == "symlink":
            linked = self.volume.stat(followed(self.volume, entry.path))
            if linked.kind == "symlink":  # Below feature level 9, only `open` follows a link.
                with self.volume.open(linked.path) as file:
                    linked = cast(ReadableFile, file).entry
            return replace(_item(path, linked), linked_path=linked.path)
        return _item(entry.path[len(self.root) :], entry)

    def checked_target(self, path: str) -> str:
        """Returns a symbolic link's target, for copying the link. Raises PermissionDenied if the
        copied link could lead to paths that the link's creator was not allowed to use."""
        return self.volume.posix.stat(FileRef(self.root + path)).checked_target(self.root)

    def walk(self, on_error: OnError, is_excluded: IsExcluded) -> Iterator[Item]:
        skipped = None
        for item in self._items():
            if skipped is None or not item.path.startswith(skipped):
                skipped = item.path if item.kind == "directory" and is_excluded(item.path) else None
                yield item

    def _items(self) -> Iterator[Item]:
        previous = ""
        for entry in self.volume.list(self.root, recursive=True):
            path = entry.path[len(self.root) :]
            # Yield the implicit parent directories too, which the volume's listing leaves out.
            end = path.find("/") + 1
            while 0 < end < len(path):
                if not previous.startswith(path[:end]):
                    yield Item(path[:end], "directory")
                end = path.find("/", end) + 1
            previous = path
            if path:
                yield _item(path, entry)

    def read(self, item: Item) -> Iterator[bytes]:
        with self.volume.open(self._origin(item)) as file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    def read_small(self, items: Sequence[Item]) -> list[bytes | FileError]:
        errors = [self._path_error(item.path) for item in items]
        valid = [self._origin(item) for item, error in zip(items, errors, strict=True) if not error]
        contents = iter(self.volume.batch.get(valid, return_exceptions=True))
        return [error or next(contents) for error in errors]

    def with_metadata(self, items: Sequence[Item]) -> list[Item | FileError]:
        """Returns the items with the metadata and headers that the S3 gateway would serve."""
        found = self.volume.objects.stat_many((self._origin(item), None) for item in items)
        return [
            info
            if isinstance(info, HoldfastError)
            else replace(item, metadata=info.metadata, headers=_headers(info.xattrs))
            for item, info in zip(items, found, strict=True)
        ]

    def write(self, item: Item, chunks: Iterable[bytes], *, overwrite: bool) -> None:
        path = self._checked(item.path)
        with self._guard.writing(path):
            if item.kind == "symlink":
                self._symlink(item, path, overwrite)
            else:
                self._file(item, path, chunks, overwrite)

    def _file(self, item: Item, path: str, chunks: Iterable[bytes], overwrite: bool) -> None:
        opened = self.volume.open(path, "wb" if overwrite else "xb", attributes=_kept(item))
        file = cast(WritableFile, opened)
        file.save_state.silence()  # The command reports a failed save itself.
        with file:
            file.writelines(chunks)

    def _symlink(self, item: Item, path: str, overwrite: bool) -> None:
        _check_utf8(item.target, "the target of the symbolic link")
        try:
            self.volume.symlink(item.target, path, **_kept(item))
        except AlreadyExists:
            if (old := self.volume.stat(path)).is_dir:
                raise IsADirectory("the destination is a directory") from None
            if not overwrite:
                raise
            self.volume.delete(path, if_match=old.etag)
            self.volume.symlink(item.target, path, **_kept(item))

    def write_small(
        self, files: Sequence[tuple[Item, bytes]], *, overwrite: bool
    ) -> list[FileError | None]:
        errors = [self._path_error(item.path) for item, _ in files]
        valid = [
            (self.root + item.path, content, _kept(item))
            for (item, content), error in zip(files, errors, strict=True)
            if not error
        ]
        with self._guard.writing_all([path for path, _, _ in valid]) as conflicts:
            free = [file for file, conflict in zip(valid, conflicts, strict=True) if not conflict]
            outcomes = self.volume.batch.put(free, if_absent=not overwrite, return_exceptions=True)
        refusals = (each if isinstance(each, HoldfastError) else None for each in outcomes)
        failures = iter([conflict or next(refusals) for conflict in conflicts])
        return [error or next(failures) for error in errors]

    def copy_from(self, source: VolumeStore, item: Item, path: str, *, overwrite: bool) -> None:
        """Makes `path` a copy of `item` in `source` that shares its data."""
        with self._guard.writing(self._checked(path)):
            self.volume.copy(
                source._origin(item),
                self.root + path,
                source_volume=source.volume,
                if_absent=not overwrite,
                mode=item.mode,
                mtime_ns=item.mtime_ns,
            )

    def mark_superseded(self, paths: Sequence[str]) -> None:
        """Marks those of the files that exist as about to be replaced. Their new modification times
        keep a later `sync` from skipping them."""
        valid = [self.root + path for path in paths if not self._path_error(path)]
        found = self.volume.batch.stat(valid, return_exceptions=True)
        for path, entry in zip(valid, found, strict=True):
            if not isinstance(entry, NotFound):
                is_linked = isinstance(entry, Entry) and entry.links > 1
                mark = {SUPERSEDED: path.encode() if is_linked else AT_EVERY_PATH}
                with suppress(NotFound, PermissionDenied):  # The copy reports a refusal itself.
                    self.volume.set_attributes(path, xattrs=mark, mtime_ns=time.time_ns())

    def set_mode(self, item: Item) -> None:
        self.volume.set_attributes(self.root + item.path, mode=item.mode)

    def begin_directory(self, item: Item) -> None:
        self._checked(item.path)

    def finish_directory(self, item: Item) -> None:
        path = self.root + item.path
        if item.mtime_ns is None or not path:
            return
        self._guard.check(path)
        entry = self.volume.mkdir(path, exist_ok=True, **_kept(item))
        if (entry.mode, entry.mtime_ns) != (item.mode, item.mtime_ns):
            with suppress(PermissionDenied):  # A key can be allowed to create but not to change.
                self.volume.set_attributes(path, **_kept(item))

    def remove(self, item: Item, *, recursive: bool = False) -> None:
        is_moved_object = item.kind == "directory" and item.etag and not recursive
        if is_moved_object and self.volume.stat(self.root + item.path).size:
            raise InvalidArgument("S3 has put content into this directory's key, so it stays")
        self.volume.delete(
            self.root + item.path, recursive=recursive, if_match=item.etag or None, missing_ok=True
        )

    def _origin(self, item: Item) -> str:
        return item.linked_path or self.root + item.path

    def _checked(self, path: str) -> str:
        _check_utf8(self.root + path, "the name")
        encode_path(self.root + path)
        return self.root + path

    def _path_error(self, path: str) -> InvalidArgument | None:
        """Returns the error if `path` is invalid. Sending such a path would fail a whole batch."""
        try:
            self._checked(path)
        except InvalidArgument as error:
            return error
        return None


def _check_utf8(text: str, what: str) -> None:
    try:
        text.encode()
    except UnicodeEncodeError:
        raise InvalidArgument(f"{what} is not valid UTF-8, which a volume requires") from None


def _item(path: str, entry: Entry) -> Item:
    size = entry.size if entry.is_file else 0
    item = Item(path, entry.kind, size, entry.mode, entry.mtime_ns, entry.target, entry.etag)
    return replace(item, has_content=True) if entry.is_dir and entry.size else item


def _kept(item: Item) -> Attributes:
    kept = Attributes(mode=item.mode, mtime_ns=item.mtime_ns)
    if item.metadata:
        kept["metadata"] = item.metadata
    if item.headers:
        kept["xattrs"] = {_XATTRS[name]: value.encode() for name, value in item.headers.items()}
    return kept


def _headers(xattrs: Mapping[str, bytes]) -> dict[str, str]:
    return {
        name: xattrs[xattr].decode(errors="replace")
        for name, xattr in _XATTRS.items()
        if xattr in xattrs
    }
