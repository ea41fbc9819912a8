"""Log lines of the daemon: JSON on standard error, one event a line."""

from __future__ import annotations

import logging
import sys

import structlog

from holdfast_kvstore.runtime.refusal_lines import RefusalLineLimit

_LEVELS = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}


def configure(level: str, member_id: int) -> None:
    """Sets up structlog for this process; every line carries the member's id."""
    structlog.configure(
        processors=[
            RefusalLineLimit(),
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            _with_member(member_id),
            structlog.processors.JSONRenderer(),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(_LEVELS[level]),
        logger_factory=structlog.PrintLoggerFactory(sys.stderr),
        cache_logger_on_first_use=True,
    )


def _with_member(member_id: int) -> structlog.typing.Processor:
    def add(
        logger: object, method: str, event: structlog.typing.EventDict
    ) -> structlog.typing.EventDict:
        event["member"] = event.get("member", member_id)
        return event

    return add
