"""Applies consecutive parts of a group at once, if each is one small put into the same volume.

That is what many separate clients send. Each part gets the result and rows that it would get alone.
"""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_kvstore.errors import HoldfastError
from holdfast_metanode.commands.files.context import Batch
from holdfast_metanode.commands.files.open_volumes import OpenVolumes
from holdfast_metanode.commands.files.small_files import (
    SmallFiles,
    begin_small_files,
    permitted_prefixes,
)
from holdfast_metanode.commands.files.translation import small_puts
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.accounting.ledger import Ledger
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.sessions import Sessions, charge_of_plain
from holdfast_proto import command_pb2 as records


class SmallPutRun:
    """For one call of `apply`."""

    def __init__(
        self, change: Change, sessions: Sessions, counters: records.CountersRecord
    ) -> None:
        self._change, self._sessions, self._counters = change, sessions, counters
        self._taken: dict[bytes, tuple[records.Command, records.SessionRecord, int]] = {}
        """By client id: the part, its session, and its time."""
        self._prefixes: dict[Caller, tuple[str, ...]] = {}

    def apply(self, parts: Sequence[records.Command], volumes: OpenVolumes) -> list[bytes]:
        """Returns the results of the leading parts that it takes. The first must be admitted."""
        change, command = self._change, parts[0].write_files
        if len(parts) == 1 or len(command.operations) != 1 or change.hot.is_site:
            return []
        if (puts := small_puts(command.operations, 0)) is None:
            return []
        change.now_ms = now_ms = max(parts[0].stamped_at_ms, self._counters.now_ms)
        try:
            found = begin_small_files(Batch(change, command, volumes), puts, len(parts))
        except HoldfastError:
            return []
        if found is None:
            return []
        files, terms = found[0], _terms(parts[0])
        for part in parts:
            now_ms = max(part.stamped_at_ms, now_ms)
            if _terms(part) != terms or not self._take(part, files, now_ms):
                break
        return self._finish(files.save(), command.grace_ms)

    def _take(self, part: records.Command, files: SmallFiles, now_ms: int) -> bool:
        command, client_id, volume = part.write_files, part.client_id, files.editor.volume
        if len(operations := command.operations) != 1 or not client_id or client_id in self._taken:
            return False
        if (puts := small_puts(operations, 0)) is None or puts.volume != volume.id:
            return False
        if not self._sessions.is_none_due(self._counters.sessions + len(self._taken) + 1, now_ms):
            return False
        try:
            caller = self._change.hot.caller(command.principal, now_ms)
            if (prefixes := self._prefixes.get(caller)) is None:
                prefixes = permitted_prefixes(caller, self._change.writer, volume.id)
                prefixes = self._prefixes[caller] = prefixes if caller.covers(volume) else ()
            session = self._sessions.recall(part)
        except HoldfastError:
            return False
        path, content = next(puts.files)
        if isinstance(session, bytes) or not path.startswith(prefixes):
            return False
        if is_added := files.add(path, content, now_ms):
            self._taken[client_id] = (part, session, now_ms)
        return is_added

    def _finish(self, batches: list[bytes], grace_ms: int) -> list[bytes]:
        ledger, counters, results = self._change.writer, self._counters, []
        assert isinstance(ledger, Ledger), "commands write through the ledger"
        result, created = records.Result(), 0
        for batch, (part, session, now_ms) in zip(batches, self._taken.values(), strict=True):
            result.batch.ParseFromString(batch)
            result.batch.grace_ms = grace_ms
            results.append(data := result.SerializeToString())
            charge = charge_of_plain(data) if ledger.is_active and part.tenant_number else 0
            created += self._sessions.remember(part, session, now_ms, data, charge)
            counters.now_ms = now_ms
        counters.sessions += created
        counters.commands += len(results)
        return results


def _terms(part: records.Command) -> tuple[int, ...]:
    """Returns what must be as in the first part, on which the admission and the room depend."""
    command = part.write_files
    limits = part.version, part.tenant_number, part.share_bytes, part.HasField("audit")
    return (*limits, command.grace_ms, command.store_full)
