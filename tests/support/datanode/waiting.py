"""Waiting for a condition with a deadline."""

from __future__ import annotations

from collections.abc import Callable

from holdfast.local_cluster import waiting

DEADLINE_S = 120.0


def wait_for(condition: Callable[[], object], deadline_s: float = DEADLINE_S) -> None:
    """Returns once `condition` holds; fails the test if it does not within the deadline."""
    waiting.wait_for("the awaited condition", condition, deadline_s)
