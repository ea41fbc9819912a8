"""What the leader's last scan found, shared by the scanner and the services."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import islice

from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader
from holdfast_proto.recovery_pb2 import LostFile, ScanSummary
from holdfast_proto.sites_pb2 import SliceInfo

_SLICES_PER_CALL = 1000


@dataclass(slots=True)
class ScanResult:
    """The findings of one scan."""

    number: int
    summary: ScanSummary
    lost: list[LostFile] = field(default_factory=list)
    lost_of_replicas: dict[int, dict[bytes, SliceInfo]] = field(default_factory=dict)
    """By volume, the slices that the site gateway must fetch from the home again."""


class ScanResults:
    """The leader's scans, numbered in the order in which they begin. Only for the event loop."""

    def __init__(self) -> None:
        self.begun = 0
        self.last: ScanResult | None = None
        """None until this member has finished a scan as the leader."""
        self.failure = (0, "")
        """The number of the last scan that failed, and why."""
        self.awaited = 0
        """The number of the latest scan that an operator waits for. That scan and all earlier ones
        run without pauses."""
        self.is_outdated = False
        """Whether damage that the last scan reports has been repaired since."""
        self.ended = asyncio.Event()
        """An event that is set, and replaced by a new one, whenever a scan ends."""
        self.held_bytes: dict[tuple[int, str], int] = {}
        """By volume and site, the bytes that the home keeps only because that site's replica lags.
        All members track them."""

    def request(self) -> int:
        """Asks for a scan that begins from now on, and returns its number."""
        self.awaited = self.begun + 1
        return self.awaited

    def lost_of(self, volume_id: int) -> dict[bytes, SliceInfo]:
        """Returns the slices that a replica has lost and not fetched again."""
        return self.last.lost_of_replicas.get(volume_id, {}) if self.last else {}

    def take_lost(self, volume_id: int) -> list[SliceInfo]:
        """Returns the next batch of a replica's lost slices, rotating through all of them."""
        lost = self.lost_of(volume_id)
        taken = list(islice(lost.values(), _SLICES_PER_CALL))
        for info in taken:
            lost[info.id] = lost.pop(info.id)
        return taken

    def note_fetched(self, volume_id: int, slices: Iterable[SliceInfo]) -> None:
        lost = self.lost_of(volume_id)
        for info in slices:
            self.is_outdated |= lost.pop(info.id, None) is not None

    def summary(self, reader: Reader) -> ScanSummary | None:
        """Returns the summary of this member's last scan. Before its first scan, it returns the
        stored summary, so that a new leader still reports lost data."""
        return self.last.summary if self.last is not None else stored_summary(reader)


def stored_summary(reader: Reader) -> ScanSummary | None:
    """Returns the stored summary of the last scan, or None if that scan found no lost data."""
    stored = reader.get(tables.SCAN)
    return None if stored is None else ScanSummary.FromString(stored)
