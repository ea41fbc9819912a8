"""The findings of `holdfast doctor` and `holdfast validate`, and how they are printed."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from enum import Enum

from holdfast_cli.output.console import say, styled, table


class Level(Enum):
    """The severity of a finding."""

    FINE = "fine"
    NOTE = "note"
    """Something works but could be faster, or an optional feature is missing."""
    PROBLEM = "problem"
    """Something will not work."""


_COLORS = {Level.FINE: "green", Level.NOTE: "yellow", Level.PROBLEM: "red"}


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check, with advice on what to do about it."""

    subject: str
    level: Level
    found: str
    advice: str = ""


def fine(subject: str, found: str) -> Finding:
    """Returns a finding that needs no action."""
    return Finding(subject, Level.FINE, found)


def note(subject: str, found: str, advice: str) -> Finding:
    """Returns a finding about something that works, but could be better."""
    return Finding(subject, Level.NOTE, found, advice)


def problem(subject: str, found: str, advice: str) -> Finding:
    """Returns a finding about something that does not work."""
    return Finding(subject, Level.PROBLEM, found, advice)


def finding_values(found: Sequence[Finding]) -> list[dict[str, str]]:
    """Returns the findings as JSON values."""
    return [asdict(one) | {"level": one.level.value} for one in found]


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
