"""Starts a coroutine at once, and gives it a task only if it has to wait.

Most reads never wait, and a task would add a fifth to their cost. Python 3.12 has this built in.
Until its first wait such a coroutine has no current task, so it cannot use `asyncio.timeout`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Generator
from contextvars import Context
from typing import Any


def start_eagerly(coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None] | None:
    """Runs `coroutine` in a new context. Returns None if it has ended without a wait."""
    context = Context()
    try:
        awaited = context.run(coroutine.send, None)
    except StopIteration:
        return None
    return asyncio.get_running_loop().create_task(_Started(coroutine, awaited), context=context)


class _Started(Coroutine[Any, Any, None]):
    """Hands its task what the coroutine already waits for, and then passes everything on."""

    def __init__(self, coroutine: Coroutine[Any, Any, None], awaited: Any) -> None:
        self._coroutine = coroutine
        self._awaited = [awaited]

    def send(self, value: Any) -> Any:
        return self._awaited.pop() if self._awaited else self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        if self._awaited and (future := self._awaited.pop()) is not None:
            future.cancel()  # The task was cancelled before it had got the future.
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    def __await__(self) -> Generator[Any, None, None]:
        raise TypeError("only its task runs it")
