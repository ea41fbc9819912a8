"""What the sources of one call share: the caller's client, open files and the first failure."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import cache, cached_property
from threading import Lock
from typing import TypeVar

import duckdb
from pyiceberg.table import Table

from holdfast import Cluster, on_behalf_of
from holdfast.errors import InvalidArgument, PermissionDenied
from holdfast_gateways.sql.engine.database import Database
from holdfast_gateways.sql.engine.session import Session
from holdfast_gateways.sql.protocol import Job
from holdfast_gateways.tables import Warehouse

T = TypeVar("T")
Item = TypeVar("Item")
_THREADS = 16
_DAMAGE = re.compile(r"Invalid Error: |(?![\w ]+ Error: )|.*(Int96|stats size|is encrypted)")
"""The errors of DuckDB's reader that name no file. Most have no kind, unlike those of a query."""


def refusal(action: str, message: str) -> PermissionDenied:
    """Returns a PermissionDenied that the gateway reports to the audit log under `action`."""
    error = PermissionDenied(message)
    error.details = {"refused_action": action}
    return error


class Scope:
    """The context manager that holds the resources of one call.

    If a callback raises, DuckDB keeps only the text of the exception. The scope records the
    original exception, and raises it again on exit.
    """

    def __init__(self, cluster: Cluster, job: Job, database: Database) -> None:
        self.cluster, self.job, self.database, self.limits = cluster, job, database, database.limits
        self.tables: dict[tuple[str, tuple[str, ...]], Table] = {}
        self.scanned_bytes = 0
        self.warnings: dict[str, None] = {}
        """The distinct warnings for the caller, in order."""
        self.held = ExitStack()
        self._lock = Lock()
        self._failure: Exception | None = None
        self.volume = cache(cluster.volume)

    def __enter__(self) -> Scope:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if session := self.__dict__.pop("session", None):
            session.close()  # First, because DuckDB's threads may still be reading the files.
        with self.held:
            is_damage = isinstance(error, duckdb.Error) and _DAMAGE.match(str(error))
            if is_damage and not self._failure and (file := self.database.damaged_file()):
                raise InvalidArgument(f"cannot read {file.url}: {error}") from None
        if error is not None and self._failure is not None:
            raise self._failure from None

    @contextmanager
    def callback(self) -> Iterator[None]:
        """Wraps a callback from DuckDB: acts for the caller, and records the first error."""
        try:
            with on_behalf_of(self.job.host):
                yield
        except Exception as error:
            self._failure = self._failure or error
            raise

    def count(self, scanned_bytes: int) -> None:
        with self._lock:
            self.scanned_bytes += scanned_bytes

    def in_threads(self, function: Callable[[Item], T], items: Iterable[Item]) -> list[T]:
        """Calls a function for each item in other threads, whose calls share round trips."""

        def call(item: Item) -> T:
            with self.callback():
                return function(item)

        if len(items := list(items)) < 2:
            return [*map(function, items)]
        with ThreadPoolExecutor(_THREADS) as threads:
            return list(threads.map(call, items))

    @cached_property
    def session(self) -> Session:
        return Session(self.database)

    def table(self, volume: str, name: tuple[str, ...]) -> Table:
        """Loads a table once, so that all parts of a statement see one version."""
        if (volume, name) not in self.tables:
            self.tables[volume, name] = Warehouse(self.volume(volume)).load_table(name)
        return self.tables[volume, name]
