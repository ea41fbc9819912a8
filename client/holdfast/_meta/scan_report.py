"""The operators' call that compares the metadata with the chunks on the data nodes."""

from __future__ import annotations

import time
from dataclasses import dataclass

from holdfast._meta import metadata_methods as methods
from holdfast._meta.backup_admin import Call
from holdfast_kvstore.errors import DeadlineExceeded
from holdfast_proto import recovery_pb2 as pb


@dataclass(frozen=True, slots=True)
class ScanReport:
    """What `AdminClient.scan` returns."""

    summary: pb.ScanSummary
    lost: list[pb.LostFile]
    """At most 1,048,576. `summary.lost_files` counts all."""


def scan(call: Call, timeout_s: float, *, accepts_last: bool) -> ScanReport:
    """Waits for a scan, and reads its findings. Raises DeadlineExceeded or FailedPrecondition."""
    request, end_s = pb.ScanRequest(accepts_last=accepts_last), time.monotonic() + timeout_s
    lost: list[pb.LostFile] = []
    while True:
        reply = call(methods.SCAN, request)
        if (reply.term, reply.number) != (request.term, request.number):
            lost.clear()
        lost += reply.lost
        if reply.HasField("summary") and not reply.has_more:
            return ScanReport(reply.summary, lost)
        if time.monotonic() >= end_s:
            raise DeadlineExceeded(
                f"the scan did not end within {timeout_s:g} s; it goes on, and "
                "`holdfast scan --last` will show its result"
            )
        request.term, request.number, request.offset = reply.term, reply.number, len(lost)
