"""Keeps the results of applied commands, so that a retry gets the same one and changes nothing.

A client numbers its commands from 1 up. Its last `RESULTS_KEPT` results are kept, which bounds how
many of its commands may be unanswered. A client that sends only one at a time says so, and then a
single row is enough. A session expires after `LIFE_MS` without a command, measured by the commands'
timestamps. Beyond `SESSIONS_MAX`, the session that has been idle longest expires first.
"""

from __future__ import annotations

from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument
from holdfast_metanode.state import tables
from holdfast_metanode.state.accounting.ledger import Ledger
from holdfast_metanode.state.hot_records import HotRecords
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

RESULTS_KEPT = 16
"""The number of results kept for one client. All members must agree on it."""
LIFE_MS = 3_600_000
"""The idle time after which a session expires. All members must agree on it."""
SESSIONS_MAX = 100_000
"""The most sessions in the cluster. All members must agree on it."""
CLIENT_ID_BYTES_MAX = 64
_SEEN_STEP_MS = 60_000
_EXPIRED_PER_COMMAND_MAX = 4
_RESULT_ROW_BYTES = 128
_ERROR_BYTES = 160
_ONLY = bytes(8)


def charge_of(result: records.Result) -> int:
    """Returns the bytes to charge for keeping a result that may contain errors.

    Errors count a fixed size, because releases word them differently and all members must agree.
    """
    if result.HasField("failure"):
        return _RESULT_ROW_BYTES + _ERROR_BYTES
    if not result.HasField("batch"):
        return _RESULT_ROW_BYTES + result.ByteSize()
    return _RESULT_ROW_BYTES + sum(map(_operation_bytes, result.batch.results))


def charge_of_plain(data: bytes) -> int:
    """Returns what a serialized result without any error is charged."""
    return _RESULT_ROW_BYTES + len(data)


def _operation_bytes(result: ns.OperationResult) -> int:
    if result.appended:
        return sum(_ERROR_BYTES if each.HasField("error") else 24 for each in result.appended)
    return _ERROR_BYTES if result.HasField("error") else result.ByteSize()


