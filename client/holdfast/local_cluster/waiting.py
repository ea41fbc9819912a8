"""Waiting for a condition, with a deadline."""

from __future__ import annotations

import time
from collections.abc import Callable
from threading import Event
from typing import TypeVar

from holdfast.errors import DeadlineExceeded
from holdfast_kvstore.runtime.backoff import Backoff

T = TypeVar("T")
_BACKOFF = Backoff(0.02, 0.1, growth=1.1)
"""The polling interval. It grows, because most conditions call a daemon."""


def wait_for(what: str, condition: Callable[[], T | None], deadline_s: float) -> T:
    """Polls `condition` until it returns a true value, and returns that value.

    Raises DeadlineExceeded, with `what` in the message, after `deadline_s`.
    """
    pause, pauses = Event(), _BACKOFF.pauses()
    end = time.monotonic() + deadline_s
    while True:
        found = condition()
        if found:
            return found
        if time.monotonic() >= end:
            raise DeadlineExceeded(f"{what} did not happen within {deadline_s:g} s")
        pause.wait(next(pauses))
