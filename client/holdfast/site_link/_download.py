"""Fetches chunks from another site, in calls of the size that the link carries in a moment."""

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
"""Calls that fail are repeated until none has succeeded for this long.

An outage of the link is waited out, because giving up loses the parts of unfinished chunks. The
flow of a client's fetch ends it much earlier.
"""
_RETRY_S = 0.25
_TRIMMED_BYTES_MAX = 16 << 10
"""Chunks up to this size are often mostly padding."""


def call_like(call: pb.SiteCall) -> pb.SiteCall:
    """Returns an empty call by the same caller on the same volume."""
    key = call.key if call.HasField("key") else None
    return pb.SiteCall(volume=call.volume, tenant=call.tenant, key=key)


def reply_to(fetch: pb.Chunks, data: bytes) -> pb.SiteReply:
    """Returns what another site has asked for of the data of whole chunks."""
    size = CHUNK_BYTES[fetch.size_class]
    if fetch.length == len(data) and size <= _TRIMMED_BYTES_MAX:
        starts = range(0, len(data), size)
        return pb.SiteReply(trimmed=[data[at : at + size].rstrip(b"\0") for at in starts])
    return pb.SiteReply(data=data[fetch.offset : fetch.offset + (fetch.length or len(data))])


class Download:
    """The chunks of `call.fetch`. Threads pass them to `store` with their keys, as they arrive."""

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
        """The bytes that no call is fetching, with the chunks laid end to end."""
        self._running: dict[Future[HoldfastError | None], range] = {}
        self._failing_since_s: float | None = None
        self._lock = Lock()
        self._parts: dict[bytes, dict[int, bytes]] = {}
        """By key and offset: what has arrived of chunks that take several calls."""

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
        """A call gets whole chunks, or a range of one."""
        wanted, size, window = self._wanted.popleft(), self._chunk_bytes, self._peer.window
        offset = wanted.start % size
        nbytes = min(len(wanted), size - offset) if offset else len(wanted)
        grant = window.acquire(self._flow, nbytes, 1 if self._peer.serves_ranges else size)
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
        """Returns when the next call is worth making, or raises the failure."""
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
        """Returns the error of the call. That of `store` is raised, and ends the download."""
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
        """Returns the chunk once this was its last part."""
        with self._lock:
            parts = self._parts.setdefault(key, {})
            parts[offset] = data
            if sum(map(len, parts.values())) < self._chunk_bytes:
                return b""
            del self._parts[key]
        return b"".join(parts[at] for at in sorted(parts))
