"""The file object of the fsspec file system."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from typing import IO, Any, cast

from fsspec.spec import AbstractBufferedFile

from holdfast import ReadableFile, WritableFile
from holdfast.fsspec._connection import os_errors


class HoldfastFile(AbstractBufferedFile):
    """Reads one version of a file, or writes a file that appears atomically when it is closed.

    `opener` opens the file in its volume. That file object has a buffer, so this one needs none.
    """

    def __init__(
        self, fs: Any, path: str, mode: str, opener: Callable[[], IO[bytes]], **options: Any
    ) -> None:
        self._opener = opener
        self._process = os.getpid()
        self._file = opener()
        if mode == "rb":
            options["size"] = cast(ReadableFile, self._file).entry.size
        options.setdefault("cache_type", "none")
        super().__init__(fs, path, mode, **options)
        self.loc = self._file.tell()

    def _reader(self, position: int) -> IO[bytes]:
        if self._process != os.getpid():  # The parent's connections do not work after a fork.
            reopened = cast(ReadableFile, self._opener())
            if reopened.entry.etag != cast(ReadableFile, self._file).entry.etag:
                raise OSError(errno.ESTALE, "the file has changed since it was opened", self.path)
            self._file, self._process = reopened, os.getpid()
        self._file.seek(position)
        return self._file

    def _fetch_range(self, start: int, end: int) -> bytes:
        with os_errors(self.path):
            return self._reader(start).read(max(0, min(end, self.size) - start))

    def readline(self, size: int | None = -1) -> bytes:
        """Returns the next line, or at most `size` bytes of it."""
        if not self.readable():
            raise ValueError("the file is not open for reading")
        with os_errors(self.path):
            line = self._reader(self.loc).readline(-1 if size is None else size)
        self.loc += len(line)
        return line

    def write(self, data: Any) -> int:
        """Adds data to the file."""
        if not self.writable():
            raise ValueError("the file is not open for writing")
        with os_errors(self.path):
            nbytes = self._file.write(data)
        self.loc += nbytes
        return nbytes

    def flush(self, force: bool = False) -> None:
        """Stores what was appended. fsspec passes `force` when it closes the file."""
        if self.closed:
            raise ValueError("the file is closed")
        if self.mode == "rb" or not self.autocommit:
            return
        if force:
            self.commit()
        else:
            with os_errors(self.path):
                self._file.flush()

    def commit(self) -> None:
        """Stores the file."""
        if self._process != os.getpid():
            return  # The file belongs to the parent process.
        if self._file.closed:
            raise OSError(errno.EIO, "the file was not stored, because a write failed", self.path)
        with os_errors(self.path):
            self._file.close()

    def discard(self) -> None:
        """Closes the file without storing it."""
        cast(WritableFile, self._file).discard()
        self.closed = True

    def close(self) -> None:
        """Closes the file. Outside a transaction, a written file is then durable."""
        super().close()
        if self.mode == "rb" and self.closed:
            self._file.close()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None and self.mode != "rb":
            self.discard()
        self.close()
