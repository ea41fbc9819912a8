"""Keeps this site's replicas up to date, and takes over the volumes that move here."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from dataclasses import dataclass
from threading import Event
from time import monotonic

import structlog

from holdfast._volumes.leases import now_s
from holdfast.errors import Corrupt, Expired, HoldfastError
from holdfast.site_link._local import LocalSite
from holdfast.site_link._peer import Peer
from holdfast.site_link._transfers import call_like, pieces_of
from holdfast_kvstore.cluster.sites import IMPORT_GRACE_MS, REPLICA_DAMAGED
from holdfast_kvstore.objects import extents
from holdfast_kvstore.objects.slices import CHUNK_BYTES, chunk_key
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_LOG = structlog.get_logger("gateway")
_VOLUMES_AT_ONCE = 8
_PIECES_IN_FLIGHT = 8
_GROUP_BYTES, _GROUP_SLICES = 256 << 20, 1000
_LOOK_S, _BUSY_S, _IDLE_S = 0.05, 0.25, 1.0
_CALL_S = 10.0
_SHORT_ROUND_S = 3.0
"""After a round that was this short, the next may be the final one of a move."""
_LONG_ROUNDS_MAX = 4
_INODE = b"i"


class SliceCopy:
    """Copies slices from another site into this site's durable spaces of a volume."""

    def __init__(self, local: LocalSite, peer: Peer, call: pb.SiteCall) -> None:
        self._local, self._peer, self._call = local, peer, call

    def run(self, slices: Sequence[pb.SliceInfo]) -> int:
        """Returns the bytes that were copied. All slices are then complete, and leased."""
        groups, copied, renewed_at_s = list(_groups(slices)), 0, now_s()
        for index, group in enumerate(groups):
            if now_s() - renewed_at_s > IMPORT_GRACE_MS / 4000:
                renewed_at_s = now_s()
                for earlier in groups[:index]:
                    self._store(pb.SiteCommand(lease_slices=earlier))
            end_s = now_s() + IMPORT_GRACE_MS / 2000
            needed = self._store(pb.SiteCommand(lease_slices=group))
            if needed.slices:
                copied += self._copy(needed, end_s)
                self._store(pb.SiteCommand(complete_slices=pb.SliceList(slices=needed.slices)))
        return copied

    def fetch_again(self, lost: Sequence[pb.SliceInfo], spaces: Sequence[int]) -> None:
        """Copies slices whose chunks this site has lost. One that the home lacks is skipped."""
        groups, end_s = list(_groups(lost)), now_s() + IMPORT_GRACE_MS / 2000
        while groups and now_s() < end_s:
            self._peer.check_reachable()
            group = groups.pop()
            try:
                self._copy(pb.SiteReply(slices=group.slices, spaces=spaces), end_s)
            except Corrupt:
                if half := len(group.slices) // 2:
                    groups += [*_groups(group.slices[:half]), *_groups(group.slices[half:])]
            else:
                self._store(pb.SiteCommand(complete_slices=group))

    def _copy(self, needed: pb.SiteReply, end_s: float) -> int:
        by_class: dict[int, list[bytes]] = defaultdict(list)
        for info in needed.slices:
            by_class[info.size_class] += [chunk_key(info.id, index) for index in range(info.chunks)]
        running: deque[Future[int]] = deque()
        copied = 0
        try:
            for size_class, keys in by_class.items():
                for piece in pieces_of(keys, size_class):
                    if len(running) == _PIECES_IN_FLIGHT:
                        copied += running.popleft().result()
                    chunks = pb.Chunks(size_class=size_class, keys=piece)
                    running.append(
                        self._peer.transfers.submit(self._copy_piece, chunks, needed.spaces, end_s)
                    )
            return copied + sum(future.result() for future in running)
        finally:
            wait(running, _CALL_S)

    def _copy_piece(self, chunks: pb.Chunks, spaces: Sequence[int], end_s: float) -> int:
        request = call_like(self._call)
        request.fetch.CopyFrom(chunks)
        data = self._peer.bulk_call(request).data
        if now_s() > end_s:  # A chunk that is put after its slice was collected is an orphan.
            raise Expired(f"copying data from site {self._peer.info.name!r} took too long")
        self._local.put(request.tenant, spaces, chunks.size_class, chunks.keys, data)
        return len(data)

    def _store(self, command: pb.SiteCommand) -> pb.SiteReply:
        command.volume = self._call.volume
        return self._local.store(command)


def _groups(slices: Sequence[pb.SliceInfo]) -> Iterator[pb.SliceList]:
    group, nbytes = pb.SliceList(), 0
    for info in slices:
        group.slices.append(info)
        nbytes += info.chunks * CHUNK_BYTES[min(info.size_class, len(CHUNK_BYTES) - 1)]
        if nbytes >= _GROUP_BYTES or len(group.slices) == _GROUP_SLICES:
            yield group
            group, nbytes = pb.SliceList(), 0
    if group.slices:
        yield group