class Sessions:
    """The session table. It can serve many commands, as long as nothing else writes to it."""

    def __init__(self, writer: Ledger, hot: HotRecords) -> None:
        self._writer = writer
        self._hot = hot
        self._none_due_until_ms = 0

    def recall(self, command: records.Command) -> bytes | records.SessionRecord:
        """Returns the result of a command that was applied before, or else its session.

        Raises FailedPrecondition for a sequence so old that its result is forgotten, and
        InvalidArgument for an invalid client id or sequence.
        """
        client_id, sequence, get = command.client_id, command.sequence, self._writer.get
        if len(client_id) > CLIENT_ID_BYTES_MAX or sequence == 0:
            raise InvalidArgument(
                f"a command needs a client id of 1 to {CLIENT_ID_BYTES_MAX} bytes and a sequence "
                f"of at least 1, this one has {len(client_id)} bytes and {sequence}"
            )
        session = records.SessionRecord.FromString(get(tables.SESSIONS + client_id) or b"")
        floor, found = session.only_sequence, None
        # Even a command that `is_only_open` may have a numbered result, stored by a first attempt
        # below level 9. The session then has no `only_sequence`.
        if not (floor and command.is_only_open):
            floor, found = session.floor, get(_results_prefix(client_id) + sequence.to_bytes(8))
        elif sequence == floor:
            found = get(_results_prefix(client_id) + _ONLY)
        if found is None and sequence <= floor:
            raise FailedPrecondition(
                f"command {sequence} of this client is too old: only the last {RESULTS_KEPT} "
                "results are kept; it may have been applied"
            )
        return session if found is None else found

    def remember(
        self,
        command: records.Command,
        session: records.SessionRecord,
        now_ms: int,
        result: bytes,
        charge: int,
    ) -> int:
        """Stores the result of a new command. Returns 1 if that created its session, and else 0.

        A `charge` other than 0 is added to the account of the command's tenant.
        """
        client_id, writer = command.client_id, self._writer
        prefix, seen_at_ms = _results_prefix(client_id), session.seen_at_ms
        if command.is_only_open and self._hot.rules.keeps_only_result:
            writer.put_companion(prefix + _ONLY, result)
            growth = charge - session.only_result_bytes
            session.only_sequence, session.only_result_bytes = command.sequence, charge
        else:
            writer.put_companion(prefix + command.sequence.to_bytes(8), result)
            growth = self._count_result(session, prefix, charge)
        if not seen_at_ms or now_ms - seen_at_ms > _SEEN_STEP_MS:
            if seen_at_ms:
                writer.delete(_order_key(seen_at_ms, client_id))
            session.seen_at_ms = max(now_ms, 1)
            writer.put(_order_key(session.seen_at_ms, client_id), b"")
        key, payer = tables.SESSIONS + client_id, session.tenant_number
        if payer and (not charge or payer == command.tenant_number):
            writer.replace(key, session.SerializeToString(), payer, growth)
        else:
            if charge:
                session.tenant_number = command.tenant_number
            writer.put(key, session.SerializeToString())
        return int(not seen_at_ms)

    def _count_result(self, session: records.SessionRecord, prefix: bytes, charge: int) -> int:
        """Makes room for one more result, and returns by how much the charge has grown."""
        if session.results < RESULTS_KEPT:
            session.results += 1
        else:
            session.floor = self._forget_oldest(prefix, session.floor)
        if charge:
            session.result_bytes.append(charge)
            if len(session.result_bytes) > RESULTS_KEPT:
                return charge - session.result_bytes.pop(0)
        return charge

    def _forget_oldest(self, prefix: bytes, floor: int) -> int:
        """Deletes the oldest result, which is usually `floor + 1`, and returns the new floor."""
        if self._writer.delete(prefix + (floor + 1).to_bytes(8)) is not None:
            return floor + 1
        oldest, _ = next(self._writer.scan(prefix, (1).to_bytes(8)))
        self._writer.delete(oldest)
        return max(floor, int.from_bytes(oldest[-8:]))

    def _is_none_due(self, sessions: int, now_ms: int) -> bool:
        """Returns whether `expire` has nothing to do. It caches when the oldest session is due."""
        if now_ms >= self._none_due_until_ms:
            if (first := next(self._writer.scan(tables.SESSION_ORDER), None)) is None:
                return sessions <= SESSIONS_MAX
            oldest_ms = min(now_ms, tables.u64_of(first[0]))
            self._none_due_until_ms = oldest_ms + LIFE_MS + _SEEN_STEP_MS + 1
        return now_ms < self._none_due_until_ms and sessions <= SESSIONS_MAX

    def expire(self, sessions: int, now_ms: int) -> int:
        """Removes a few expired sessions of the total of `sessions`, and returns how many."""
        if self._is_none_due(sessions, now_ms):
            return 0
        due: list[tuple[int, bytes]] = []
        for key, _ in self._writer.scan(tables.SESSION_ORDER):
            seen_at_ms = tables.u64_of(key)
            full = sessions - len(due) > SESSIONS_MAX
            if len(due) >= _EXPIRED_PER_COMMAND_MAX or (
                not full and now_ms - seen_at_ms <= LIFE_MS + _SEEN_STEP_MS
            ):
                break
            due.append((seen_at_ms, key[9:]))
        for seen_at_ms, client_id in due:
            for key, _ in list(self._writer.scan(_results_prefix(client_id))):
                self._writer.delete(key)
            self._writer.delete(tables.SESSIONS + client_id)
            self._writer.delete(_order_key(seen_at_ms, client_id))
        return len(due)


def _results_prefix(client_id: bytes) -> bytes:
    # The length keeps the results of one client from being a prefix of another's.
    return tables.SESSION_RESULTS + len(client_id).to_bytes() + client_id


def _order_key(seen_at_ms: int, client_id: bytes) -> bytes:
    return tables.u64_key(tables.SESSION_ORDER, seen_at_ms) + client_id
