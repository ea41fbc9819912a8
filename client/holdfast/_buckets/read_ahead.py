"""An ordered parallel map in bounded memory."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TypeVar

_In = TypeVar("_In")
_Out = TypeVar("_Out")


def read_ahead(call: Callable[[_In], _Out], inputs: Iterable[_In], depth: int) -> Iterator[_Out]:
    """Like `map`, with up to `depth` calls in parallel. Each call must have its own deadline."""
    pending: deque[Future[_Out]] = deque()
    with ThreadPoolExecutor(depth, "holdfast-bucket") as pool:
        for value in inputs:
            pending.append(pool.submit(call, value))
            if len(pending) == depth:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()
