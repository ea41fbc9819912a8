"""The rules for what producers report, while their topic is deleted and created again."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from tests.chaos.checker import Finding


@dataclass(slots=True)
class Sent:
    """One record. The numbers of a sender ascend."""

    sender: str
    number: int
    partition: int
    sent_s: float
    reported_s: float = math.inf
    outcome: int | str = "no report"
    """Its offset, -1 if it was reported as delivered without one, or the name of an error."""

    @property
    def key(self) -> str:
        return f"{self.sender}/{self.number}"

    def overlaps(self, windows: Iterable[tuple[float, float]]) -> bool:
        return any(self.sent_s <= end and start <= self.reported_s for start, end in windows)


class Stored(NamedTuple):
    key: str
    partition: int
    offset: int


def broken_rules(
    sent: Sequence[Sent],
    stored: Sequence[Stored],
    deletions: Sequence[tuple[float, float]],
    refusals: Sequence[tuple[float, float]],
) -> Iterator[Finding]:
    """Yields the violations.

    Args:
        sent: The records of all senders.
        stored: What each topic of the name had at its end: oldest topic first, and by offset.
        deletions: From each last read of a topic until it was deleted. A record that arrived
            meanwhile is gone, and was never seen.
        refusals: The times in which a record may fail.
    """
    by_key, found = {it.key: it for it in sent}, dict[str, Stored]()
    newest: dict[tuple[str, int], int] = {}
    for record in stored:
        origin = by_key[record.key]
        place = origin.sender, record.partition
        if record.key in found:
            yield "duplicate_record", f"{record} is also stored as {found[record.key]}"
        elif origin.number < newest.get(place, -1):
            yield "reordered", f"{record} is stored behind number {newest[place]}"
        found[record.key], newest[place] = record, max(origin.number, newest.get(place, -1))
    for it in sent:
        if isinstance(it.outcome, str):
            if it.reported_s == math.inf or not it.overlaps(refusals):
                yield "wrong_error", f"no fault explains {it}"
        elif it.key not in found:
            if not it.overlaps(deletions):
                yield "lost_record", f"{it} was reported as delivered, and is not stored"
        elif found[it.key].partition != it.partition or it.outcome not in (
            -1,
            found[it.key].offset,
        ):
            yield "lost_record", f"{it} is stored elsewhere, as {found[it.key]}"
