"""The gateway's own site: its metadata nodes, and the chunks on its data nodes."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from threading import BoundedSemaphore, Lock

from holdfast._cluster import Cluster
from holdfast._connect import connect
from holdfast._limits import Timeouts
from holdfast._meta import metadata_methods as methods
from holdfast._meta.credentials import BearerCredential
from holdfast._meta.tls import Tls, pems_of
from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.transfer import Transfer
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.slice_leases import SliceLease, SliceLeases, now_s
from holdfast.errors import Busy, InvalidArgument
from holdfast_kvstore.cluster.sites import LINK_TOKEN
from holdfast_kvstore.metadata.client import MetadataClient
from holdfast_kvstore.objects.slices import CHUNK_BYTES
from holdfast_kvstore.security.secret import Secret
from holdfast_kvstore.settings.addresses import split_addresses
from holdfast_proto import sites_pb2 as pb

_STORE_S = 20.0
_IMPORTS_AT_ONCE = 8


class LocalSite:
    """The gateway's client for the metadata and data nodes of its own site. Thread-safe."""

    def __init__(self, address: str, secret: Secret, tls: Tls | None) -> None:
        self._address, self._tls = address, tls
        self._token = LINK_TOKEN.issue(secret, int(time.time()), LINK_TOKEN.life_days_max * 86_400)
        credential = BearerCredential(lambda: self._token)
        self._metadata = MetadataClient(split_addresses(address), credential, pems_of(tls))
        self._lock = Lock()
        self._imports = BoundedSemaphore(_IMPORTS_AT_ONCE)
        self._tenants: dict[str, Cluster] = {}
        self._clock = (0, now_s())
        endless = SliceLeases(lambda _: [])
        endless.grace_s = math.inf
        self._no_lease = SliceLease(endless, (), 0)

    def close(self) -> None:
        self._metadata.close()
        with self._lock:
            for cluster in self._tenants.values():
                cluster.close()

    # ------------------------------------------------------------------------ metadata

    def watch(self, version: int) -> pb.SiteState:
        """Returns the state once it is newer than `version`, or after a second."""
        state = self._metadata.call(methods.WATCH_SITES, pb.SiteState(version=version), _STORE_S)
        self._clock = (state.now_ms, time.monotonic())
        return state

    def now_ms(self) -> int:
        """Returns a lower bound on the current time of the metadata nodes."""
        then_ms, at_s = self._clock
        return then_ms + int(min(time.monotonic() - at_s, 5.0) * 1000)

    def serve(self, call: pb.SiteCall, deadline_s: float) -> pb.SiteReply:
        """Passes another site's call to the metadata nodes, which authorize and answer it."""
        return self._metadata.call(methods.SERVE_SITE, call, deadline_s)

    def store(self, command: pb.SiteCommand) -> pb.SiteReply:
        """Commits a command to this site's Raft log."""
        return self._metadata.call(methods.STORE_FROM_SITE, command, _STORE_S)

    @contextmanager
    def importing(self) -> Iterator[None]:
        """Limits concurrent imports, so that replicas do not crowd out this site's clients."""
        if not self._imports.acquire(timeout=3 * _STORE_S):
            raise Busy("this site is slow to store what its replicas receive")
        try:
            yield
        finally:
            self._imports.release()

    # ------------------------------------------------------------------------ chunks

    def get(
        self, tenant: str, spaces: Sequence[int], size_class: int, keys: Sequence[bytes]
    ) -> bytes:
        """Returns chunks, end to end. Raises Corrupt if one is missing."""
        buffer = bytearray(len(keys) * CHUNK_BYTES[size_class])
        self._move(
            tenant, spaces, pb.Chunks(size_class=size_class, keys=keys), buffer, is_put=False
        )
        return bytes(buffer)

    def put(
        self,
        tenant: str,
        spaces: Sequence[int],
        size_class: int,
        keys: Sequence[bytes],
        data: bytes,
    ) -> None:
        if len(data) != len(keys) * CHUNK_BYTES[size_class]:
            raise InvalidArgument("the other site sent data of the wrong length")
        self._move(tenant, spaces, pb.Chunks(size_class=size_class, keys=keys), data, is_put=True)

    def missing(self, tenant: str, space: int, keys: Sequence[bytes]) -> list[bytes]:
        found = self._namespace(tenant).space(space).exists(keys, deadline=_STORE_S)
        return [key for key, is_there in zip(keys, found, strict=True) if not is_there]

    def _move(
        self,
        tenant: str,
        spaces: Sequence[int],
        chunks: pb.Chunks,
        data: bytes | bytearray,
        *,
        is_put: bool,
    ) -> None:
        if chunks.size_class >= len(spaces):
            raise InvalidArgument("the volume has no chunks of this size")
        transfer = Transfer(self._namespace(tenant), spaces, self._no_lease, is_put=is_put)
        with Memory(data) as memory, transfer:
            transfer.add(chunks.size_class, list(chunks.keys), memory.region, 0)
            transfer.finish()

    def _namespace(self, tenant: str) -> Namespace:
        with self._lock:
            if (cluster := self._tenants.get(tenant)) is None:
                timeouts = Timeouts(metadata_s=_STORE_S)
                cluster = self._tenants[tenant] = connect(
                    self._address, tenant=tenant, key=self._token, tls=self._tls, timeouts=timeouts
                )
        try:
            namespace = cluster._namespace()
            namespace.session.check_usable()
        except BaseException:  # The tenant may have been deleted, and may be created again.
            with self._lock:
                self._tenants.pop(tenant, None)
            raise
        return namespace
