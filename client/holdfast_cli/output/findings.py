"""Prints the findings of `holdfast doctor` and `holdfast validate`."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_cli.checks.finding import Finding, Level
from holdfast_cli.output.console import say, styled, table

_COLORS = {Level.FINE: "green", Level.NOTE: "yellow", Level.PROBLEM: "red"}


def finding_values(found: Sequence[Finding]) -> list[dict[str, str]]:
    """Returns the findings as JSON values."""
    return [
        {"subject": one.subject, "level": one.level.value, "found": one.found, "advice": one.advice}
        for one in found
    ]


def show_findings(found: Sequence[Finding]) -> None:
    """Prints a table, and the numbers of problems and notes."""
    rows = [
        (one.subject, styled(one.level.value, _COLORS[one.level]), one.found, one.advice)
        for one in found
    ]
    table(("subject", "", "found", "what to do"), rows)
    problems = sum(one.level is Level.PROBLEM for one in found)
    notes = sum(one.level is Level.NOTE for one in found)
    say(f"problems: {problems}, notes: {notes}")
