"""Advisory file locks and their leased sessions, which are stored in a volume's private rows.

A session whose lease has expired keeps its locks until another session needs them. So a pause of
the whole cluster loses no lock that nobody waits for.
"""

from __future__ import annotations

from itertools import islice

from holdfast_kvstore.errors import Expired
from holdfast_kvstore.namespace.locks import check_counts, conflicts, replaced
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.state.namespace.rows import LOCK_SESSION, LOCKS, rows_prefix
from holdfast_metanode.store.interface import Writer
from holdfast_proto import namespace_pb2 as ns

_SESSION_BYTES = 16
_LISTED_FILES_MAX = 256
_SAMPLED_SESSIONS = 8
_ABANDONED_MS = 3_600_000


class Locks:
    """The locks of one volume within one command."""

    def __init__(self, writer: Writer, volume: ns.VolumeRecord, now_ms: int) -> None:
        self._writer = writer
        self._prefix = rows_prefix(volume.private_rows)
        self._now_ms = now_ms
        self.work = 0

    def open_session(self, session: bytes, lease_ms: int) -> None:
        """Starts a session. It also checks the few sessions after its random id, and removes those
        that are abandoned."""
        prefix = self._prefix + LOCK_SESSION
        for key, value in list(islice(self._writer.scan(prefix, session), _SAMPLED_SESSIONS)):
            if ns.LockSession.FromString(value).expires_at_ms + _ABANDONED_MS < self._now_ms:
                self.end_session(key[len(prefix) :])
        self._put_session(session, ns.LockSession(expires_at_ms=self._now_ms + lease_ms))

    def session(self, session: bytes) -> ns.LockSession:
        """Returns the record of a session. Raises Expired."""
        if (value := self._stored_session(session)) is None:
            raise Expired(
                "this client's file locks are lost, because it did not renew their lease in time",
                reason=Reason.LOCKS_LOST,
            )
        return ns.LockSession.FromString(value)

    def renew_session(self, session: bytes, lease_ms: int) -> None:
        """Extends the lease. Raises Expired."""
        record = self.session(session)
        record.expires_at_ms = self._now_ms + lease_ms
        self._put_session(session, record)

    def end_session(self, session: bytes) -> None:
        """Releases all locks of a session. Raises Expired."""
        for inode in self.session(session).inodes:
            self._put_locks(inode, [held for held in self._held(inode) if held.session != session])
        self._writer.delete(self._prefix + LOCK_SESSION + session)

    def conflict(self, inode: int, wanted: ns.FileLock) -> ns.FileLock | None:
        """Returns a conflicting lock, or None. It ends the expired sessions that conflict."""
        ended = set()
        for held in self._held(inode):
            if held.session in ended or not conflicts(held, wanted):
                continue
            is_own = held.session == wanted.session
            if is_own or self.session(held.session).expires_at_ms > self._now_ms:
                return held
            self.end_session(held.session)
            ended.add(held.session)
        return None

    def is_locked(self, inode: int) -> bool:
        """Returns whether a session that has not expired holds a lock on a file."""
        sessions = {held.session for held in self._held(inode)}
        return any(self.session(it).expires_at_ms > self._now_ms for it in sessions)

    def set(self, inode: int, wanted: ns.FileLock) -> None:
        """Replaces what the owner holds in a range. Raises Expired, QuotaExceeded."""
        record, held = self.session(wanted.session), replaced(self._held(inode), wanted)
        holds = any(each.session == wanted.session for each in held)
        inodes = [each for each in record.inodes if each != inode] + [inode] * holds
        check_counts(len(held), len(inodes))
        self._put_locks(inode, held)
        record.inodes[:] = inodes
        self._put_session(wanted.session, record)

    def locked_by_others(self, session: bytes) -> list[int] | None:
        """Returns the inodes that any session other than `session`, which may be empty, has locked.

        Returns None if too many files are locked, or if the session has lost its locks.
        """
        prefix = self._prefix + LOCKS
        rows = list(islice(self._writer.scan(prefix), _LISTED_FILES_MAX + 1))
        self.work += len(rows)
        if len(rows) > _LISTED_FILES_MAX or (session and self._stored_session(session) is None):
            return None
        return [
            int.from_bytes(key[len(prefix) :])
            for key, value in rows
            if any(held.session != session for held in ns.FileLocks.FromString(value).locks)
        ]

    def _stored_session(self, session: bytes) -> bytes | None:
        is_id = len(session) == _SESSION_BYTES
        return self._writer.get(self._prefix + LOCK_SESSION + session) if is_id else None

    def _held(self, inode: int) -> list[ns.FileLock]:
        value = self._writer.get(self._prefix + LOCKS + inode.to_bytes(8, "big"))
        held = list(ns.FileLocks.FromString(value or b"").locks)
        self.work += 1 + len(held) // 4
        return held

    def _put_locks(self, inode: int, held: list[ns.FileLock]) -> None:
        key = self._prefix + LOCKS + inode.to_bytes(8, "big")
        if held:
            self._writer.put(key, ns.FileLocks(locks=held).SerializeToString())
        else:
            self._writer.delete(key)

    def _put_session(self, session: bytes, record: ns.LockSession) -> None:
        self.work += 1 + len(record.inodes) // 64
        self._writer.put(self._prefix + LOCK_SESSION + session, record.SerializeToString())
