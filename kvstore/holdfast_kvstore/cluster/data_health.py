"""One word for the real redundancy of a cluster's data."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

from holdfast_proto.meta_pb2 import Survival
from holdfast_proto.recovery_pb2 import ScanSummary

Health = Literal["healthy", "degraded", "lost"]


def data_health(survivals: Iterable[Survival], scan: ScanSummary) -> Health:
    """The placement shows an absent node at once. Only a scan shows what is really stored."""
    if scan.lost_files:
        return "lost"
    is_short = any(
        it.hosts_now < it.hosts or it.groups_lost or it.placed < it.owners for it in survivals
    )
    return "degraded" if is_short or scan.degraded_chunks or scan.unavailable_chunks else "healthy"
