"""Protects the slices of open files and running uploads from garbage collection."""

from __future__ import annotations

import logging
import time
import weakref
from collections.abc import Callable, Iterable, Sequence
from threading import Event, Lock, Thread

from holdfast._volumes.batcher import Outcome
from holdfast.errors import Expired, HoldfastError
from holdfast_proto import namespace_pb2 as ns

_LOG = logging.getLogger("holdfast")
_RENEWED_AT_ONCE = 4096
RENEW_AT = 0.25
"""The fraction of the grace period after which a slice lease is renewed."""


def now_s() -> float:
    """Returns monotonic seconds that also count while the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class SliceLease:
    """Protects slices from garbage collection until `release`, which must always be called.

    Dropping the object is not enough. Any error, even a handled one, can keep the frames of all its
    callers in a reference cycle, which an idle process never collects.
    """

    def __init__(self, leases: SliceLeases, slices: Iterable[bytes], since_s: float) -> None:
        self.slices = list(slices)
        self.renewed_at_s = since_s
        self.renewer = leases
        """The object that renews this lease, which also identifies the site of the slices."""
        self.spaces: dict[bytes, Sequence[int]] = {}
        """The spaces for each slice, by write secret, if its allocation named any."""

    def place(self, secrets: Iterable[bytes], spaces: Sequence[int]) -> None:
        """Records the spaces of new slices. `spaces` is empty unless the redundancy has changed."""
        if spaces:
            self.spaces.update(dict.fromkeys(secrets, tuple(spaces)))

    def release(self) -> None:
        """Stops the renewals, so that unreferenced slices can be garbage-collected."""
        self.slices = []

    def check(self) -> None:
        """Raises Expired if the slices may have been collected."""
        if now_s() - self.renewed_at_s > self.renewer.grace_s:
            raise Expired(
                f"the lease on the file's data could not be renewed for {self.renewer.grace_s:g} "
                "s, because this process was paused or the metadata cluster was unreachable: start "
                "again"
            )

    def put_time_s(self) -> float:
        """Returns how long a put that starts now may take. Raises Expired.

        The put must end before its slice can be collected, or the chunk would never be deleted. An
        uncommitted slice is collected one grace period after the end of its lease.
        """
        left_s = self.renewed_at_s + 2 * self.renewer.grace_s - now_s()
        self.check()
        return max(left_s, self.renewer.grace_s)


class SliceLeases:
    """Renews the slice leases of one client, on a thread that runs only while there are any."""

    def __init__(self, write: Callable[[Sequence[ns.WriteOperation]], list[Outcome]]) -> None:
        self._write = write
        self._lock = Lock()
        self._held: weakref.WeakSet[SliceLease] = weakref.WeakSet()
        self._is_running = False
        self.grace_s = 1.0
        """The grace period of garbage collection, as the cluster last reported it."""

    def hold(self, slices: Iterable[bytes], since_s: float) -> SliceLease:
        """Leases slices that were known to exist at the time `since_s`."""
        return self.take(SliceLease(self, slices, since_s))

    def take(self, lease: SliceLease) -> SliceLease:
        """Takes over the renewal of a slice lease, whose slices must be at this object's site."""
        if (former := lease.renewer) is not self:
            with former._lock:
                former._held.discard(lease)
            lease.renewer = self
        with self._lock:
            self._held.add(lease)
            if not self._is_running:
                Thread(target=self._run, name="holdfast-leases", daemon=True).start()
                self._is_running = True
        return lease

    def _run(self) -> None:
        pause = Event()
        while self._renew_due():
            pause.wait(min(1.0, self.grace_s * RENEW_AT / 2))

    def _renew_due(self) -> bool:
        with self._lock:
            held = list(self._held)
            self._is_running = bool(held)
        began_s = now_s()
        due = [each for each in held if began_s - each.renewed_at_s > self.grace_s * RENEW_AT]
        slices = list({slice_id for lease in due for slice_id in list(lease.slices)})
        operations = [
            ns.WriteOperation(kind=ns.WriteOperation.RENEW, slices=slices[at:][:_RENEWED_AT_ONCE])
            for at in range(0, len(slices), _RENEWED_AT_ONCE)
        ]
        expired: set[bytes] = set()
        for outcome in self._write(operations):
            if isinstance(outcome, HoldfastError):
                _LOG.info("failed to renew the leases of open files: %s", outcome)
                return bool(held)
            expired.update(outcome.slices)
        for lease in due:
            if expired.isdisjoint(lease.slices):
                lease.renewed_at_s = began_s
        return bool(held)
