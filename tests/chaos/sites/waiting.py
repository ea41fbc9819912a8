"""Retries and deadlines of the operator's rounds."""

from __future__ import annotations

import time
from collections.abc import Callable
from threading import Event
from typing import Any

import holdfast
from tests.chaos.sites.model import require

DEADLINE_S = 90
"""For whatever must happen eventually."""
UNANSWERED = (holdfast.Unavailable, holdfast.DeadlineExceeded, holdfast.Busy)
"""A call that raises one of these has changed no file."""
_POLL_S = 0.1


def pause(seconds: float) -> None:
    Event().wait(seconds)


def retry(call: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    """Returns the first answer to a call."""
    end_s = time.monotonic() + DEADLINE_S
    while True:
        try:
            return call(*arguments, **options)
        except UNANSWERED:
            if time.monotonic() > end_s:
                raise
        pause(_POLL_S)


def is_refused(errors: Any, call: Callable[..., Any], *arguments: Any) -> bool:
    try:
        call(*arguments)
    except errors:
        return True
    return False


def eventually(condition: Callable[[], object], rule: str, message: str) -> None:
    end_s = time.monotonic() + DEADLINE_S
    while not retry(condition):
        require(time.monotonic() < end_s, rule, f"{message} after {DEADLINE_S} s")
        pause(_POLL_S)


def keep_checking(check: Callable[[], None], seconds: float = 3) -> None:
    """Repeats a check for long enough that sites can act on what they have just heard."""
    end_s = time.monotonic() + seconds
    while time.monotonic() < end_s:
        retry(check)
        pause(_POLL_S)
    retry(check)
