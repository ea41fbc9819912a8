"""Moves chunks between this site's cache and other sites, for clients that wait."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from functools import partial
from threading import Lock
from time import monotonic
from typing import NamedTuple

from holdfast.errors import Busy
from holdfast.site_link._download import Download, call_like
from holdfast.site_link._local import LocalSite
from holdfast.site_link._peer import Peer
from holdfast.site_link._window import Flow
from holdfast_kvstore.objects.slices import CHUNK_BYTES, SLICE_ID_BYTES, chunk_key, slice_id_of
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_proto import sites_pb2 as pb

_MESSAGE_BYTES = 4 << 20
_JOBS_MAX = 4096
_JOB_LIFE_S = 120.0
"""A job that nobody has asked about for this long is forgotten."""
_WAIT_S = 1.0


class Work(NamedTuple):
    """The futures of a job. Each returns the bytes that it moved over the link."""

    own: list[Future[int]]
    joined: Sequence[Future[int]] = ()
    """The transfers that other jobs have started, and that this one also waits for."""


def pieces_of(keys: Sequence[bytes], size_class: int) -> Iterator[list[bytes]]:
    """Splits chunk keys into lists whose data fits in one message."""
    step = _MESSAGE_BYTES // CHUNK_BYTES[size_class]
    return (list(keys[first : first + step]) for first in range(0, len(keys), step))


def keys_of_write_keys(write_keys: Sequence[bytes]) -> list[bytes]:
    """Derives the chunk keys from write keys, which only the writer of a slice knows."""
    return [chunk_key(slice_id_of(key[:-1]), key[-1]) for key in write_keys]


class Jobs:
    """Runs transfers in the background, while clients poll them with short calls. Thread-safe."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._jobs: dict[tuple[bytes, str, bytes], tuple[Work, float]] = {}
        self._finished: LruCache[tuple[bytes, str, bytes], int] = LruCache(_JOBS_MAX)
        """The bytes that each recent job moved, kept for a client that missed the reply."""

    def run(self, call: pb.SiteCall, peer: Peer, start: Callable[[], Work]) -> pb.SiteReply:
        """Starts the call's job unless it is running. With `call.wait`, waits up to a second."""
        name = (call.certificate, call.tenant, call.job[:16])
        with self._lock:
            if (moved_bytes := self._finished.peek(name)) is not None:
                return pb.SiteReply(moved_bytes=moved_bytes)
            now_s = monotonic()
            while self._jobs and next(iter(self._jobs.values()))[1] < now_s - _JOB_LIFE_S:
                del self._jobs[next(iter(self._jobs))]
            if name not in self._jobs and len(self._jobs) >= _JOBS_MAX:
                raise Busy("the site gateway has too many transfers in progress")
            work = self._jobs.pop(name)[0] if name in self._jobs else start()
            self._jobs[name] = (work, now_s)
        if not call.wait:
            return pb.SiteReply(is_pending=True)
        if wait([*work.own, *work.joined], _WAIT_S).not_done:
            peer.check_reachable()
            return pb.SiteReply(is_pending=True)
        with self._lock:
            self._jobs.pop(name, None)
            for future in work.joined:
                future.result()
            moved_bytes = sum(future.result() for future in work.own)
            self._finished.put(name, moved_bytes)
        return pb.SiteReply(moved_bytes=moved_bytes)


class Transfers:
    """Fetches chunks into this site's cache, and pushes them to the home site. Thread-safe."""

    def __init__(self, local: LocalSite) -> None:
        self._local = local
        self._lock = Lock()
        self._fetching: dict[tuple[int, bytes], Future[int]] = {}
        """The fetches in flight, by cache space and chunk key."""

    def fetch(self, peer: Peer, call: pb.SiteCall) -> Work:
        """Starts to fetch chunks into the cache, and joins the fetches already in flight."""
        space, own = call.cache_spaces[call.fetch.size_class], []
        with self._lock:
            keys = dict.fromkeys(call.fetch.keys)
            joined = {self._fetching[space, key] for key in keys if (space, key) in self._fetching}
            new = [key for key in keys if (space, key) not in self._fetching]
            for piece in pieces_of(new, call.fetch.size_class):
                own.append(peer.transfers.submit(self._fetch_piece, peer, call, space, piece))
                self._fetching.update({(space, key): own[-1] for key in piece})
        return Work(own, list(joined))

    def _fetch_piece(self, peer: Peer, call: pb.SiteCall, space: int, keys: list[bytes]) -> int:
        local, tenant, size_class = self._local, call.tenant, call.fetch.size_class
        try:
            missing, replicated = local.missing(tenant, space, keys), set(call.replica_slices)
            if near := [key for key in missing if key[:SLICE_ID_BYTES] in replicated]:
                data = local.get(tenant, call.replica_spaces, size_class, near)
                local.put(tenant, call.cache_spaces, size_class, near, data)
            if far := [key for key in missing if key[:SLICE_ID_BYTES] not in replicated]:
                peer.check_reachable()
                request = call_like(call)
                request.fetch.CopyFrom(pb.Chunks(size_class=size_class, keys=far))
                store = partial(local.put, tenant, call.cache_spaces, size_class)
                Download(peer, Flow(tenant, peer.check_reachable), request, store).run()
            return len(far) * CHUNK_BYTES[size_class]
        finally:
            with self._lock:
                for key in keys:
                    del self._fetching[space, key]

    def push(self, peer: Peer, call: pb.SiteCall) -> Work:
        """Starts to send chunks that a writer has put into the cache."""
        pieces = pieces_of(call.push.keys, call.push.size_class)
        return Work([peer.transfers.submit(self._push_piece, peer, call, each) for each in pieces])

    def _push_piece(self, peer: Peer, call: pb.SiteCall, write_keys: list[bytes]) -> int:
        peer.check_reachable()
        size_class, request = call.push.size_class, call_like(call)
        data = self._local.get(
            call.tenant, call.cache_spaces, size_class, keys_of_write_keys(write_keys)
        )
        request.push.size_class, request.push.data = size_class, data
        request.push.keys.extend(write_keys)
        peer.bulk_call(request)
        return len(data)
