"""The site that serves a shared volume, as one client reaches it."""

from __future__ import annotations

import os
from collections.abc import Callable
from time import monotonic

from holdfast._meta import metadata_methods as methods
from holdfast._volumes.batcher import Batcher
from holdfast._volumes.sites.local import LocalSite
from holdfast._volumes.slice_leases import SliceLease, SliceLeases
from holdfast.errors import DeadlineExceeded
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_JOB_STALLS_MAX = 10
"""A transfer between sites may take this many times `Timeouts.file_s`."""


class _SliceLeasesAtHome(SliceLeases):
    def __init__(self, home: Home) -> None:
        super().__init__(home.writes.run)
        self.home = home


def home_of(lease: SliceLease) -> Home | None:
    """Returns the home site of a slice lease's volume, or None if it was always this site."""
    return lease.renewer.home if isinstance(lease.renewer, _SliceLeasesAtHome) else None


class Home:
    """The home site of one volume, for one epoch. It has its own batches, so that a site that does
    not respond holds up no other volume.

    Open files and running uploads keep the home that they began with, through their slice lease.
    """

    def __init__(self, local: LocalSite, location: pb.Location) -> None:
        self.location = location
        self.located_at_s = monotonic()
        self._local = local
        wait_s = 2 * local.session.timeouts.metadata_s
        self.writes = Batcher(self._send_writes, wait_s)
        self.reads = Batcher(self._send_reads, wait_s)
        self.slice_leases: SliceLeases = _SliceLeasesAtHome(self)
        self.slice_leases.grace_s = local.slice_leases.grace_s

    def forward(self, call: pb.SiteCall) -> pb.SiteReply:
        """Makes one call at the home. Every retry goes to the same site."""
        call.site, call.volume = self.location.site, self.location.volume
        return self._local.call(methods.FORWARD, call)

    def start(self, transfer: pb.SiteCall) -> Callable[[], int]:
        """Starts a transfer. Returns a function that waits for it, and returns the bytes moved."""
        transfer.job = os.urandom(16)
        self.forward(transfer)

        def finish() -> int:
            transfer.wait = True
            limit_s = _JOB_STALLS_MAX * self._local.session.timeouts.file_s
            end_s = monotonic() + limit_s
            while (reply := self.forward(transfer)).is_pending:
                if monotonic() > end_s:
                    raise DeadlineExceeded(
                        f"a transfer with site {transfer.site!r} took more than {limit_s:g} s"
                    )
            return reply.moved_bytes

        return finish

    def _send_writes(self, operations: list[ns.WriteOperation]) -> ns.BatchResults:
        batch = ns.WriteBatch(operations=operations)
        if self.location.is_local:
            return self._noted(self._local.change(methods.WRITE_FILES, batch))
        with self._local.changing(batch):
            return self._noted(self.forward(pb.SiteCall(write=batch)).batch)

    def _send_reads(self, operations: list[ns.ReadOperation]) -> ns.BatchResults:
        batch = ns.ReadBatch(operations=operations)
        if self.location.is_local:
            return self._noted(self._local.read_here(batch))
        with self._local.session.metadata.numbered_read(batch):
            return self._noted(self.forward(pb.SiteCall(read=batch)).batch)

    def _noted(self, reply: ns.BatchResults) -> ns.BatchResults:
        self.slice_leases.grace_s = reply.grace_ms / 1000 or self.slice_leases.grace_s
        return reply
