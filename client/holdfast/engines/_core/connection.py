"""An engine's connection to the cluster, opened and restored in the background."""

from __future__ import annotations

import contextlib
import logging
import os
import time
from collections.abc import Callable, Iterable
from threading import Event, Lock, Thread

import holdfast
from holdfast import Cluster, HostShare, Region, Space, Tls
from holdfast.engines._core.circuit_breaker import PAUSE_S_MAX, PAUSE_S_MIN, CircuitBreaker
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.pending_call import reason_of
from holdfast.engines._core.settings import EngineSettings
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines._identity.fingerprint import Fingerprint, differing_fields
from holdfast.errors import (
    HoldfastError,
    InvalidArgument,
    PermissionDenied,
    SpaceMismatch,
    Unauthenticated,
)
from holdfast_kvstore.runtime.backoff import Backoff

_REFUSED = (InvalidArgument, PermissionDenied, SpaceMismatch, Unauthenticated)
"""Errors that waiting does not fix. They are logged as errors, and still retried periodically."""
_BACKOFF = Backoff(PAUSE_S_MIN, PAUSE_S_MAX, jitter=0.5)
"""The jitter keeps thousands of engines that failed together from retrying together."""
_END_S = 1.0
_SIMILAR_MAX = 16
"""The most spaces of the same kind whose fingerprints are compared with that of a new one."""


