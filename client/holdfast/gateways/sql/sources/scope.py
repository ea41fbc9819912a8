"""What the sources of one call share: the caller's client, open files and the first failure."""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import cached_property
from threading import Lock
from typing import Any, TypeVar

import numpy as np
import pyarrow as pa
from datafusion import DataFrame, RuntimeEnvBuilder, SessionConfig, SessionContext

from holdfast import Cluster, Volume, on_behalf_of
from holdfast.errors import PermissionDenied
from holdfast.gateways.sql.protocol import Job, QueryLimits
from holdfast.gateways.sql.sources.file_server import BUCKET, FILE_NAME, FileServer
from holdfast_kvstore.objects.slices import CHUNK_BYTES

T = TypeVar("T")
Item = TypeVar("Item")
FOOTER_BYTES = 64 << 10
"""The first guess at the size of a Parquet file's footer."""
_CHUNK_BYTES = max(CHUNK_BYTES)
_THREADS = 16
_ENGINE_MEMORY_PART = 0.75
"""Of a worker's memory, what DataFusion's sorts, joins and aggregations may reserve."""


def refusal(action: str, message: str) -> PermissionDenied:
    """Returns an error that the gateway reports to the audit log, which counts by `action`."""
    error = PermissionDenied(message)
    error.details = {"refused_action": action}
    return error


class OpenFile:
    """One version of a file, open until its call ends. Thread-safe."""

    def __init__(self, scope: Scope, volume: Volume, path: str) -> None:
        self._scope = scope
        self._pinned = scope.held.enter_context(volume.pin(path))
        self.path, self.url = path, f"holdfast://{volume.name}/{path}"
        self.entry = self._pinned.info
        self.size, self.etag = self.entry.size, self.entry.etag

    def read(self, offset: int, length: int) -> memoryview:
        """Returns a range, and counts it as scanned."""
        # Data nodes deliver whole chunks, which go straight into the buffer without a copy.
        end = min(offset + length, self.size)
        first, last = offset - offset % _CHUNK_BYTES, min(end + -end % _CHUNK_BYTES, self.size)
        if end <= offset:
            return memoryview(b"")
        chunks = np.empty(last - first, np.uint8).data
        with self._scope.callback():
            count = self._pinned.read_into(chunks, first)
        assert count == len(chunks)
        self._scope.count(end - offset)
        return chunks[offset - first : end - first]

    def stream(self, buffer_bytes: int = 1 << 20) -> io.BufferedReader:
        """Returns a file object with a position of its own."""
        return io.BufferedReader(_Cursor(self), buffer_bytes)


class _Cursor(io.RawIOBase):
    def __init__(self, file: OpenFile) -> None:
        self._file, self._position = file, 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = 0) -> int:
        self._position = offset + (0, self._position, self._file.size)[whence]
        return self._position

    def readinto(self, buffer: Any) -> int:
        data = self._file.read(self._position, len(buffer))
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)


class Scope:
    """Lasts for one call.

    DataFusion turns the errors of callbacks into text. Leaving the scope raises the original.
    """

    def __init__(self, cluster: Cluster, job: Job, limits: QueryLimits, files: FileServer) -> None:
        self.cluster, self.job, self.limits = cluster, job, limits
        self.scanned_bytes = 0
        self.held = ExitStack()
        self._files = files
        self._lock = Lock()
        self._failure: Exception | None = None
        self._volumes: dict[str, Volume] = {}
        self._directories: dict[str, Sequence[OpenFile]] = {}

    def __enter__(self) -> Scope:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.held.close()
        if error is not None and self._failure is not None:
            raise self._failure from None
        if type(error) in (Exception, ValueError):
            raise Exception(FILE_NAME.sub(self._url_of, str(error))) from None

    def _url_of(self, name: re.Match[str]) -> str:
        files = self._directories.get(name[1], ())[int(name[2]) :]
        return files[0].url if files else name[0]

    @contextmanager
    def callback(self) -> Iterator[None]:
        """Encloses work that DataFusion asks for, in any thread."""
        try:
            with on_behalf_of(self.job.host):
                yield
        except Exception as error:
            self._failure = self._failure or error
            raise

    def count(self, scanned_bytes: int) -> None:
        """Adds to the bytes scanned."""
        with self._lock:
            self.scanned_bytes += scanned_bytes

    def volume(self, name: str) -> Volume:
        """Opens a volume or snapshot with the caller's key."""
        if name not in self._volumes:
            self._volumes[name] = self.cluster.volume(name)
        return self._volumes[name]

    def in_threads(self, function: Callable[[Item], T], items: Iterable[Item]) -> list[T]:
        """Calls a function for each item in other threads, whose calls share round trips."""

        def call(item: Item) -> T:
            with self.callback():
                return function(item)

        with ThreadPoolExecutor(_THREADS) as threads:
            return list(threads.map(call, items))

    def new_context(self, config: SessionConfig | None = None) -> SessionContext:
        """Returns a DataFusion session that can read only the files of the file server.

        It never spills, which would put a tenant's data on this machine's disk unencrypted.
        """
        pool_bytes = int(self.limits.memory_bytes * _ENGINE_MEMORY_PART)
        runtime = RuntimeEnvBuilder().with_disk_manager_disabled()
        context = SessionContext(config, runtime.with_greedy_memory_pool(pool_bytes))
        context.deregister_object_store("file://")
        context.register_object_store("s3://", self._files.store, BUCKET)
        return context

    @cached_property
    def context(self) -> SessionContext:
        """The session in which sources make their frames."""
        config = SessionConfig().set("datafusion.execution.parquet.coerce_int96", "us")
        return self.new_context(config)

    def read_parquet(self, files: Sequence[OpenFile], schema: pa.Schema | None) -> DataFrame:
        """Returns a frame of files, whose columns are matched by name."""
        name = self.held.enter_context(self._files.directory(files))
        self._directories[name] = files
        return self.context.read_parquet(f"s3://{BUCKET}/{name}/", schema=schema)
