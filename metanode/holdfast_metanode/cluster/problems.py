"""The problems that a member's background jobs have noticed.

`status`, `doctor`, the console and the metric `problem` all show this one list.
"""

from __future__ import annotations

import structlog

from holdfast_proto.recovery_pb2 import Problem

_LOG = structlog.get_logger("cluster")


class Problems:
    """At most one problem for each check. Any thread may use it."""

    def __init__(self) -> None:
        self._by_check: dict[str, Problem] = {}
        self._checks: set[str] = set()

    def report(self, check: str, found: str, advice: str, *, is_urgent: bool = False) -> None:
        """Shows a problem until `clear` is called. An urgent one makes the cluster unhealthy."""
        self._checks.add(check)
        if check not in self._by_check:
            _LOG.warning("found a problem", check=check, found=found, advice=advice)
        self._by_check[check] = Problem(
            check=check, found=found, advice=advice, is_urgent=is_urgent
        )

    def clear(self, check: str) -> None:
        """Ends the problem of a check, if there is one."""
        self._checks.add(check)
        if self._by_check.pop(check, None) is not None:
            _LOG.info("a problem has ended", check=check)

    def current(self) -> list[Problem]:
        """Returns the problems in the order of their checks."""
        return sorted(self._by_check.copy().values(), key=lambda problem: problem.check)

    def by_check(self) -> dict[str, bool]:
        """Returns whether each check that has run has a problem now."""
        return {check: check in self._by_check for check in self._checks.copy()}