@dataclass(slots=True)
class _Progress:
    running: Future[None] | None = None
    due_s: float = 0.0
    version: int = 0
    long_rounds: int = 1
    problem: str = ""


class Replication:
    """Runs rounds for each volume that has a replica here."""

    def __init__(self, local: LocalSite, find_peer: Callable[[str], Peer]) -> None:
        self._local, self._find_peer = local, find_peer
        self.volumes: Sequence[pb.DirectoryEntry] = ()
        """Is set from this site's state."""

    def run(self, stopped: Event) -> None:
        """Runs until `stopped` is set."""
        progress: dict[int, _Progress] = {}
        pool = ThreadPoolExecutor(_VOLUMES_AT_ONCE, "holdfast-replica")
        while not stopped.wait(_LOOK_S if self.volumes else _BUSY_S):
            volumes = self.volumes
            wanted = {entry.id for entry in volumes}
            progress = {
                n: p
                for n, p in progress.items()
                if n in wanted or (p.running and not p.running.done())
            }
            for entry in volumes:
                state = progress.setdefault(entry.id, _Progress())
                is_due = monotonic() > state.due_s or state.version != entry.sharing.version
                if is_due and (state.running is None or state.running.done()):
                    state.version = entry.sharing.version
                    state.running = pool.submit(self._step, entry, state)
        pool.shutdown(wait=False, cancel_futures=True)

    def _step(self, entry: pb.DirectoryEntry, state: _Progress) -> None:
        began_s, pause_s = monotonic(), _IDLE_S
        try:
            done = self._round(entry, state)
            if not done.record.snapshot:
                is_short = monotonic() - began_s < _SHORT_ROUND_S
                state.long_rounds = 0 if is_short else state.long_rounds + 1
            state.problem = ""
            if done.point or entry.sharing.moving_to:
                pause_s = _LOOK_S if entry.sharing.moving_to else _BUSY_S
        except Exception as error:
            problem = error.message if isinstance(error, HoldfastError) else repr(error)
            if problem != state.problem:
                _LOG.warning(
                    "replication failed and will be retried", volume=entry.name, error=problem
                )
            state.problem, state.long_rounds = problem[:500], 1
        state.due_s = monotonic() + pause_s

    def _round(self, entry: pb.DirectoryEntry, state: _Progress) -> pb.Round:
        peer = self._find_peer(entry.sharing.home)
        peer.check_reachable()
        base = pb.SiteCall(volume=entry.id, tenant=entry.tenant)
        request = call_like(base)
        has = request.begin_export
        own = self._local.store(pb.SiteCommand(volume=entry.id, resume_import=True))
        has.CopyFrom(own.replica)
        has.problem = state.problem or (REPLICA_DAMAGED if own.slices else "")
        # A replica that lacks chunks must not become the home.
        has.may_be_final = state.long_rounds % _LONG_ROUNDS_MAX == 0 and not own.slices
        started = peer.call(request, _CALL_S).round
        if own.slices:
            SliceCopy(self._local, peer, base).fetch_again(own.slices, own.spaces)
        if not started.point:
            return started

        def store(command: pb.SiteCommand) -> None:
            command.volume, command.site, command.point = entry.id, peer.info.name, started.point
            self._local.store(command)

        store(pb.SiteCommand(begin_import=started))
        for is_private in (False, True) if started.is_final else (False,):
            request.rows.CopyFrom(pb.RowQuery(point=started.point, is_private=is_private))
            request.rows.takes_parts = own.replica.takes_parts
            while True:
                page = peer.bulk_call(request).rows
                SliceCopy(self._local, peer, base).run(_slices_of(page))
                if page.rows:
                    store(
                        pb.SiteCommand(
                            import_rows=pb.ImportedRows(rows=page.rows, is_private=is_private)
                        )
                    )
                if not page.next:
                    break
                request.rows.after = page.next
        store(pb.SiteCommand(commit_import=True))
        if started.is_final:
            request.hand_over = started.point
            _ask_for_home(peer, request)
        return started


def _ask_for_home(peer: Peer, request: pb.SiteCall) -> None:
    """The home may have to wait for read leases. Its directory then tells this site."""
    end_s = monotonic() + _CALL_S
    while True:
        try:
            peer.call(request, _CALL_S)
            return
        except HoldfastError as error:
            if error.reason is not Reason.WAIT or monotonic() > end_s:
                raise
        Event().wait(_LOOK_S)


def _slices_of(page: pb.RowPage) -> list[pb.SliceInfo]:
    inodes = (ns.Inode.FromString(row.value) for row in page.rows if row.key[:1] == _INODE)
    found = {each.slice_id: each for inode in inodes for each in extents.unpack(inode.extents)}
    return [
        pb.SliceInfo(id=each.slice_id, size_class=each.size_class, chunks=each.slice_chunks)
        for each in found.values()
    ]
