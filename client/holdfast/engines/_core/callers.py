"""Searches this thread's call stack. Only each engine's module `patches` may use it."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any


def _frames() -> Iterator[FrameType]:
    frame = inspect.currentframe()
    frame = frame and frame.f_back
    while frame is not None:
        yield frame
        frame = frame.f_back


def caller_of(kind: type) -> Any:
    """Returns the outermost instance of `kind` that has a method on the stack, or None."""
    found = None
    for frame in _frames():
        if "self" in frame.f_code.co_varnames[:1] and isinstance(frame.f_locals.get("self"), kind):
            found = frame.f_locals["self"]
    return found


def local_of_caller(is_wanted: Callable[[Any], bool]) -> Any:
    """Returns the value of the innermost local variable that `is_wanted` accepts, or None."""
    for frame in _frames():
        for value in list(frame.f_locals.values()):
            if is_wanted(value):
                return value
    return None
