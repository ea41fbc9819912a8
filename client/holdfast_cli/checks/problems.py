"""The problems that the cluster's own background checks have found."""

from __future__ import annotations

from holdfast import AdminClient
from holdfast_cli.checks.finding import Finding, note, problem


def check_problems(admin: AdminClient) -> list[Finding]:
    """Returns one finding for each problem in the cluster's status."""
    return [
        (problem if each.is_urgent else note)(each.check.replace("_", " "), each.found, each.advice)
        for each in admin.status().problems
    ]
