"""The `HostShare` object: reads whose bytes cross the network once for a host."""

from __future__ import annotations

import hashlib
import os
import weakref
from functools import partial
from typing import Any

import numpy as np

from holdfast._closing import Closing
from holdfast._cluster import Cluster
from holdfast._host.blocks import SharedGet
from holdfast._host.exchange import BUFFER_BYTES, PIECE_BYTES, PIECE_BYTES_MAX, Exchange
from holdfast._host.link import LINKS_MAX
from holdfast._host.shared_read import Piece, SharedRead
from holdfast._kv.device_calls import ArrayCall
from holdfast._kv.keys import Keys
from holdfast._kv.pending import Pending
from holdfast._kv.results import GetResult
from holdfast._kv.space import Space
from holdfast._memory.region import Region
from holdfast._memory.segments import BlockMemory, DeviceSegments, Segments
from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.pinned import PinnedFile
from holdfast._volumes.data.reading import Range
from holdfast._volumes.operations import clamped_range
from holdfast.errors import Closed, InvalidArgument
from holdfast_kvstore.checks import check_deadline, check_integer
from holdfast_kvstore.security.roles import read_token


class HostShare(Closing):
    """Lets the processes of a host that read the same bytes fetch them once. It is thread-safe.

        share = holdfast.HostShare(cluster, processes=8)     # in each of the eight processes
        result = share.get(space, keys, segments).result()   # the same call in each

    Each process fetches a part into up to 128 MiB of its own memory, from which the others copy it.
    Only processes of one user and container share, and only if they have the same key, or the same
    role and token. If another process stalls or dies, this one fetches by itself.

    Args:
        cluster: The cluster object that has opened the spaces and files.
        processes: How many processes of this host make the same calls, including this one.
        lag: The seconds for which fetched bytes are kept for the other processes. A block can be
            read for that long after its deletion.

    Raises:
        Unavailable: There is not enough memory.
    """

    def __init__(self, cluster: Cluster, processes: int, *, lag: float = 2.0) -> None:
        check_integer("processes", processes, 1, LINKS_MAX)
        check_deadline("lag", lag)
        self._session = session = cluster._live()
        secret = _secret_of(cluster)
        buffer = Region.allocated(BUFFER_BYTES, 1, session.timeouts.close_s, prefault=False)
        if session.rdma is not None:
            session.rdma.register(buffer._native, wait=False)
        self._exchange = Exchange(secret, buffer, processes - 1, lag)
        self._finalizer = weakref.finalize(self, _close, self._exchange, os.getpid())

    def get(
        self, space: Space, keys: Keys, segments: BlockMemory, *, deadline: float | None = None
    ) -> Pending[GetResult]:
        """Starts a get, as `space.futures.get` does. Blocks are shared among the calls that have
        the same keys in the same order.

        Raises:
            InvalidArgument: The space belongs to another cluster object, its blocks exceed 32 MiB,
                or the memory is from `Region.on_device`.
        """
        self._check_own(space._session)
        if space.block_bytes > PIECE_BYTES_MAX:
            raise InvalidArgument(
                f"the blocks of space {space.name!r} have {space.block_bytes} bytes, but only "
                f"blocks of up to {PIECE_BYTES_MAX} can be shared: use Space.get"
            )
        call = space._calls.get(keys, segments, deadline)
        start = partial(SharedGet, self._exchange, space)
        if isinstance(call, ArrayCall):
            return call.pending(start)
        if isinstance(segments, DeviceSegments) or not isinstance(segments, Segments):
            raise InvalidArgument("memory of Region.on_device cannot be shared: use Space.get")
        return start(call.arguments[2], segments, call.arguments[-1] / 1000)

    def read_into(self, file: PinnedFile[Any], memory: Any, offset: int = 0) -> int:
        """Fills a writable buffer as `file.read_into` does, and returns the bytes read. Bytes are
        shared among the calls that have the same range of the same content."""
        self._check_own(file._reader._namespace.session)
        target = _bytes_of(memory)
        start, end = clamped_range(file._layout.size, offset, len(target))
        content = file.content_id()

        def piece(at: int) -> Piece[None]:
            part = target[at - start : min(at + PIECE_BYTES, end) - start]

            def fetch(buffer: Region, place: int) -> None:
                with Memory(buffer) as into:
                    file._reader.read([Range(file._layout, at, at + len(part), place)], into)

            def take(data: memoryview) -> None:
                part[:] = np.frombuffer(data, np.uint8)

            return Piece(f"file {content} {at} {len(part)}".encode(), len(part), fetch, take)

        read = SharedRead(list(map(piece, range(start, end, PIECE_BYTES))))
        self._exchange.start(read)
        try:
            read.ended.result()  # Each of the read's waits has a deadline.
        finally:
            read.end(is_cancelled=True)
        if read.is_cancelled:
            raise Closed("the HostShare was closed during a read")
        return end - start

    def close(self) -> None:
        """Cancels the calls in flight. Closing twice has no effect."""
        self._finalizer()

    def _check_own(self, session: object) -> None:
        """Bytes that were read with another key must not reach the processes that have this one."""
        self._session.check_usable()
        if session is not self._session:
            raise InvalidArgument(
                "this HostShare belongs to another cluster object: create one for the object that "
                "has opened the space or file"
            )


def _secret_of(cluster: Cluster) -> bytes:
    """Returns a digest of what gives this process its rights. A role's key is not that, because
    each process gets its own."""
    session, identity = cluster._live(), cluster._target.identity
    proof = (identity.role, read_token(identity.token_file)) if identity else cluster._key()
    return hashlib.sha256(repr((session.cluster_id, session.tenant, proof)).encode()).digest()


def _bytes_of(memory: Any) -> np.ndarray[Any, np.dtype[np.uint8]]:
    try:
        target = np.frombuffer(memory, np.uint8)
    except (TypeError, ValueError, BufferError) as error:
        raise InvalidArgument(f"the memory to read into is not a plain buffer: {error}") from None
    if not target.flags.writeable:
        raise InvalidArgument("the memory to read into is read-only")
    return target


def _close(exchange: Exchange, process: int) -> None:
    if os.getpid() == process:  # A forked child has no thread for the exchange.
        exchange.close()
