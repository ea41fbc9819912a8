"""Moves chunks between memory and the data nodes, with several calls in flight and retries."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial
from itertools import groupby

from holdfast._gpu.gpu import ArrayRegion
from holdfast._kv.pending import Pending
from holdfast._kv.results import GetResult, PutResult, Status
from holdfast._kv.space import Space
from holdfast._memory.region import Region
from holdfast._volumes.data.locating import untried_spaces
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.sites.home import Home, home_of
from holdfast._volumes.slice_leases import SliceLease
from holdfast.errors import (
    Busy,
    Corrupt,
    HoldfastError,
    NotFound,
    QuotaExceeded,
    StorageFull,
    Unavailable,
)
from holdfast_kvstore.objects.slices import CHUNK_BYTES
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_kvstore.runtime.waiting import interruptible, monotonic, sleep
from holdfast_proto import sites_pb2

_CALL_BYTES = 16 << 20
_CALL_CHUNKS_MAX = 512
_CALLS_IN_FLIGHT = 4
_LARGE_BYTES = 1 << 20
_CALL_S_MIN = 10.0
"""The minimum deadline of a call. It is long because the calls in flight share the bandwidth."""
_BACKOFF = Backoff(0.01, 0.5)
_DEFINITE_S = 1.5
"""How long a miss or a refusal is retried, in case a new cluster map or ticket arrives."""
_LOCATE_AFTER_S = 1.0
"""After a get has failed for this long, the client looks for the chunks in other spaces."""
_DONE = bytes([Status.HIT, Status.STORED, Status.PRESENT])
_BUSY = bytes([Status.BUSY])
_EVICTED = bytes.maketrans(bytes([Status.MISS, Status.CORRUPT]), _BUSY * 2)
"""Maps MISS and CORRUPT to BUSY, so that a chunk evicted from the site's cache is fetched again."""
_DEFINITE = frozenset([Status.MISS, Status.REFUSED, Status.FULL])


@dataclass(slots=True)
class _Call:
    space: Space | NotFound
    """The space, or NotFound if it was removed, as happens after a change of redundancy."""
    size_class: int
    keys: Sequence[bytes]
    region: Region
    offset: int
    indices: Sequence[int]
    pending: Pending[GetResult] | Pending[PutResult] | None = None
    crossing: Callable[[], int] | None = None
    """A function that waits until these chunks have been transferred from or to another site."""
    tried: frozenset[int] = frozenset()
    """The numbers of the other spaces that were tried since the last backoff."""

    def narrowed(self, positions: Sequence[int]) -> _Call:
        keys, indices = [self.keys[at] for at in positions], [self.indices[at] for at in positions]
        return replace(self, keys=keys, indices=indices)

    def statuses(self) -> bytes:
        """Waits for the call, and returns one status byte for each chunk."""
        if isinstance(self.space, NotFound):
            return bytes([Status.MISS]) * len(self.keys)
        if self.pending is None:
            return _BUSY * len(self.keys)
        result = self.pending.result()
        if "device_error" in result.reasons:
            raise Unavailable("a copy from or to GPU memory failed: see the log of `holdfast`")
        return result.raw


