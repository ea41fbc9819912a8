"""One subtree lease, for reading or as a delegation, from its grant to its release."""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable
from contextlib import suppress
from threading import Condition, Event, Thread
from typing import Any

from holdfast._volumes.data.writing import Writer
from holdfast._volumes.posix.journal import Journal, JournalEvents
from holdfast._volumes.slice_leases import now_s
from holdfast.errors import HoldfastError
from holdfast_kvstore.objects.limits import SUBTREE_LEASE_MS
from holdfast_proto import namespace_pb2 as ns

_LOG = logging.getLogger("holdfast")
_Kind = ns.WriteOperation
_VALID_S = 0.9 * SUBTREE_LEASE_MS / 1000
"""How long the lease is trusted after a renewal was sent. The margin covers clock drift."""
_POLL_S = 0.8
"""How long a renewal long-polls for a recall. Two polls fit well within the lease's duration."""
_PAUSE_S = 0.05
_IDLE_S = 1.1
"""A subtree lease is released after this idle time, so that an idle mount costs nothing and delays
nobody. By then, the names that the kernel has cached for the mount have expired."""


class SubtreeLease:
    """A mount's right to cache a subtree, or to defer its changes to it.

    Args:
        writer: The volume's writer.
        prefix: The subtree.
        changed: The lock of the cache, which also guards this object.
        events: Returns the callbacks for the lease's journal.
        journal_bytes_max: The amount of deferred data beyond which new changes wait.
        before_release: Must return only when nothing answers from a cache any more.
        after_release: Is called after the release, even if that fails.
    """

    def __init__(
        self,
        writer: Writer,
        prefix: str,
        changed: Condition,
        events: Callable[[SubtreeLease], JournalEvents],
        journal_bytes_max: int,
        before_release: Callable[[], None],
        after_release: Callable[[SubtreeLease], None],
    ) -> None:
        self.id = secrets.randbits(63) + 2
        self._namespace, self._volume, self._prefix = writer.namespace, writer.volume.id, prefix
        self._changed = changed
        self._before_release, self._after_release = before_release, after_release
        self.journal = Journal(writer, prefix, self.id, changed, events(self), journal_bytes_max)
        self.is_ending = self.was_recalled = self._has_lapsed = False
        self.inode_next = self.inode_end = self.hidden_changes = 0
        self.reset_position = 0
        self.is_unlimited = False
        """Whether no quota applied to the volume at the grant or the last renewal."""
        self.locked: frozenset[int] | None = None
        """The inodes that others have locked, or None if locks may not be kept in memory."""
        self.position = 0
        """The position in the change log up to which nobody else has changed the subtree."""
        self.began_at_s = self.used_at_s = now_s()
        self._valid_until_s = 0.0
        self._is_released = Event()
        self._is_releasing = self._is_returned = False

    def left_s(self) -> float:
        """Returns the seconds for which the cache can be trusted, or 0. Resets the idle time."""
        self.used_at_s = now = now_s()
        return 0.0 if self.is_ending or now > self._valid_until_s else self._valid_until_s - now

    @property
    def is_held(self) -> bool:
        """Whether the lease still blocks other clients' changes, even if it is ending. Unlike
        `left_s`, this does not reset the idle time."""
        return not self._is_returned and now_s() < self._valid_until_s

    def is_still_held(self) -> bool:
        """Asks the cluster whether the lease has been held without a break since its grant."""
        state = self._namespace.read(self._query()).lease.state
        return state != ns.SubtreeLease.LOST and not self._has_lapsed

    def acquire(self, *, is_delegation: bool, own_session: bytes) -> bool:
        """Acquires or upgrades the lease, and returns whether that was granted."""
        began_s = now_s()
        is_upgrade = bool(self._valid_until_s)
        result = self._send(
            _Kind.ACQUIRE_LEASE,
            is_delegation=is_delegation,
            is_upgrade=is_upgrade,
            own_session=own_session,
        )
        granted = result.lease
        if granted.state != granted.HELD:
            return False
        with self._changed:
            if not is_upgrade:
                self.position, self.hidden_changes = result.position, granted.hidden_changes
                self._valid_until_s = began_s + _VALID_S
            self.inode_next, self.inode_end = granted.inode_next, granted.inode_end
            self.reset_position, self.is_unlimited = granted.reset_position, granted.is_unlimited
            self.locked = frozenset(granted.locked.inodes) if granted.HasField("locked") else None
        return True

    def resume(self) -> None:
        """Reacquires a lapsed delegation for committing the journal only. Raises Expired."""
        with self._changed:
            self.end()
            self._has_lapsed, self._valid_until_s = True, 0.0
        self._send(_Kind.RESUME_LEASE)

    def keep(self) -> None:
        """Starts a thread that renews the lease, and releases it when recalled, idle or ended."""
        Thread(target=self._keep, name="holdfast-lease", daemon=True).start()

    def end(self) -> None:
        """Stops the use of the lease at once. Its thread releases it soon afterwards."""
        with self._changed:
            self.is_ending = True
            self._changed.notify_all()

    def _keep(self) -> None:
        try:
            while not self.is_ending and (now_s() - self.used_at_s < _IDLE_S or self.journal):
                self._renew()
        except HoldfastError as error:
            _LOG.info("failed to renew the lease of a mount: %s", error)
        finally:
            self.release()

    def _renew(self) -> None:
        began_s = now_s()
        result = self._namespace.read_waiting(self._query(), _POLL_S)
        home = self._namespace.router.home_of(self._volume)
        with self._changed:
            is_held = result.lease.state == result.lease.HELD and not self._has_lapsed
            if is_held and (not home or home.location.is_local):
                self._valid_until_s = began_s + _VALID_S
                self.position = max(self.position, result.position)
                self.is_unlimited = result.lease.is_unlimited
                # Pause, in case the metadata node responded at once instead of long-polling.
                left_s = began_s + _PAUSE_S - now_s()
                self._changed.wait_for(lambda: self.is_ending, left_s)
            elif not self.is_ending:
                self.is_ending = self.was_recalled = True

    def release(self, timeout_s: float | None = None) -> None:
        """Commits the journal, and releases the lease. Without a timeout, it waits for as long as
        the journal retries."""
        with self._changed:
            self.end()
            is_first, self._is_releasing = not self._is_releasing, True
        if not is_first:
            self._is_released.wait(timeout_s)
            return
        try:
            if self._drain(now_s() + (timeout_s or float("inf"))):
                self._before_release()
                self._is_returned = True
                result = self._send(_Kind.RELEASE_LEASE)
                if result.lease.state != result.lease.LOST and not self._has_lapsed:
                    self.position = result.position
                    self.hidden_changes = result.lease.hidden_changes
        except HoldfastError as error:
            _LOG.info("failed to release the lease of a mount: %s", error)
        finally:
            self._after_release(self)
            self._is_released.set()

    def _drain(self, end_s: float) -> bool:
        """Waits for the journal to empty. Meanwhile it extends the lease, unless the journal is
        blocked for lack of space."""
        journal = self.journal
        while now_s() < end_s:
            with self._changed:
                with suppress(HoldfastError):
                    journal.wait(journal.last, _POLL_S)
                if not journal:
                    return True
                if journal.refusal is not None:
                    self._changed.wait_for(lambda: not journal.refusal, _POLL_S)
                    continue
            with suppress(HoldfastError):
                self._send(_Kind.EXTEND_LEASE)
        return False

    def _query(self) -> ns.ReadOperation:
        kind = ns.ReadOperation.LEASE
        return ns.ReadOperation(kind=kind, volume=self._volume, path=self._prefix, lease=self.id)

    def _send(self, kind: _Kind.Kind.ValueType, **flags: Any) -> ns.OperationResult:
        operation = _Kind(kind=kind, volume=self._volume, path=self._prefix, lease=self.id, **flags)
        return self._namespace.write(operation)
