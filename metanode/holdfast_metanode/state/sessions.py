"""Results of applied commands, kept so that a retry gets the same one and changes nothing.

A client numbers its commands from 1 up. Its last `RESULTS_KEPT` results are kept; that bounds how
many of its commands may be unanswered at a time. A session that was silent for `LIFE_MS`, by the
stamps of commands, is forgotten; beyond `SESSIONS_MAX` the one silent longest goes first.
"""

from __future__ import annotations

from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument
from holdfast_metanode.state import tables
from holdfast_metanode.state.accounting.ledger import Ledger
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

RESULTS_KEPT = 16
"""Results of one client; equal on all members."""
LIFE_MS = 3_600_000
"""Silence after which a session is forgotten; equal on all members."""
SESSIONS_MAX = 100_000
"""Sessions in all; equal on all members."""
CLIENT_ID_BYTES_MAX = 64
"""Bytes of a client id."""
_SEEN_STEP_MS = 60_000
_EXPIRED_PER_COMMAND_MAX = 4
_RESULT_ROW_BYTES = 128
_ERROR_BYTES = 160


def charge_of(result: records.Result) -> int:
    """Returns what a kept result is charged.

    It must be equal on all members, so errors count a fixed size: releases word them differently.
    """
    if result.HasField("failure"):
        return _RESULT_ROW_BYTES + _ERROR_BYTES
    if not result.HasField("batch"):
        return _RESULT_ROW_BYTES + result.ByteSize()
    return _RESULT_ROW_BYTES + sum(map(_operation_bytes, result.batch.results))


def _operation_bytes(result: ns.OperationResult) -> int:
    if result.appended:
        return sum(_ERROR_BYTES if each.HasField("error") else 24 for each in result.appended)
    return _ERROR_BYTES if result.HasField("error") else result.ByteSize()


class Sessions:
    """The session table. It can serve many commands, as long as nothing else writes to it."""

    def __init__(self, writer: Ledger) -> None:
        self._writer = writer
        self._none_due_until_ms = 0
        self._recalled = records.SessionRecord(), b""

    def recall(self, client_id: bytes, sequence: int) -> bytes | None:
        """The result of a command that was applied before, or None for a new one.

        Raises FailedPrecondition for a sequence so old that its result is forgotten, and
        InvalidArgument for a client id or sequence that cannot be.
        """
        if len(client_id) > CLIENT_ID_BYTES_MAX or sequence == 0:
            raise InvalidArgument(
                f"a command needs a client id of 1 to {CLIENT_ID_BYTES_MAX} bytes and a sequence "
                f"of at least 1, this one has {len(client_id)} bytes and {sequence}"
            )
        stored = self._writer.get(tables.SESSIONS + client_id)
        self._recalled = records.SessionRecord.FromString(stored or b""), _results_prefix(client_id)
        session, prefix = self._recalled
        found = self._writer.get(prefix + sequence.to_bytes(8))
        if found is None and sequence <= session.floor:
            raise FailedPrecondition(
                f"command {sequence} of this client is too old: only the last {RESULTS_KEPT} "
                "results are kept; it may have been applied"
            )
        return found

    def remember(self, command: records.Command, now_ms: int, result: bytes, charge: int) -> int:
        """Keeps the result of the command that `recall` has just found new. Returns how many
        sessions that has created.

        A `charge` other than 0 is added to the account of the command's tenant.
        """
        client_id, writer = command.client_id, self._writer
        session, prefix = self._recalled
        seen_at_ms = session.seen_at_ms
        writer.put(prefix + command.sequence.to_bytes(8), result)
        if session.results < RESULTS_KEPT:
            session.results += 1
        else:
            session.floor = self._forget_oldest(prefix, session.floor)
        if not seen_at_ms or now_ms - seen_at_ms > _SEEN_STEP_MS:
            if seen_at_ms:
                writer.delete(_order_key(seen_at_ms, client_id))
            session.seen_at_ms = max(now_ms, 1)
            writer.put(_order_key(session.seen_at_ms, client_id), b"")
        key, payer, growth = tables.SESSIONS + client_id, session.tenant_number, charge
        if charge:
            session.tenant_number = command.tenant_number
            charges = session.result_bytes
            charges.append(charge)
            if len(charges) > RESULTS_KEPT:
                growth -= charges[0]
                del charges[0]
        if payer and payer == session.tenant_number:
            writer.replace(key, session.SerializeToString(), payer, growth)
        else:
            writer.put(key, session.SerializeToString())
        return int(not seen_at_ms)

    def _forget_oldest(self, prefix: bytes, floor: int) -> int:
        """Returns the new floor. All results lie above the old one, usually without a gap."""
        if self._writer.delete(prefix + (floor + 1).to_bytes(8)) is not None:
            return floor + 1
        oldest, _ = next(self._writer.scan(prefix))
        self._writer.delete(oldest)
        return max(floor, int.from_bytes(oldest[-8:]))

    def expire(self, sessions: int, now_ms: int) -> int:
        """Forgets some sessions that are due. `sessions`: how many there are. Returns how many."""
        if now_ms < self._none_due_until_ms and sessions <= SESSIONS_MAX:
            return 0
        gone = 0
        due: list[tuple[int, bytes]] = []
        for key, _ in self._writer.scan(tables.SESSION_ORDER):
            seen_at_ms = tables.u64_of(key)
            full = sessions - len(due) > SESSIONS_MAX
            if len(due) >= _EXPIRED_PER_COMMAND_MAX or (
                not full and now_ms - seen_at_ms <= LIFE_MS + _SEEN_STEP_MS
            ):
                self._none_due_until_ms = min(seen_at_ms, now_ms) + LIFE_MS
                break
            due.append((seen_at_ms, key[9:]))
        for seen_at_ms, client_id in due:
            for key, _ in list(self._writer.scan(_results_prefix(client_id))):
                self._writer.delete(key)
            self._writer.delete(tables.SESSIONS + client_id)
            self._writer.delete(_order_key(seen_at_ms, client_id))
            gone += 1
        return gone


def _results_prefix(client_id: bytes) -> bytes:
    # The length keeps the results of one client from being a prefix of another's.
    return tables.SESSION_RESULTS + len(client_id).to_bytes() + client_id


def _order_key(seen_at_ms: int, client_id: bytes) -> bytes:
    return tables.u64_key(tables.SESSION_ORDER, seen_at_ms) + client_id