class Transfer:
    """All gets or all puts of one operation. Leaving its context cancels what is unfinished.

    If the volume's home is another site, the chunks pass through this site's cache.
    """

    def __init__(
        self, namespace: Namespace, spaces: Sequence[int], lease: SliceLease, *, is_put: bool
    ) -> None:
        self._namespace = namespace
        self._spaces = spaces
        self._lease = lease
        self._is_put = is_put
        self._calls: deque[_Call] = deque()
        timeouts = namespace.session.timeouts
        self._stall_s = timeouts.file_s
        self.definite_s = _DEFINITE_S
        self.hints: dict[int, int] = {}
        """For each size class, the space where a get last found chunks that had left `spaces`."""
        self._call_s = min(self._stall_s, max(timeouts.put_s, timeouts.get_s, _CALL_S_MIN))

    def add(self, size_class: int, keys: Sequence[bytes], region: Region, offset: int) -> None:
        """Starts moving chunks that lie end to end in `region` from `offset` on.

        For a get, `keys` are the chunk keys. For a put, they are the chunks' write keys.
        """
        spaces = home.location.spaces if (home := home_of(self._lease)) else self._spaces
        if not (self._is_put and self._lease.spaces):
            self._add(self._open(spaces, size_class), size_class, keys, region, offset)
            return
        for own, run in groupby(keys, lambda key: self._lease.spaces.get(key[:-1], spaces)):
            self._add(self._open(own, size_class), size_class, part := list(run), region, offset)
            offset += len(part) * CHUNK_BYTES[size_class]

    def _open(self, spaces: Sequence[int], size_class: int) -> Space | NotFound:
        if size_class in self.hints and self._may_locate():
            return self._opened(partial(self._namespace.space, self.hints[size_class]))
        return self._opened(partial(self._namespace.chunk_space, spaces, size_class))

    def _opened(self, open_space: Callable[[], Space]) -> Space | NotFound:
        try:
            return open_space()
        except NotFound as error:
            if not self._may_locate():
                raise
            return NotFound(error.message, **error.details)

    def _may_locate(self) -> bool:
        home = home_of(self._lease)
        return not self._is_put and (home is None or home.location.is_local)

    def _add(
        self,
        space: Space | NotFound,
        size_class: int,
        keys: Sequence[bytes],
        region: Region,
        offset: int,
    ) -> None:
        chunk_bytes = CHUNK_BYTES[size_class]
        if len(keys) * chunk_bytes >= _LARGE_BYTES:
            with nullcontext() if self._calls else interruptible():
                self._namespace.large_transfers.take_until_end()
        step = min(_CALL_CHUNKS_MAX, _CALL_BYTES // chunk_bytes)
        for first in range(0, len(keys), step):
            # The first call of each size class is exempt from the limit, because a batch of small
            # files needs one call for each of many classes.
            has_class = any(call.size_class == size_class for call in self._calls)
            if has_class and len(self._calls) >= _CALLS_IN_FLIGHT:
                self._finish_oldest()
            part = keys[first : first + step]
            self._calls.append(
                _Call(space, size_class, part, region, offset, range(first, first + len(part)))
            )
            self._start(self._calls[-1])

    def finish(self) -> None:
        while self._calls:
            self._finish_oldest()

    def cancel(self) -> None:
        """Ends the calls in flight. Nothing touches their memory afterwards."""
        while self._calls:
            if (pending := self._calls.pop().pending) is not None:
                pending.cancel()

    def _start(self, call: _Call) -> None:
        call.crossing = call.pending = None
        if isinstance(call.space, NotFound):
            return
        deadline_s = min(self._call_s, self._lease.put_time_s()) if self._is_put else self._call_s
        segments = call.region.blocks(
            call.space.block_bytes, call.indices, offset_bytes=call.offset
        )
        if isinstance(call.region, ArrayRegion):
            # `Memory` has already waited for the caller's stream. Use the control stream, so that
            # the call does not wait for this thread's stream, which may be a different one.
            segments = segments.on_stream(call.region.gpu._device.control)
        start = call.space.futures.put if self._is_put else call.space.futures.get
        try:
            call.pending = start(call.keys, segments, deadline=deadline_s)
        except Busy:  # Other threads have used up the client's limits.
            call.pending = None
        except NotFound as error:
            if not self._may_locate():
                raise
            call.space = NotFound(error.message, **error.details)

    def _finish_oldest(self) -> None:
        call = self._calls[0]
        progressed_at_s, pauses = monotonic(), _BACKOFF.pauses()
        while True:
            raw, home = call.statuses(), home_of(self._lease)
            if home is not None and not home.location.is_local:
                raw = self._push(home, call) if self._is_put else self._fetch(home, call)
            if not raw.strip(_DONE):
                self._calls.popleft()
                return
            failed = [index for index, status in enumerate(raw) if status not in _DONE]
            statuses = {Status(raw[index]) for index in failed}
            if Status.REFUSED in statuses and self._namespace.session.watch.has_lapsed():
                # If the ticket has expired, a refusal is temporary, so retry it like an outage.
                statuses = statuses - {Status.REFUSED} | {Status.UNREACHABLE}
            if len(failed) < len(raw):
                progressed_at_s, pauses = monotonic(), _BACKOFF.pauses()
            call = self._calls[0] = call.narrowed(failed)
            stalled_s, is_definite = monotonic() - progressed_at_s, statuses <= _DEFINITE
            is_due = is_definite or (stalled_s > _LOCATE_AFTER_S and statuses != {Status.BUSY})
            try:
                if is_due and self._may_locate() and self._relocate(call):
                    call = self._calls[0]
                    continue
            except HoldfastError:
                if is_definite and stalled_s > self.definite_s:
                    raise  # The lookup of their spaces failed, so the chunks may not be lost.
            else:
                if isinstance(call.space, NotFound) and not call.tried:
                    raise NotFound(call.space.message, **call.space.details)
            if stalled_s > (self.definite_s if is_definite else self._stall_s):
                raise self._error(statuses, len(failed))
            sleep(next(pauses))
            call.tried = frozenset()
            self._start(call)

    def _relocate(self, call: _Call) -> bool:
        """Retries the oldest call in other spaces. Returns False if no space is left to try."""
        tried = call.tried if isinstance(call.space, NotFound) else call.tried | {call.space.number}
        groups = untried_spaces(self._namespace, call.keys, tried)
        if not any(groups):
            return False
        spaces = {n: self._opened(partial(self._namespace.space, n)) for n in groups if n}
        self._calls.popleft()
        for number, positions in groups.items():
            self._calls.appendleft(part := call.narrowed(positions))
            if number:
                self.hints[call.size_class], part.tried = number, tried | {number}
                part.space = spaces[number]
            self._start(part)
        return True

    def _fetch(self, home: Home, call: _Call) -> bytes:
        """Fetches the missing chunks of all queued calls from the home site, and repeats `call`."""
        if not (raw := call.statuses()).strip(_DONE):
            return raw
        for each in self._calls:
            pairs = zip(each.keys, each.statuses(), strict=True)
            if not each.crossing and (
                keys := [key for key, status in pairs if status not in _DONE]
            ):
                chunks = sites_pb2.Chunks(size_class=each.size_class, keys=keys)
                each.crossing = home.start(sites_pb2.SiteCall(fetch=chunks))
        assert call.crossing is not None, "the oldest call lacks chunks"
        try:
            call.crossing()
        except Corrupt:
            self._lease.check()
            raise
        self._start(call)
        return call.statuses().translate(_EVICTED)

    def _push(self, home: Home, call: _Call) -> bytes:
        """Pushes the cached chunks of all queued calls to the home site, and waits for `call`."""
        for each in self._calls:
            pairs = zip(each.keys, each.statuses(), strict=True)
            if not each.crossing and (keys := [key for key, status in pairs if status in _DONE]):
                self._lease.check()
                chunks = sites_pb2.Chunks(size_class=each.size_class, keys=keys)
                each.crossing = home.start(sites_pb2.SiteCall(push=chunks))
        try:
            if call.crossing is not None:
                call.crossing()
        except Corrupt:  # The cache has evicted some chunks, so they must be put again.
            return _BUSY * len(call.keys)
        return call.statuses()

    def _error(self, statuses: set[Status], count: int) -> HoldfastError:
        nodes = self._namespace.session.native.node_stats()
        errors = [
            f"node {node['node']}: {node['last_error']}" for node in nodes if node["last_error"]
        ]
        details = f" ({'; '.join(errors[:3])})" if errors else ""
        if Status.FULL in statuses:
            return StorageFull(
                f"the data nodes have no free flash capacity{details}: delete files, add nodes, or "
                "release the backup that `holdfast status` names"
            )
        if Status.REFUSED in statuses and not self._is_put:
            return Unavailable(f"data nodes refused to serve {count} chunks{details}")
        if Status.REFUSED in statuses:
            return QuotaExceeded(
                f"data nodes refused {count} chunks{details}: the tenant may have reached its "
                "quota on them (`holdfast tenant list`)"
            )
        if statuses <= {Status.MISS, Status.CORRUPT}:
            self._lease.check()
            return Corrupt(
                f"{count} chunks of the file are lost or damaged{details}: see `holdfast status` "
                "and `holdfast volume check`"
            )
        if statuses == {Status.BUSY}:
            return Busy(
                f"the data nodes were busy for {self._stall_s:g} s{details}: the cluster is "
                "overloaded, or the tenant has reached a limit (`holdfast tenant qos`)"
            )
        names = ", ".join(sorted(status.name.lower() for status in statuses))
        return Unavailable(
            f"{count} chunks could not be {'written' if self._is_put else 'read'} for "
            f"{self._stall_s:g} s: {names}{details}; see `holdfast status`"
        )

    def __enter__(self) -> Transfer:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.cancel()
