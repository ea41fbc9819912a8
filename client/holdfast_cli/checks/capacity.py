"""Durable capacity of the cluster, where this machine may ask as an operator."""

from __future__ import annotations

from holdfast import AdminClient
from holdfast_cli.checks.finding import Finding, fine, note, problem
from holdfast_cli.output.durable_capacity import durable_summary, durable_warnings

_SUBJECT = "durable capacity"


def check_durable_capacity(admin: AdminClient) -> list[Finding]:
    """One finding for each node that is short of durable capacity, or one for the whole cluster if
    none is. Nothing without durable spaces. Raises the cluster's errors."""
    found = admin.status()
    if not found.durable_spaces:
        return []
    findings = [
        (problem if warning.refuses_puts else note)(_SUBJECT, warning.found, warning.advice)
        for warning in durable_warnings(found)
    ]
    return findings or [fine(_SUBJECT, durable_summary(found))]
