"""Fetches chunks from another site, in calls whose size adapts to the link's bandwidth."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from threading import Event, Lock
from time import monotonic

from holdfast.errors import HoldfastError, InvalidArgument
from holdfast.site_link._peer import Peer
from holdfast.site_link._window import CHECK_S, Flow, Grant
from holdfast_kvstore.objects.slices import CHUNK_BYTES
from holdfast_proto import sites_pb2 as pb

_STALL_S, _OUTAGE_S = 20.0, 86_400.0
"""How long a download is retried without success while the link is up, and while it is down.

The second limit is long, because giving up would lose the received parts of unfinished chunks. A
client's fetch is ended much earlier by its `Flow`.
"""
_RETRY_S = 0.25
_TRIMMED_BYTES_MAX = 16 << 10
"""Chunks up to this size are often mostly padding, so they are sent without trailing zeros."""


def call_like(call: pb.SiteCall) -> pb.SiteCall:
    """Returns an empty call by the same caller on the same volume."""
    key = call.key if call.HasField("key") else None
    return pb.SiteCall(volume=call.volume, tenant=call.tenant, key=key)


def reply_to(fetch: pb.Chunks, data: bytes) -> pb.SiteReply:
    """Builds the reply to another site's fetch from the data of the whole chunks."""
    size = CHUNK_BYTES[fetch.size_class]
    if fetch.length == len(data) and size <= _TRIMMED_BYTES_MAX:
        starts = range(0, len(data), size)
        return pb.SiteReply(trimmed=[data[at : at + size].rstrip(b"\0") for at in starts])
    return pb.SiteReply(data=data[fetch.offset : fetch.offset + (fetch.length or len(data))])


class Download:
    """Downloads the chunks of `call.fetch`. Worker threads pass them to `store` as they arrive."""

    def __init__(
        self,
        peer: Peer,
        flow: Flow,
        call: pb.SiteCall,
        store: Callable[[Sequence[bytes], bytes], None],
    ) -> None:
        self._peer, self._flow, self._call, self._store = peer, flow, call, store
        self._chunk_bytes = CHUNK_BYTES[call.fetch.size_class]
        self._wanted = deque([range(len(call.fetch.keys) * self._chunk_bytes)])
        """The byte ranges that remain to be requested, with the chunks laid end to end."""
        self._running: dict[Future[HoldfastError | None], range] = {}
        self._failing_since_s: float | None = None
        self._lock = Lock()
        self._parts: dict[bytes, dict[int, bytes]] = {}
        """The parts received of chunks that take several calls, by key and offset."""

    def run(self) -> None:
        """Returns when all chunks are stored. After an error, some may still be stored later."""
        while self._wanted or self._running:
            if self._wanted:
                self._start_call()
            else:
                wait(self._running, CHECK_S, FIRST_COMPLETED)
            self._collect()
            self._flow.check()

    def _start_call(self) -> None:
        """Starts the next call, which fetches either whole chunks or a range of one chunk."""
        wanted, size, window = self._wanted.popleft(), self._chunk_bytes, self._peer.window
        offset = wanted.start % size
        nbytes = min(len(wanted), size - offset) if offset else len(wanted)
        grant = window.acquire(self._flow, nbytes)
        asked = wanted[: grant.nbytes // size * size or grant.nbytes]
        if rest := wanted[len(asked) :]:
            self._wanted.appendleft(rest)
        self._running[self._peer.downloads.submit(self._fetch, grant, asked)] = asked

    def _collect(self) -> None:
        failure = None
        for future in [future for future in self._running if future.done()]:
            asked = self._running.pop(future)
            if (error := future.result()) is None:
                self._failing_since_s = None
            else:
                failure = error
                self._wanted.appendleft(asked)
        if failure is not None:
            self._pause_after(failure)

    def _pause_after(self, failure: HoldfastError) -> None:
        """Waits until a retry is worthwhile, or raises the failure."""
        self._failing_since_s = since_s = self._failing_since_s or monotonic()
        if not failure.retryable or monotonic() - since_s > _STALL_S:
            raise failure
        Event().wait(_RETRY_S)
        while self._peer.status().is_cut_off:
            if monotonic() - since_s > _OUTAGE_S:
                raise failure
            self._flow.check()
            Event().wait(CHECK_S)
            self._failing_since_s = None

    def _fetch(self, grant: Grant, asked: range) -> HoldfastError | None:
        """Fetches and stores one range. Returns a call's error, but raises one from `store`."""
        size, request = self._chunk_bytes, call_like(self._call)
        keys = self._call.fetch.keys[asked.start // size : asked[-1] // size + 1]
        fetch = request.fetch
        fetch.size_class, fetch.keys[:] = self._call.fetch.size_class, keys
        fetch.offset, fetch.length = asked.start % size, len(asked)
        try:
            try:
                reply = self._peer.granted_call(request, grant)
            except HoldfastError as error:
                return error
            data = reply.data or b"".join(
                it.ljust(size, b"\0") for it in reply.trimmed[: len(keys)]
            )
            if len(data) != len(asked):
                raise InvalidArgument("the other site sent data of the wrong length")
            if whole := data if len(data) >= size else self._joined(keys[0], fetch.offset, data):
                self._store(keys, whole)
            return None
        finally:
            self._peer.window.release(grant)

    def _joined(self, key: bytes, offset: int, data: bytes) -> bytes:
        """Adds a part of a chunk. Returns the chunk once it is complete, and else empty bytes."""
        with self._lock:
            parts = self._parts.setdefault(key, {})
            parts[offset] = data
            if sum(map(len, parts.values())) < self._chunk_bytes:
                return b""
            del self._parts[key]
        return b"".join(parts[at] for at in sorted(parts))
