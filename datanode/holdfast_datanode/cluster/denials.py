"""Hands the requests that the native node has denied to the heartbeats, for the audit log."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from holdfast_proto import audit_pb2

Denial = tuple[int, bool, str, str, str, int]
"""(tenant number, whether the ticket was valid, address, kind of request, reason, count)."""


class Denials:
    """Keeps one report until a heartbeat has delivered it. The native node counts on meanwhile."""

    def __init__(self, take: Callable[[], list[Denial]]) -> None:
        self._take = take
        self._denied = 0
        self._report: list[audit_pb2.Refusal] = []

    def report(self, stats: Mapping[str, Any]) -> list[audit_pb2.Refusal]:
        """Returns what the next heartbeat carries."""
        if not self._report and stats.get("access_denied", 0) != self._denied:
            self._denied = stats["access_denied"]
            self._report = [
                audit_pb2.Refusal(
                    tenant_number=tenant,
                    is_authenticated=is_authenticated,
                    protocol="block",
                    address=address or ("local" if kind else ""),
                    action=kind,
                    reason=reason or "too many different refusals to list",
                    count=count,
                )
                for tenant, is_authenticated, address, kind, reason, count in self._take()
            ]
        return self._report

    def delivered(self) -> None:
        """Notes that the cluster has taken the last report."""
        self._report = []
