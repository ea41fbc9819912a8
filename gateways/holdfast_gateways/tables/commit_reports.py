"""Reports the tables to which a request has committed, so that the gateway can maintain them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

TablePath = tuple[str, ...]
"""The volume, the levels of the namespace, and the table."""
_LISTENER: ContextVar[Callable[[TablePath], None] | None] = ContextVar("commits", default=None)


@contextmanager
def reporting_commits(listener: Callable[[TablePath], None]) -> Iterator[None]:
    """Calls `listener` for each table to which this thread commits."""
    token = _LISTENER.set(listener)
    try:
        yield
    finally:
        _LISTENER.reset(token)


def report_commit(table: TablePath) -> None:
    """Reports a commit to the listener of the current context, if there is one."""
    if listener := _LISTENER.get():
        listener(table)
