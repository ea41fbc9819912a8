"""One attempt at a round of replication. It resumes earlier attempts, whose progress the metadata
nodes store."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from threading import Event
from time import monotonic

from holdfast.errors import HoldfastError
from holdfast.site_link._download import call_like
from holdfast.site_link._local import LocalSite
from holdfast.site_link._peer import Peer
from holdfast.site_link._slice_copy import GROUP_BYTES, SliceCopy, size_of
from holdfast_kvstore.cluster.sites import PAGE_BYTES_MAX, REPLICA_DAMAGED
from holdfast_kvstore.namespace.rows import INODE
from holdfast_kvstore.objects import extents
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_CALL_S = 10.0
_LOOK_S = 0.05
_FIRST_PAGE_BYTES = 16 << 10
"""The size of a round's first page of rows. It is small because most rounds have few changes."""


class Round:
    """Copies one round of a volume's changes. It calls `check` periodically, which may raise."""

    def __init__(
        self, local: LocalSite, peer: Peer, entry: pb.DirectoryEntry, check: Callable[[], None]
    ) -> None:
        self._peer = peer
        self._call = pb.SiteCall(volume=entry.id, tenant=entry.tenant)
        self.slices = SliceCopy(local, peer, self._call, check)
        self._own = pb.SiteReply()
        self.started = pb.Round()
        """The round as the home describes it. Its `point` is 0 if the replica is up to date."""

    @property
    def is_new(self) -> bool:
        """Whether the home has started a new round, as opposed to resuming an unfinished one."""
        return self.started.point not in (0, self._own.replica.unfinished)

    def begin(self, problem: str, *, is_stuck: bool, may_be_final: bool) -> bool:
        """Reports to the home, and asks it for a round. Returns whether `copy` has work."""
        own = self._own = self.slices.store(pb.SiteCommand(resume_import=True))
        request = call_like(self._call)
        has = request.begin_export
        has.CopyFrom(own.replica)
        has.problem, has.is_stuck = problem or (REPLICA_DAMAGED if own.slices else ""), is_stuck
        # A replica that lacks chunks must not become the home.
        has.may_be_final = may_be_final and not own.slices
        if has.unfinished and not (own.round.is_resumable or is_stuck):
            # Resume without asking, because a home below feature level 10 would start a new round.
            self.started = own.round
        else:
            self.started = self._peer.call(request, _CALL_S).round
        return bool(self.started.point or own.slices)

    def copy(self) -> None:
        own, started = self._own, self.started
        self.slices.fetch_again(own.slices, own.spaces)
        if not started.point:
            return
        if self.is_new:
            self._store(pb.SiteCommand(begin_import=started))
        self._copy_rows(pb.RowQuery(after=b"" if self.is_new else own.cursor))
        if started.is_final:
            self._copy_rows(pb.RowQuery(is_private=True))
        self._store(pb.SiteCommand(commit_import=True))
        if started.is_final:
            self._ask_for_home()

    def _copy_rows(self, query: pb.RowQuery) -> None:
        query.point, query.takes_parts = self.started.point, self._own.replica.takes_parts
        wanted_bytes = PAGE_BYTES_MAX if self.started.is_final else _FIRST_PAGE_BYTES
        while True:
            page = self._fetch_page(query, wanted_bytes)
            for rows, slices in _steps(page):
                self.slices.run(slices)
                imported = pb.ImportedRows(rows=rows, is_private=query.is_private)
                self._store(pb.SiteCommand(import_rows=imported))
            if not page.next:
                return
            query.after, wanted_bytes = page.next, PAGE_BYTES_MAX

    def _fetch_page(self, query: pb.RowQuery, wanted_bytes: int) -> pb.RowPage:
        window, request = self._peer.window, call_like(self._call)
        grant = window.acquire(self.slices.flow, wanted_bytes, is_sequential=True)
        try:
            request.rows.CopyFrom(query)
            request.rows.bytes_max = grant.nbytes
            return self._peer.granted_call(request, grant).rows
        finally:
            window.release(grant)

    def _store(self, command: pb.SiteCommand) -> None:
        command.site, command.point = self._peer.info.name, self.started.point
        self.slices.store(command)

    def _ask_for_home(self) -> None:
        """Asks the home to hand the volume over, and retries while it waits for read leases."""
        request, end_s = call_like(self._call), monotonic() + _CALL_S
        request.hand_over = self.started.point
        while True:
            try:
                self._peer.call(request, _CALL_S)
                return
            except HoldfastError as error:
                if error.reason is not Reason.WAIT or monotonic() > end_s:
                    raise
            Event().wait(_LOOK_S)


def _steps(page: pb.RowPage) -> Iterator[tuple[list[pb.Row], list[pb.SliceInfo]]]:
    """Yields groups of rows with their slices. Once a group's rows are stored, they protect its
    slices from garbage collection, so the slice leases can end."""
    rows, slices, nbytes = list[pb.Row](), dict[bytes, pb.SliceInfo](), 0
    for row in page.rows:
        rows.append(row)
        packed = ns.Inode.FromString(row.value).extents if row.key[:1] == INODE else b""
        for it in extents.unpack(packed):
            if it.slice_id not in slices:
                info = pb.SliceInfo(
                    id=it.slice_id, size_class=it.size_class, chunks=it.slice_chunks
                )
                slices[info.id], nbytes = info, nbytes + size_of(info)
        if nbytes >= GROUP_BYTES:
            yield rows, list(slices.values())
            rows, slices, nbytes = [], {}, 0
    if rows:
        yield rows, list(slices.values())
