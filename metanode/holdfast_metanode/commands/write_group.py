"""Applies consecutive parts of a `WriteGroup` together, and writes shared records only once.

A group is one log entry, and each part is a command. Each part gets the result that it would get
alone, although it may count a little less work. While records are buffered, a tenant's usage is not
exact, and no single part can be undone. So a part is applied alone if its tenant comes near its
limit, or if the part fails unexpectedly.
"""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_kvstore.errors import HoldfastError, InvalidArgument, NotFound
from holdfast_metanode.commands.files import batch
from holdfast_metanode.commands.files.context import Batch
from holdfast_metanode.commands.files.open_volumes import OpenVolumes
from holdfast_metanode.commands.operation import declare, failure_of
from holdfast_metanode.state.accounting.ledger import Ledger
from holdfast_metanode.state.accounting.limits import Allowance
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.hot_records import HotRecords
from holdfast_metanode.state.sessions import Sessions
from holdfast_metanode.state.view import MapCache, StateView
from holdfast_metanode.store.interface import Writer
from holdfast_proto import command_pb2 as records

_MARGIN_BYTES = 256 << 10
"""Within this distance of its limit, a tenant's parts are applied alone."""


class Workspace:
    """The caches that consecutive commands on files share, even across transactions.

    They only save work: a new workspace gives the same results and rows.
    """

    def __init__(self, writer: Writer, maps: MapCache) -> None:
        self.writer = writer
        self.maps = maps
        self.ledger = Ledger(writer)
        self.hot = HotRecords(StateView(writer, maps))
        self.sessions = Sessions(self.ledger, self.hot)


@declare("write_group")
def apply_nested(_change: Change, _group: records.WriteGroup) -> records.Result:
    """Rejects a nested group. The state machine unpacks a top-level group itself."""
    raise InvalidArgument("a group of commands cannot be a part of another group")


def recall(sessions: Sessions, command: records.Command) -> bytes | records.SessionRecord | None:
    """Looks a command up in its client's session. For a retry, returns the stored result or an
    error, serialized. Otherwise returns the session, or None if the command has no client id."""
    try:
        return sessions.recall(command) if command.client_id else None
    except HoldfastError as error:
        return failure_of(error).SerializeToString()


class UndoneError(Exception):
    """Nothing was changed. The first `count` parts must be applied alone, in a new workspace."""

    def __init__(self, count: int) -> None:
        super().__init__(count)
        self.count = count


class SharedParts:
    """Applies several parts of a group with shared buffers. Use it for one call of `apply`."""

    def __init__(self, workspace: Workspace) -> None:
        self._ledger, self._sessions = workspace.ledger, workspace.sessions
        self.change = Change(workspace.ledger, workspace.maps, 0, 0, workspace.hot)
        self._counters = self.change.counters()
        self._volumes = OpenVolumes(workspace.ledger)
        self._payer = (0, 0)
        """The tenant to be charged for the growth that the ledger has not assigned yet, and that
        tenant's share of the store."""

    def apply(self, parts: Sequence[records.Command]) -> list[bytes]:
        """Applies parts until one must be applied alone, and returns the results so far.

        Raises UndoneError if a part turns out to need that only after it was applied.
        """
        results: list[bytes] = []
        with self._ledger.savepoint():
            try:
                for part in parts:
                    if (allowance := self._admit(part)) is None:
                        break
                    results.append(self._apply_once(part))
                    if self._is_near_limit(allowance):
                        raise UndoneError(len(results))
                if results:
                    self._volumes.save()
                    self.change.put_counters(self._counters)
                    self._ledger.settle()
            except batch.BUGS:
                raise UndoneError(len(results) + 1) from None
        return results

    def _admit(self, part: records.Command) -> Allowance | None:
        """Returns the allowance of the part's tenant, or None if the part must be applied alone."""
        tenant_number = part.write_files.principal.tenant_number
        if part.tenant_number not in (0, tenant_number) or part.HasField("audit"):
            return None
        if part.version > self.change.hot.level:
            return None
        if (payer := (tenant_number, part.share_bytes)) != self._payer:
            self._ledger.settle()
            self.change.restart_allowances(part.share_bytes)
            self._payer = payer
        try:
            allowance = self.change.first_allowance(tenant_number)
        except NotFound:  # Other kinds of parts end up here too, since no tenant has the number 0.
            return None
        return None if self._is_near_limit(allowance) else allowance

    def _is_near_limit(self, allowance: Allowance) -> bool:
        return allowance.is_full(self._ledger.pending_bytes() + _MARGIN_BYTES)

    def _apply_once(self, part: records.Command) -> bytes:
        change, sessions, counters = self.change, self._sessions, self._counters
        session = recall(sessions, part)
        if isinstance(session, bytes):
            return session
        change.now_ms = counters.now_ms = now_ms = max(part.stamped_at_ms, counters.now_ms)
        command = part.write_files
        try:
            result = batch.apply_all(Batch(change, command, self._volumes), command)
        except HoldfastError as error:
            result = failure_of(error)
        data = result.SerializeToString(deterministic=True)
        if session is not None:
            is_charged = self._ledger.is_active and part.tenant_number
            charge = change.charge_for(result, data) if is_charged else 0
            counters.sessions += sessions.remember(part, session, now_ms, data, charge)
        if gone := sessions.expire(counters.sessions, now_ms):
            counters.sessions -= gone
            # The expired sessions may be another tenant's, so the next part must settle the ledger.
            self._payer = (0, 0)
        counters.commands += 1
        return data
