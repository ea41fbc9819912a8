"""Decides which failed calls through gateways the faults explain. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from tests.chaos.gateways.process import Failure
from tests.chaos.history import Interval

FULL_AFTERMATH_S = 10.0
"""For how long after it was freed a cluster may still look full."""


def rule_broken(gateway: str, failure: Failure, intervals: Sequence[Interval]) -> str:
    """Returns the rule that a failure of the named gateway or mount breaks, or ""."""

    def during(cause: str, aftermath_s: float = 0) -> bool:
        return any(
            it.start_s <= failure.end_s and failure.start_s <= it.end_s + aftermath_s
            for it in intervals
            if it.cause == cause
        )

    error = failure.error
    if error in ("no response", "ReadTimeoutError"):
        return "deadline"
    if error.startswith(("ENOSPC", "507")):
        return "" if during("full", FULL_AFTERMATH_S) else "wrong_error"
    if gateway.startswith("s3"):
        is_wrong = error.startswith(("3", "4", "500", "501", "FlexibleChecksumError"))
        return "wrong_error" if is_wrong else ""
    if during(gateway):
        return ""
    return "io_error" if error == "EIO" else "wrong_error"
