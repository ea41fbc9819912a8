"""The date formats of headers and XML. Times are seconds since the Unix epoch."""

from __future__ import annotations

import time
from datetime import UTC, datetime
from email.utils import formatdate, parsedate_to_datetime
from functools import lru_cache

_TIME_S_MAX = 253_402_300_799
"""The latest time that can be formatted, the end of 9999. Other protocols can set later ones."""


@lru_cache(maxsize=1024)
def http_date(time_s: int) -> str:
    """Returns a date such as `Sun, 06 Nov 1994 08:49:37 GMT`."""
    return formatdate(min(max(time_s, 0), _TIME_S_MAX), usegmt=True)


@lru_cache(maxsize=1024)
def iso_date(time_s: int) -> str:
    """Returns a date such as `1994-11-06T08:49:37.000Z`."""
    return time.strftime("%Y-%m-%dT%H:%M:%S.000Z", time.gmtime(min(max(time_s, 0), _TIME_S_MAX)))


@lru_cache(maxsize=256)
def parse_date(text: str) -> int | None:
    """Returns the time of an ISO 8601 or HTTP date, or None if it is neither."""
    for parse in (datetime.fromisoformat, parsedate_to_datetime):
        try:
            found = parse(text.strip())
            return int(found.replace(tzinfo=found.tzinfo or UTC).timestamp())
        except (ValueError, OverflowError):
            continue
    return None
