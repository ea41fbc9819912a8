"""Topic properties that identify a function, and the count of the events that it has lost."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

FUNCTION_PROPERTY = "holdfast.function"
"""The property that marks the topic of a function's events. Its value is the function's name."""
SOURCE_PROPERTY = "holdfast.function.topic"
"""The property that names the source topic, if the function also reads one."""
MODULE_PROPERTY = "holdfast.function.module"
"""The property that tells apart functions which have only their name in Python in common."""
BASELINE_PROPERTY = "holdfast.function.baseline"
"""The property that is set to the source topic's name once the function has committed an offset in
every partition. A partition without an offset must then have been added later, so the function
should have seen all its records, and any that were dropped count as lost."""
_METADATA = re.compile(r"lost=([0-9]{1,18})\0?")
"""The metadata of a committed offset. confluent-kafka appends its C string's terminating NUL."""


class Progress(NamedTuple):
    """How far a function has come in one partition of the topic that it reads."""

    offset: int = 0
    lost: int = 0
    """The number of events before `offset` that were dropped before a worker got them."""

    @classmethod
    def of(cls, offset: int, metadata: str) -> Progress:
        found = _METADATA.fullmatch(metadata)
        return cls(offset, int(found[1]) if found else 0)

    @property
    def metadata(self) -> str:
        return f"lost={self.lost}" if self.lost else ""

    def lost_before(self, start_offset: int, restore_gaps: Sequence[int]) -> int:
        """Returns `lost` plus the unread events before `start_offset`, which have been dropped."""
        return self.lost + used_offsets(self.offset, start_offset, restore_gaps)


def first_progress(properties: Mapping[str, str], start_offset: int) -> Progress:
    """Returns the progress of a function in a partition in which it has no committed offset."""
    has_baseline = properties.get(BASELINE_PROPERTY) == properties.get(SOURCE_PROPERTY)
    return Progress(0 if has_baseline else start_offset)


def used_offsets(start: int, end: int, restore_gaps: Sequence[int]) -> int:
    """Counts the offsets from `start` up to `end`, without those that a restore skipped."""
    gaps = zip(restore_gaps[::2], restore_gaps[1::2], strict=True)
    skipped = sum(max(0, min(end, gap_end) - max(start, gap_start)) for gap_start, gap_end in gaps)
    return max(0, end - start) - skipped