class Connection:
    """An engine's connection. It opens spaces on its own thread, so that the engine never waits.

    While the cluster is unreachable, calls are misses. The spaces open once it responds.
    """

    def __init__(
        self,
        settings: EngineSettings,
        counters: Counters,
        log: logging.Logger | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Raises InvalidArgument and ConfigInvalid for an address or key that can never work."""
        self.settings = settings
        self.counters = counters
        self.log = log or logging.getLogger("holdfast.engines")
        self.breaker = CircuitBreaker(counters, self.log, clock)
        self._gpu: int | None = None
        self._cluster = _cluster_of(settings, None)
        self._lock = Lock()
        self._handles: list[SpaceHandle] = []
        self._regions: list[Region] = []
        self._shares: dict[int, HostShare] = {}
        """By their number of processes. They belong to `_cluster`, whose key they prove."""
        self._closing = Event()
        self._wake = Event()
        self._thread: Thread | None = None
        self._process = os.getpid()

    def open(
        self,
        label: str,
        fingerprint: Fingerprint,
        block_bytes: int,
        parts: int = 1,
        readers: int = 1,
    ) -> SpaceHandle:
        """Returns a handle at once, and opens or creates its space in the background.

        `label` is the readable part of the space's name. For the others, see `SpaceHandle`.
        """
        name = fingerprint.space_name(self.settings.space, label)
        handle = SpaceHandle(name, fingerprint, block_bytes, self, parts, readers)
        with self._lock:
            for known in self._handles:  # An engine may return to weights that it had before.
                if (known.name, known.block_bytes, known.parts) == (name, block_bytes, parts):
                    return known
            self._handles.append(handle)
            if self._thread is None:
                self._thread = Thread(
                    target=self._open_handles, name="holdfast-connection", daemon=True
                )
                self._thread.start()
        self._wake.set()
        return handle

    def prefer_gpu(self, index: int) -> None:
        """Uses the RDMA ports near one GPU, even if the process has a context on others too. Call
        it before `open`."""
        assert not self._handles
        self._gpu = index
        unused, self._cluster = self._cluster, _cluster_of(self.settings, index)
        unused.close()

    def will_use(self, regions: Iterable[Region]) -> None:
        """Registers long-lived regions with the RDMA devices in the background, once a space is
        open. It also forgets the regions that have been closed."""
        self._regions = [it for it in (*self._regions, *regions) if not it.closed]
        with self._lock:
            handle = next((it for it in self._handles if it.ready), None)
        if handle is not None:
            handle.preregister(self._regions)

    def existing_spaces(self) -> set[str]:
        """Returns the names of the tenant's spaces, retrying until `close`. The result is empty if
        the key is valid but may not list spaces; opening a space then reports any real problem."""
        pauses, is_reported = _BACKOFF.pauses(), False
        while not self._closing.is_set():
            try:
                return set(self.space_names())
            except Unauthenticated as error:
                self.counters.add(f"spaces_refused/{reason_of(error)}")
                if not is_reported:
                    self.log.error("no space can be used, serving continues without: %s", error)
                is_reported = True
                self._read_key_again()
            except _REFUSED:
                break
            except HoldfastError:
                pass
            self._closing.wait(next(pauses))
        return set()

    def space_names(self) -> list[str]:
        """Returns the names of the tenant's spaces, or raises HoldfastError. It blocks, so it must
        not run on an engine's thread."""
        try:
            names = self._cluster.spaces()
        except HoldfastError as error:
            self._note_members(error)
            raise
        self._note_members(None)
        return names

    def drop(self, handle: SpaceHandle) -> None:
        """Deletes the space of `handle` for every engine that uses it; it is later recreated empty.
        This call blocks, and raises HoldfastError."""
        self._cluster.delete_space(handle.name)

    def reopen(self) -> None:
        """Wakes the background thread to reopen the spaces whose handles were detached."""
        self._wake.set()

    def close(self) -> None:
        """Cancels the calls in flight and closes the connection. Closing twice has no effect.

        It waits for at most a second. An attempt to connect to an unresponsive cluster continues on
        a daemon thread until it times out, but no call is in flight in that case.
        """
        closed_before = self._closing.is_set()
        self._closing.set()
        self._wake.set()
        if closed_before or os.getpid() != self._process:
            return
        ending = Thread(target=self._end, name="holdfast-connection-end", daemon=True)
        ending.start()
        ending.join(_END_S)

    def _end(self) -> None:
        with self._lock:
            cluster = self._cluster
        self._close_shares()
        with contextlib.suppress(HoldfastError):
            cluster.close()
        if self._thread is not None:
            self._thread.join()
        self._close_shares()  # The thread may have been creating one.

    def _close_shares(self) -> None:
        with self._lock:
            shares, self._shares = self._shares, {}
        for share in shares.values():
            share.close()

    def _share(self, processes: int) -> HostShare | None:
        share = self._shares.get(processes)
        if share is None and processes > 1:
            try:
                share = HostShare(self._cluster, processes)
            except HoldfastError as error:
                self.log.warning("this rank fetches shared KV by itself: %s", error)
                return None
            with self._lock:
                self._shares[processes] = share
        return share

    def _open_handles(self) -> None:
        pauses = _BACKOFF.pauses()
        while not self._closing.is_set():
            self._wake.clear()
            if self._closing.is_set():
                return  # Check again, because `clear` may have erased the wake-up from `close`.
            with self._lock:
                unopened = [handle for handle in self._handles if not handle.ready]
            failed = [handle for handle in unopened if not self._opened(handle)]
            if failed:
                self._wake.wait(next(pauses))  # A new handle ends the pause early.
            else:
                pauses = _BACKOFF.pauses()
                self._wake.wait()

    def _opened(self, handle: SpaceHandle) -> bool:
        try:
            space = self._space(handle)
        except HoldfastError as error:
            return self._closing.is_set() or self._not_opened(handle, error)
        self._note_members(None)
        for region in self._regions:
            space.preregister(region, wait=False)
        handle.attach(space, self._share(handle.readers))
        self.log.info("Holdfast is connected: space %s is open", handle.name)
        self._explain_similar_spaces(handle)
        return True

    def _note_members(self, error: HoldfastError | None) -> None:
        if isinstance(error, _REFUSED) or self._closing.is_set():
            return
        with self._lock:
            serving = any(handle.ready for handle in self._handles)
        self.breaker.members(None if error is None else str(error), serving=serving)

    def _explain_similar_spaces(self, handle: SpaceHandle) -> None:
        """Logs which fingerprint fields keep this space from sharing blocks with similar spaces."""
        kind = handle.name.rpartition("-")[0]
        try:
            infos = self._cluster.describe_spaces()
        except HoldfastError:
            return  # The explanation is optional.
        others = [info for info in infos if info.name.startswith(kind) and info.name != handle.name]
        newest = sorted(others, key=lambda info: info.created_at_ms)[-_SIMILAR_MAX:]
        fields = differing_fields(handle.fingerprint, [info.fingerprint for info in newest])
        for field, spaces in fields.items():
            self.counters.add(f"fingerprint_differs/{field}", spaces)
        if fields:
            self.log.info(
                "space %s cannot share the blocks of %d similar spaces, whose fingerprints "
                "differ in %s",
                handle.name, len(newest), ", ".join(sorted(fields)),
            )  # fmt: skip

    def _not_opened(self, handle: SpaceHandle, error: HoldfastError) -> bool:
        if not isinstance(error, _REFUSED):
            self._note_members(error)
            return False
        self.counters.add(f"spaces_refused/{reason_of(error)}")
        if handle.refused is None:
            self.log.error(
                "space %s cannot be used, serving continues without it: %s", handle.name, error
            )
        handle.refuse(error)
        if isinstance(error, Unauthenticated):
            self._read_key_again()
        return False

    def _read_key_again(self) -> None:
        """Reconnects with the key read again from its source, and detaches all open spaces."""
        try:
            fresh = _cluster_of(self.settings, self._gpu)
        except HoldfastError as error:
            self.log.info("failed to read the API key again, will retry: %s", error)
            return
        with self._lock:
            if self._closing.is_set():
                return
            old, self._cluster = self._cluster, fresh
            handles = list(self._handles)
        for handle in handles:
            handle.detach()
        self._close_shares()
        with contextlib.suppress(HoldfastError):
            old.close()

    def _space(self, handle: SpaceHandle) -> Space:
        return self._cluster.space(
            handle.name,
            block_bytes=handle.block_bytes,
            redundancy=self.settings.space_redundancy,
            ttl=self.settings.ttl_s or None,
            priority=self.settings.priority or None,
            fingerprint=handle.fingerprint.text,
            create=True,
        )


def _cluster_of(settings: EngineSettings, gpu: int | None) -> Cluster:
    return holdfast.connect(
        settings.address,
        tenant=settings.tenant,
        key=settings.key,
        role=settings.role,
        token_file=settings.token_file,
        transport=settings.transport,
        connections_per_node=settings.connections_per_node,
        rdma_device=settings.rdma_device,
        gpu="auto" if gpu is None else gpu,
        tls=Tls(settings.ca_file) if settings.ca_file else None,
        timeouts=holdfast.Timeouts(
            get_s=settings.load_deadline_ms / 1000, put_s=settings.save_deadline_ms / 1000
        ),
    )
