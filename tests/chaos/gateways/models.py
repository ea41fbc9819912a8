"""The models of objects, of files that change in place, and of a counter. Pure."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from typing import Literal, NamedTuple

ABSENT = 0
"""The value of an object that does not exist. A delete is a write of it."""


@dataclass(frozen=True, slots=True)
class ObjectCall:
    """A read or a write of one object. Every put has a value of its own."""

    kind: Literal["read", "write"]
    value: int
    start_s: float
    end_s: float
    outcome: Literal["ok", "refused", "unknown"] = "ok"
    expected: int | None = None
    """The value that a conditional write requires."""
    client: str = ""

    def __str__(self) -> str:
        condition = "" if self.expected is None else f" if v{self.expected}"
        times = f"{self.start_s:8.3f} {self.end_s:8.3f}"
        return f"{times}  {self.client} {self.kind} v{self.value}{condition}: {self.outcome}"


def is_linearizable(calls: Sequence[ObjectCall]) -> bool:
    """Searches for an order that explains all outcomes, as Wing and Gong's algorithm does.

    A write whose outcome is unknown takes effect at most once, at any time after it began.
    """
    ends_s = [math.inf if call.outcome == "unknown" else call.end_s for call in calls]

    @cache
    def explains(left: frozenset[int], value: int) -> bool:
        first_end_s = min((ends_s[index] for index in left), default=math.inf)
        return first_end_s == math.inf or any(
            explains(left - {index}, after)
            for index in left
            if calls[index].start_s <= first_end_s
            and (after := _value_after(calls[index], value)) is not None
        )

    return explains(frozenset(range(len(calls))), ABSENT)


def _value_after(call: ObjectCall, value: int) -> int | None:
    """Returns None if the call cannot have had its outcome while the object had `value`."""
    if call.kind == "read":
        return value if call.value == value else None
    is_met = call.expected in (None, value)
    if call.outcome == "refused":
        return None if is_met else value
    return call.value if is_met else None


class Edit(NamedTuple):
    """A write at an offset, or without data a truncation to it."""

    offset: int
    data: bytes = b""

    def applied_to(self, content: bytes) -> bytes:
        rest = content[self.offset + len(self.data) :] if self.data else b""
        return content[: self.offset].ljust(self.offset, b"\0") + self.data + rest


class FileModel:
    """A file with one writer at a time. After a failed edit it must not be written again."""

    def __init__(self) -> None:
        self.content = b""
        self.failed: Edit | None = None
        """It may take effect at any time, in whole or in part."""

    def problem(self, found: bytes) -> str:
        """Returns how `found` differs from what the file may hold, or ""."""
        old = self.content
        new = self.failed.applied_to(old) if self.failed else old
        if found in (old, new):
            return ""
        low, high = sorted((len(old), len(new)))
        if not low <= len(found) <= high:
            return f"it has {len(found)} bytes instead of {len(old)}"
        padded = old.ljust(high, b"\0"), new + old[len(new) :]
        for offset, (byte, *allowed) in enumerate(zip(found, *padded, strict=False)):
            if byte not in allowed:
                return f"it differs from byte {offset} of {len(found)}"
        return ""


class Increment(NamedTuple):
    """An acknowledged increment, and the count that it wrote."""

    count: int
    start_s: float
    end_s: float
    client: str = ""


def lost_increment(increments: Sequence[Increment]) -> tuple[Increment, Increment] | None:
    """Returns two increments that wrote the same count, or whose later one wrote a lower count.

    Counts may be skipped, because an increment that failed may have taken effect.
    """
    ordered = sorted(increments)
    latest_start = None
    for index, increment in enumerate(ordered):
        if index and ordered[index - 1].count == increment.count:
            return ordered[index - 1], increment
        if latest_start and increment.end_s < latest_start.start_s:
            return increment, latest_start
        if not latest_start or increment.start_s > latest_start.start_s:
            latest_start = increment
    return None
