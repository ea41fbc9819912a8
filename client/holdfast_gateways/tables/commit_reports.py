"""Tells a gateway to which tables a request has committed, so that it can maintain them."""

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
    """Tells the listener of this thread, if it has one."""
    if listener := _LISTENER.get():
        listener(table)
