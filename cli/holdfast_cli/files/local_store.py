"""A local directory as one end of a copy.

Paths come from volumes that other people may have written. Every change therefore descends from the
root one component at a time, by descriptor, and follows no symbolic link.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import stat
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from holdfast.errors import AlreadyExists, ConditionFailed, InvalidArgument, NotADirectory
from holdfast_cli.files.store import CHUNK_BYTES, FILE_ERRORS, FileError, IsExcluded, Item, OnError

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_PERMISSIONS = 0o777
"""The mode bits to keep. Set-user-ID and set-group-ID are dropped, as the owner is not kept."""
_NO_HARD_LINKS = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS)


class LocalStore:
    """Implements `Store`. With `durable`, a write returns only when it is on stable storage."""

    mode_bits = _PERMISSIONS

    def __init__(self, root: Path, *, durable: bool = False) -> None:
        self._root = root
        self._durable = durable

    def name(self, path: str) -> str:
        return f"{self._root}/{path}" if "//" in f"/{path}" else str(self._root / path)

    def stat(self, path: str, *, follow: bool = False) -> Item:
        full = self._root / path
        found = full.stat(follow_symlinks=follow or not path)
        mode, mtime_ns = stat.S_IMODE(found.st_mode), found.st_mtime_ns
        if stat.S_ISDIR(found.st_mode):
            return Item(path and f"{path.rstrip('/')}/", "directory", 0, mode, mtime_ns)
        if stat.S_ISLNK(found.st_mode):
            target = os.readlink(full)  # noqa: PTH115 - a Path would normalize the target
            return Item(path, "symlink", 0, None, mtime_ns, target)
        if stat.S_ISREG(found.st_mode):
            return Item(path, "file", found.st_size, mode, mtime_ns)
        return Item(path, "special")

    def walk(self, on_error: OnError, is_excluded: IsExcluded) -> Iterator[Item]:
        pending = self._children("", on_error, is_excluded)
        while pending:
            item = pending.pop()
            yield item
            if item.kind == "directory" and not is_excluded(item.path):
                pending += self._children(item.path, on_error, is_excluded)

    def _children(self, directory: str, on_error: OnError, is_excluded: IsExcluded) -> list[Item]:
        """Returns a directory's entries in reverse order, because `walk` pops them from the end."""
        items = []
        try:
            names = [child.name for child in (self._root / directory).iterdir()]
        except OSError as error:
            on_error(self.name(directory), error)
            return []
        for name in names:
            try:
                items.append(self.stat(directory + name))
            except OSError as error:
                if not is_excluded(directory + name):
                    on_error(self.name(directory + name), error)
        return sorted(items, key=lambda item: item.path, reverse=True)

    def read(self, item: Item) -> Iterator[bytes]:
        with (self._root / item.path).open("rb") as file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    def read_small(self, items: Sequence[Item]) -> list[bytes | FileError]:
        contents: list[bytes | FileError] = []
        for item in items:
            try:
                contents.append((self._root / item.path).read_bytes())
            except OSError as error:
                contents.append(error)
        return contents

    def write(self, item: Item, chunks: Iterable[bytes], *, overwrite: bool) -> None:
        *parents, name = _components(item.path)
        partial = f".holdfast-{os.urandom(8).hex()}.part"
        with self._opened(parents, create=True) as directory:
            _check_replaceable(directory, name, overwrite)
            try:
                if item.kind == "symlink":
                    os.symlink(item.target, partial, dir_fd=directory)
                else:
                    self._fill(directory, partial, item.mode, chunks)
                if item.mtime_ns is not None:
                    times = (time.time_ns(), item.mtime_ns)
                    os.utime(partial, ns=times, dir_fd=directory, follow_symlinks=False)
                if not overwrite:
                    _claim(directory, partial, name)
                os.rename(partial, name, src_dir_fd=directory, dst_dir_fd=directory)
            finally:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(partial, dir_fd=directory)
            self._sync(directory)

    def _fill(self, directory: int, name: str, mode: int | None, chunks: Iterable[bytes]) -> None:
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        descriptor = os.open(name, flags, 0o666 if mode is None else 0o600, dir_fd=directory)
        with os.fdopen(descriptor, "wb") as file:
            file.writelines(chunks)
            file.flush()
            if mode is not None:
                os.fchmod(descriptor, mode & _PERMISSIONS)
            self._sync(descriptor)

    def write_small(
        self, files: Sequence[tuple[Item, bytes]], *, overwrite: bool
    ) -> list[FileError | None]:
        errors: list[FileError | None] = []
        for item, content in files:
            try:
                self.write(item, [content], overwrite=overwrite)
                errors.append(None)
            except FILE_ERRORS as error:
                errors.append(error)
        return errors

    def set_mode(self, item: Item) -> None:
        assert item.mode is not None, "every file has a mode"
        *parents, name = _components(item.path)
        with self._opened(parents) as directory:
            # Open with O_PATH, which needs no permission on the file. fchmod refuses such a
            # descriptor, so the mode is changed through /proc/self/fd.
            file = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=directory)
        try:
            if not stat.S_ISREG(os.fstat(file).st_mode):
                raise ConditionFailed("it is no longer a file, and its mode was not changed")
            Path(f"/proc/self/fd/{file}").chmod(item.mode & _PERMISSIONS)
        finally:
            os.close(file)

    def begin_directory(self, item: Item) -> None:
        # Restrict group and others now, so that they cannot access the entries during the copy.
        mode = _PERMISSIONS if item.mode is None else item.mode & _PERMISSIONS | stat.S_IRWXU
        if not item.path:
            self._create_root(mode)
            return
        *parents, name = _components(item.path.removesuffix("/"))
        with self._opened(parents, create=True) as directory:
            os.close(self._descend(directory, name, mode))

    def finish_directory(self, item: Item) -> None:
        if item.mode is None or item.mtime_ns is None:
            return
        with self._opened(_components(item.path[:-1]) if item.path else []) as directory:
            os.fchmod(directory, item.mode & _PERMISSIONS)
            os.utime(directory, ns=(time.time_ns(), item.mtime_ns))

    def remove(self, item: Item, *, recursive: bool = False) -> None:
        if not item.path:
            self._root.rmdir()
            return
        *parents, name = _components(item.path.removesuffix("/"))
        with self._opened(parents) as directory:
            if item.kind != "directory":
                if self.stat(item.path) != item:
                    raise ConditionFailed("it has changed meanwhile, and was not deleted")
                os.unlink(name, dir_fd=directory)
            elif recursive:
                shutil.rmtree(name, dir_fd=directory)
            else:
                os.rmdir(name, dir_fd=directory)

    @contextlib.contextmanager
    def _opened(self, components: Sequence[str], *, create: bool = False) -> Iterator[int]:
        if create:
            self._create_root(_PERMISSIONS)
        directory = os.open(self._root, _DIRECTORY)
        try:
            for name in components:
                child = self._descend(directory, name, _PERMISSIONS if create else None)
                os.close(directory)
                directory = child
            yield directory
        finally:
            os.close(directory)

    def _descend(self, directory: int, name: str, create_mode: int | None) -> int:
        if create_mode is not None:
            with contextlib.suppress(FileExistsError):
                os.mkdir(name, create_mode, dir_fd=directory)
                self._sync(directory)
        try:
            return os.open(name, _DIRECTORY | os.O_NOFOLLOW, dir_fd=directory)
        except NotADirectoryError:
            raise NotADirectory(
                f"{name!r} is a file or a symbolic link at the destination, not a directory"
            ) from None

    def _create_root(self, mode: int) -> None:
        missing = [path for path in (self._root, *self._root.parents) if not path.exists()]
        for path in reversed(missing):
            path.mkdir(mode if path == self._root else _PERMISSIONS, exist_ok=True)
            parent = os.open(path.parent, _DIRECTORY)
            try:
                self._sync(parent)
            finally:
                os.close(parent)

    def _sync(self, descriptor: int) -> None:
        if self._durable:
            os.fsync(descriptor)


def _components(path: str) -> list[str]:
    components = path.split("/")
    if not {"", ".", ".."}.isdisjoint(components):
        raise InvalidArgument("a local path cannot have a component that is empty, '.' or '..'")
    return components


def _check_replaceable(directory: int, name: str, overwrite: bool) -> None:
    try:
        mode = os.stat(name, dir_fd=directory, follow_symlinks=False).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISREG(mode) and not stat.S_ISLNK(mode):
        raise InvalidArgument("the destination is a directory or a special file")
    if not overwrite:
        raise AlreadyExists("the destination exists")


def _claim(directory: int, partial: str, name: str) -> None:
    """Creates `name` atomically. Raises AlreadyExists if another program has created it first."""
    try:
        try:
            os.link(
                partial, name, src_dir_fd=directory, dst_dir_fd=directory, follow_symlinks=False
            )
        except OSError as error:
            if error.errno not in _NO_HARD_LINKS:
                raise
            os.close(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=directory))
    except FileExistsError:
        raise AlreadyExists("the destination exists") from None
