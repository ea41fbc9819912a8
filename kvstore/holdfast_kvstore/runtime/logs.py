"""The log of a daemon: one JSON object a line, on standard error."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable

import structlog
from structlog.typing import EventDict

BURST_LINES = 1000
_LINES_PER_S = 10


def configure_logging(level: str = "info", *, is_final: bool = True, **fields: object) -> None:
    """Sets up structlog for this process.

    Args:
        level: debug, info, warning or error.
        is_final: Whether the process will not configure its log again. Loggers are then faster.
        fields: Added to every line that does not have them.
    """
    structlog.configure(
        processors=[
            RefusalLineLimit(),
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            lambda logger, method, event: {**fields, **event},
            structlog.processors.JSONRenderer(),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(level),
        logger_factory=structlog.PrintLoggerFactory(sys.stderr),
        cache_logger_on_first_use=is_final,
    )


class RefusalLineLimit:
    """A structlog processor that rate-limits lines about refused calls, which anyone can cause.

    The first line after a gap has the number of dropped lines in its field `omitted`.
    """

    def __init__(self, monotonic_s: Callable[[], float] = time.monotonic) -> None:
        self._monotonic_s = monotonic_s
        self._lock = threading.Lock()
        self._tokens, self._filled_at_s = float(BURST_LINES), monotonic_s()
        self._omitted = 0

    def __call__(self, logger: object, method: str, event: EventDict) -> EventDict:
        """Returns the line, or raises DropEvent for a refusal beyond the rate."""
        name = event.get("event")
        if name != "denied" and (name != "audit" or event.get("outcome") == "done"):
            return event
        with self._lock:
            now_s = self._monotonic_s()
            earned = (now_s - self._filled_at_s) * _LINES_PER_S
            self._tokens, self._filled_at_s = min(self._tokens + earned, BURST_LINES), now_s
            if self._tokens < 1:
                self._omitted += 1
                raise structlog.DropEvent
            self._tokens -= 1
            if self._omitted:
                event["omitted"], self._omitted = self._omitted, 0
        return event
