"""Copies slices from another site into this site's durable spaces of a volume."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence

from holdfast._volumes.slice_leases import now_s
from holdfast.errors import Corrupt, Expired
from holdfast.site_link._download import Download, call_like
from holdfast.site_link._local import LocalSite
from holdfast.site_link._peer import Peer
from holdfast.site_link._transfers import pieces_of
from holdfast.site_link._window import Flow
from holdfast_kvstore.cluster.sites import IMPORT_GRACE_MS
from holdfast_kvstore.objects.slices import CHUNK_BYTES, chunk_key
from holdfast_proto import sites_pb2 as pb

GROUP_BYTES, _GROUP_SLICES = 256 << 20, 1000
_RENEW_S, _PUT_S = IMPORT_GRACE_MS / 10_000, IMPORT_GRACE_MS / 2000


class SliceCopy:
    """Copies slices, on one thread. It calls `check` periodically, which may raise to stop it."""

    def __init__(
        self, local: LocalSite, peer: Peer, call: pb.SiteCall, check: Callable[[], None]
    ) -> None:
        self._local, self._peer, self._call, self._check = local, peer, call, check
        self.flow = Flow(call.tenant, self._while_waiting)
        self._leased: list[pb.SliceList] = []
        self._renewed_at_s = now_s()

    def run(self, slices: Sequence[pb.SliceInfo]) -> int:
        """Copies slices under slice leases, and returns the bytes that crossed the link."""
        self._leased, self._renewed_at_s, copied = [], now_s(), 0
        for group in _groups(slices):
            needed = self.store(pb.SiteCommand(lease_slices=group))
            self._leased.append(group)
            if needed.slices:
                copied += self._copy(needed.slices, needed.spaces)
                self.store(pb.SiteCommand(complete_slices=pb.SliceList(slices=needed.slices)))
        self._leased = []
        return copied

    @property
    def has_leases(self) -> bool:
        """Whether a copy is unfinished, and holds slice leases that `renew` must keep."""
        return bool(self._leased)

    def renew(self) -> None:
        """Renews the slice leases that protect the data of a running or failed copy."""
        if self._leased and (began_s := now_s()) - self._renewed_at_s > _RENEW_S:
            for group in self._leased:
                self.store(pb.SiteCommand(lease_slices=group))
            self._renewed_at_s = began_s

    def fetch_again(self, lost: Sequence[pb.SliceInfo], spaces: Sequence[int]) -> None:
        """Copies slices whose chunks this site has lost. One that the home lacks is skipped."""
        groups, self._renewed_at_s = list(_groups(lost)), now_s()
        while groups and now_s() - self._renewed_at_s < _PUT_S:
            group = groups.pop()
            try:
                self._copy(group.slices, spaces)
            except Corrupt:
                if half := len(group.slices) // 2:
                    groups += [*_groups(group.slices[:half]), *_groups(group.slices[half:])]
            else:
                self.store(pb.SiteCommand(complete_slices=group))

    def store(self, command: pb.SiteCommand) -> pb.SiteReply:
        command.volume, command.takes_spaces = self._call.volume, True
        with self._local.importing():
            return self._local.store(command)

    def _while_waiting(self) -> None:
        self._check()
        self.renew()

    def _copy(self, slices: Sequence[pb.SliceInfo], spaces: Sequence[int]) -> int:
        by_space: dict[tuple[int, int], list[bytes]] = defaultdict(list)
        for info in slices:
            keys = [chunk_key(info.id, index) for index in range(info.chunks)]
            by_space[info.space or spaces[info.size_class], info.size_class] += keys
        return sum(self._copy_chunks(*where, keys) for where, keys in by_space.items())

    def _copy_chunks(self, space: int, size_class: int, keys: list[bytes]) -> int:
        """Copies chunks. A chunk that is already here is put again, as it may be incomplete."""
        local, tenant, spaces = self._local, self._call.tenant, [space] * len(CHUNK_BYTES)

        def put(some: Sequence[bytes], data: bytes) -> None:
            # The slice lease may have expired. A chunk that is put after its slice was collected
            # would never be deleted.
            if now_s() - self._renewed_at_s > _PUT_S:
                raise Expired(f"copying data from site {self._peer.info.name!r} took too long")
            local.put(tenant, spaces, size_class, some, data)

        request = call_like(self._call)
        request.fetch.size_class = size_class
        for piece in pieces_of(keys, size_class):
            self._while_waiting()
            with local.importing():
                missing = local.missing(tenant, space, piece)
                if present := sorted(set(piece) - set(missing)):
                    try:
                        put(present, local.get(tenant, spaces, size_class, present))
                    except Corrupt:
                        missing = piece
            request.fetch.keys.extend(missing)
        if request.fetch.keys:
            Download(self._peer, self.flow, request, put).run()
        return len(request.fetch.keys) * CHUNK_BYTES[size_class]


def size_of(info: pb.SliceInfo) -> int:
    """Returns the total size of a slice's chunks. It tolerates an invalid size class, which is
    refused later, when the slice is leased."""
    return info.chunks * CHUNK_BYTES[min(info.size_class, len(CHUNK_BYTES) - 1)]


def _groups(slices: Sequence[pb.SliceInfo]) -> Iterator[pb.SliceList]:
    group, nbytes = pb.SliceList(), 0
    for info in slices:
        group.slices.append(info)
        nbytes += size_of(info)
        if nbytes >= GROUP_BYTES or len(group.slices) == _GROUP_SLICES:
            yield group
            group, nbytes = pb.SliceList(), 0
    if group.slices:
        yield group
