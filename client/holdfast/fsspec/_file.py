"""The file object of the fsspec file system."""

from __future__ import annotations

import errno
import io
import os
from collections.abc import Callable
from typing import IO, Any, cast

from fsspec.compression import compr
from fsspec.core import get_compression
from fsspec.spec import AbstractBufferedFile, AbstractFileSystem

from holdfast import ReadableFile, WritableFile
from holdfast.fsspec._connection import os_errors
from holdfast_kvstore.runtime.saves import Save, SaveState, TextSave


class HoldfastFile(Save, AbstractBufferedFile):
    """Reads one version of a file, or writes a file that appears atomically when it is closed.

    `opener` opens the file in its volume. That file object has a buffer, so this one needs none.
    """

    def __init__(
        self, fs: Any, path: str, mode: str, opener: Callable[[], IO[bytes]], **options: Any
    ) -> None:
        self._opener = opener
        self._process = os.getpid()
        self._is_discarded = False
        self._file = opener()
        if mode == "rb":
            options["size"] = cast(ReadableFile, self._file).entry.size
            self.save_state = SaveState(path)
        else:
            self.save_state = cast(WritableFile, self._file).save_state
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
        if not self.readable():
            raise ValueError("the file is not open for reading")
        with os_errors(self.path):
            line = self._reader(self.loc).readline(-1 if size is None else size)
        self.loc += len(line)
        return line

    def write(self, data: Any) -> int:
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
        if self._is_discarded or self._process != os.getpid():
            return  # After a fork, the file belongs to the parent process.
        if self._file.closed:
            self.save_state.write_error = None
            raise OSError(errno.EIO, "the file was not stored, because a write failed", self.path)
        self.save_state.end(has_succeeded=True)  # This has no effect if `close` was called first.
        if not (self.autocommit or self.closed):
            self.save_state.doubt = "it was still open at the end of its transaction"
        with os_errors(self.path):
            self._file.close()

    def discard(self) -> None:
        """Closes the file without storing it. A transaction then commits only its other files."""
        if self.mode != "rb":
            if not self.autocommit and self._has_pending_change():
                self.save_state.warn_of_discard("its transaction has dropped it")
            cast(WritableFile, self._file).discard()
            self._is_discarded = self.closed = True

    def close(self) -> None:
        """Closes the file. Outside a transaction, a written file is then durable."""
        self.save_state.end()
        if not self.autocommit and self.save_state.has_failed:
            self.discard()
        super().close()
        if self.mode == "rb" and self.closed:
            self._file.close()

    def _has_pending_change(self) -> bool:
        is_ours = self.mode != "rb" and self._process == os.getpid()
        return is_ours and cast(WritableFile, self._file)._has_pending_change()

    def _is_blank(self) -> bool:
        return self.mode != "rb" and not self.loc


class _Output(io.RawIOBase):
    """The stream to which a compressor writes. Closing it leaves the file open, and it drops writes
    after the file was discarded."""

    def __init__(self, file: Any) -> None:
        self._file = file

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        return len(data) if self._file.closed else int(self._file.write(data))


class _CompressedSave(Save, io.BufferedIOBase):
    """A compressor that also closes its file. Otherwise the garbage collector would close the file,
    and errors would go unnoticed."""

    def __init__(self, file: Any, compressor: IO[bytes]) -> None:
        self._file, self._compressor = file, compressor
        self._position = 0
        self.save_state = file.save_state

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._position

    def write(self, data: Any) -> int:
        self._compressor.write(data)
        self._position += (nbytes := memoryview(data).nbytes)
        return nbytes

    def discard(self) -> None:
        self._file.discard()
        self.close()

    def close(self) -> None:
        if self.closed:
            return
        self.save_state.end()
        try:
            with self._file:
                self._compressor.close()
        finally:
            super().close()

    def _has_pending_change(self) -> bool:
        return bool(self._file._has_pending_change())

    def _is_blank(self) -> bool:
        return not self._position


def open_for_saving(
    fs: AbstractFileSystem, path: str, mode: str, compression: str | None, **options: Any
) -> Any:
    """Like fsspec's `open` for the modes "w" and "x", but a failure discards the file."""
    if "+" in mode and not options.get("autocommit", not fs._intrans):
        raise OSError(errno.EINVAL, f"mode {mode!r} cannot be used in a transaction", path)
    codec = get_compression(fs._strip_protocol(path), compression)
    text = {
        name: options.pop(name) for name in ("encoding", "errors", "newline") if name in options
    }
    binary_mode = mode if "b" in mode else mode.replace("t", "") + "b"
    file = top = AbstractFileSystem.open(fs, path, binary_mode, **options)
    try:
        if codec is not None:
            top = _CompressedSave(file, compr[codec](_Output(file), mode=mode[0]))
        return top if "b" in mode else TextSave(top, **text)
    except BaseException:
        top.discard()
        raise
