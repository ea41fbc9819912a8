"""A directory of a volume as one end of a copy."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import cast

from holdfast import Attributes, Entry, FileRef, ReadableFile, Volume
from holdfast.errors import (
    AlreadyExists,
    HoldfastError,
    InvalidArgument,
    IsADirectory,
    PermissionDenied,
)
from holdfast_cli.files.store import CHUNK_BYTES, FileError, Item, OnError, url_of
from holdfast_kvstore.objects.names import encode_path


class VolumeStore:
    """Implements `Store`. `root` is empty or ends with "/"."""

    def __init__(self, volume: Volume, root: str) -> None:
        self.volume = volume
        self.root = root

    def name(self, path: str) -> str:
        return url_of(self.volume.name, self.root + path)

    def stat(self, path: str, *, follow: bool = False) -> Item:
        entry = self.volume.stat(self.root + path)
        if follow and entry.kind == "symlink":
            with self.volume.open(entry.path) as file:
                linked = cast(ReadableFile, file).entry
                return replace(_item(path, linked), linked_path=linked.path)
        return _item(entry.path[len(self.root) :], entry)

    def checked_target(self, path: str) -> str:
        """Returns a link's target, if a kernel may follow it in a copy of this directory."""
        return self.volume.posix.stat(FileRef(self.root + path)).checked_target(self.root)

    def walk(self, on_error: OnError) -> Iterator[Item]:
        previous = ""
        for entry in self.volume.list(self.root, recursive=True):
            path = entry.path[len(self.root) :]
            # The listing leaves out the directories that exist only because they have entries.
            end = path.find("/") + 1
            while 0 < end < len(path):
                if not previous.startswith(path[:end]):
                    yield Item(path[:end], "directory")
                end = path.find("/", end) + 1
            previous = path
            if path:
                yield _item(path, entry)

    def read(self, path: str) -> Iterator[bytes]:
        with self.volume.open(self.root + path) as file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    def read_small(self, paths: Sequence[str]) -> list[bytes | FileError]:
        errors = [self._path_error(path) for path in paths]
        valid = [self.root + path for path, error in zip(paths, errors, strict=True) if not error]
        contents = iter(self.volume.batch.get(valid, return_exceptions=True))
        return [error or next(contents) for error in errors]

    def write(self, item: Item, chunks: Iterable[bytes], *, overwrite: bool) -> None:
        path = self._checked(item.path)
        if item.kind == "symlink":
            self._symlink(item, path, overwrite)
            return
        with self.volume.open(path, "wb" if overwrite else "xb", attributes=_kept(item)) as file:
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
        outcomes = self.volume.batch.put(valid, if_absent=not overwrite, return_exceptions=True)
        failures = (each if isinstance(each, HoldfastError) else None for each in outcomes)
        return [error or next(failures) for error in errors]

    def copy_from(self, source: VolumeStore, path: str, item: Item, *, overwrite: bool) -> None:
        """Makes `item` a copy of `path` in `source` that shares its data."""
        self.volume.copy(
            item.linked_path or source.root + path,
            self.root + item.path,
            source_volume=source.volume,
            if_absent=not overwrite,
            mtime_ns=item.mtime_ns,
        )

    def begin_directory(self, item: Item) -> None:
        self._checked(item.path)

    def finish_directory(self, item: Item) -> None:
        path = self.root + item.path
        if item.mode is None or not path:
            return
        entry = self.volume.mkdir(path, exist_ok=True, **_kept(item))
        if (entry.mode, entry.mtime_ns) != (item.mode, item.mtime_ns):
            with suppress(PermissionDenied):  # The key may create the directory, but not change it.
                self.volume.set_attributes(path, **_kept(item))

    def remove(self, item: Item, *, recursive: bool = False) -> None:
        is_moved_object = item.kind == "directory" and item.etag and not recursive
        if is_moved_object and self.volume.stat(self.root + item.path).size:
            raise InvalidArgument("S3 has put content into this directory's key, so it stays")
        self.volume.delete(
            self.root + item.path, recursive=recursive, if_match=item.etag or None, missing_ok=True
        )

    def _checked(self, path: str) -> str:
        _check_utf8(self.root + path, "the name")
        encode_path(self.root + path)
        return self.root + path

    def _path_error(self, path: str) -> InvalidArgument | None:
        """One invalid path would fail a whole batch."""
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
    return Item(path, entry.kind, size, entry.mode, entry.mtime_ns, entry.target, entry.etag)


def _kept(item: Item) -> Attributes:
    return Attributes(mode=item.mode, mtime_ns=item.mtime_ns)
