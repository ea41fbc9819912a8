"""What the sources of one call share: the caller's client, open files and the first failure."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import cached_property
from threading import Lock
from typing import TypeVar

import pyarrow as pa
from datafusion import DataFrame, SessionContext
from pyiceberg.table import Table

from holdfast import Cluster, Volume, on_behalf_of
from holdfast.errors import PermissionDenied
from holdfast_gateways.sql.protocol import Job
from holdfast_gateways.sql.sources.engine import Engine
from holdfast_gateways.sql.sources.footers import SoundFile, comparable_columns, footer_of
from holdfast_gateways.sql.sources.input_files import BUCKET, FILE_NAME
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.tables import Warehouse

T = TypeVar("T")
Item = TypeVar("Item")
_THREADS = 16


def refusal(action: str, message: str) -> PermissionDenied:
    """Returns a PermissionDenied that the gateway reports to the audit log under `action`."""
    error = PermissionDenied(message)
    error.details = {"refused_action": action}
    return error


class Scope:
    """The context manager that holds the resources of one call.

    If a callback raises, DataFusion keeps only the text of the exception. The scope records the
    original exception, and raises it again on exit.
    """

    def __init__(
        self, cluster: Cluster, job: Job, engine: Engine, allow_retry: Callable[[bool], None]
    ) -> None:
        self._allow_retry, self._has_changed = allow_retry, False
        self.cluster, self.job, self.engine, self.limits = cluster, job, engine, engine.limits
        self.tables: dict[tuple[str, tuple[str, ...]], Table] = {}
        self.scanned_bytes = 0
        self._last_read: deque[str] = deque(maxlen=8)
        """The URLs of the files read last. DataFusion's error for a damaged page names no file."""
        self.held = ExitStack()
        self._lock = Lock()
        self._failure: Exception | None = None
        self._volumes: dict[str, Volume] = {}
        self._directories: dict[str, Sequence[OpenFile]] = {}

    def __enter__(self) -> Scope:
        self.engine.begin(self.job.attempt)
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.held.close()
        if error is not None and self._failure is not None:
            raise self._failure from None
        if type(error) in (Exception, ValueError):
            message, count = FILE_NAME.subn(self._url_of, str(error))
            if not count and "parquet" in message.lower() and self._last_read:
                message += f", in {' or '.join(reversed(self._last_read))}"
            raise Exception(message) from None

    @property
    def has_failed(self) -> bool:
        return self._failure is not None

    def _url_of(self, name: re.Match[str]) -> str:
        files = self._directories.get(name[1], ())[int(name[2]) :]
        return files[0].url if files else name[0]

    @contextmanager
    def callback(self) -> Iterator[None]:
        """Wraps a callback from DataFusion: acts for the caller, and records the first error."""
        try:
            with on_behalf_of(self.job.host):
                yield
        except Exception as error:
            self._failure = self._failure or error
            raise

    def may_spill(self) -> None:
        """Allows a retry with spilling, should this statement run out of memory."""
        if self.engine.can_spill and not self._has_changed:
            self._allow_retry(True)

    def begin_commit(self) -> None:
        """Forbids any retry of the statement, because a retry could apply its change twice."""
        self._has_changed = True
        self._allow_retry(False)

    def count(self, scanned_bytes: int, url: str = "") -> None:
        with self._lock:
            if url and url not in self._last_read:
                self._last_read.append(url)
            self.scanned_bytes += scanned_bytes

    def volume(self, name: str) -> Volume:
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

    @cached_property
    def context(self) -> SessionContext:
        return self.engine.session()

    def table(self, volume: str, name: tuple[str, ...]) -> Table:
        """Loads a table once, so that all parts of a statement see one version."""
        if (volume, name) not in self.tables:
            self.tables[volume, name] = Warehouse(self.volume(volume)).load_table(name)
        return self.tables[volume, name]

    def read_parquet(self, files: Sequence[OpenFile], schema: pa.Schema) -> DataFrame:
        """Returns a frame of files, whose columns are matched by name."""
        footers = self.in_threads(footer_of, files) if files[1:] else [*map(footer_of, files)]
        columns = comparable_columns(schema, footers)
        served = [SoundFile(*pair, columns) for pair in zip(files, footers, strict=True)]
        name = self.held.enter_context(self.engine.files.directory(served))
        self._directories[name] = files
        # String views are faster, but they keep buffers alive that DataFusion does not count as
        # used memory. So a retry after running out of memory uses plain strings.
        view = pa.string() if self.job.attempt else pa.string_view()
        schema = pa.schema(it.with_type(view) if it.type == pa.string() else it for it in schema)
        return self.context.read_parquet(f"s3://{BUCKET}/{name}/", schema=schema)
