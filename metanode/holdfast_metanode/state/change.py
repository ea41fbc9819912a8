"""One command's changes to the state, on top of its typed reads."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_kvstore.cluster.map_codec import encode_map
from holdfast_metanode.state import revocations, tables
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.accounting.limits import Allowance
from holdfast_metanode.state.hot_records import HotRecords
from holdfast_metanode.state.sessions import charge_of, charge_of_plain
from holdfast_metanode.state.view import MapCache, StateView
from holdfast_metanode.store.interface import Savepoint, Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns


class Change(StateView):
    """The state as one command reads and writes it. `now_ms` is the command's only clock."""

    def __init__(
        self,
        writer: Writer,
        cache: MapCache,
        now_ms: int,
        share_bytes: int = 0,
        hot: HotRecords | None = None,
    ) -> None:
        super().__init__(writer, cache)
        self.writer = writer
        """The transaction itself, for the tables of `state.namespace`."""
        self.hot = hot or HotRecords(StateView(writer, cache))
        self._first_allowances: dict[int, Allowance] = {}
        self._share_bytes = share_bytes
        self.now_ms = now_ms
        """The command's Unix time, which is never earlier than that of the previous command."""
        self.is_result_plain = False
        """Whether the result is known to contain no error. An error's text may differ between
        releases, so it must not count in the charge for the result."""
        self.is_audited = True
        """Whether to write an audit record. An operation that changes nothing may clear it."""
        self.audit_note = ""
        """Details for the audit record that the request lacks, such as an old value."""
        self.appended_to: set[tuple[int, int]] = set()
        """The topic id and number of each partition that has got records."""

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """Undoes the block's changes, including those to the cached map, if it raises."""
        try:
            with self.writer.savepoint():
                yield
        except BaseException:
            self._cache.clear()
            raise

    def undo(self, savepoint: Savepoint[Any]) -> None:
        savepoint.undo()
        self._cache.clear()

    def caller_of(self, principal: records.Principal) -> Caller:
        """Returns a command's caller. Raises NotFound for the tenant, or Unauthenticated."""
        self.tenant_of_number(principal.tenant_number)
        return Caller.of(self.reader, principal, self.now_ms)

    def allowance(self, tenant_number: int) -> Allowance:
        """Returns a tenant's account and limits. Raises NotFound."""
        return Allowance.of(self, self.tenant_of_number(tenant_number), self._share_bytes)

    def first_allowance(self, tenant_number: int) -> Allowance:
        """Returns the allowance as of the command's start. Call it before any change."""
        allowance = self._first_allowances.get(tenant_number)
        if allowance is None:
            share_bytes = self._share_bytes if self.hot.has_several_tenants else 0
            allowance = Allowance(self.writer, self.hot.tenant(tenant_number), share_bytes)
            self._first_allowances[tenant_number] = allowance
        return allowance

    def restart_allowances(self, share_bytes: int) -> None:
        """Resets the cached allowances for a further command. The ledger must be settled."""
        self._share_bytes = share_bytes
        self._first_allowances.clear()

    def charge_for(self, result: records.Result, data: bytes) -> int:
        """Returns the bytes to charge for storing `result`, whose serialized form is `data`."""
        is_plain = self.is_result_plain and result.HasField("batch")
        return charge_of_plain(data) if is_plain else charge_of(result)

    def put_cluster(self, record: records.ClusterRecord) -> None:
        self.writer.put(tables.CLUSTER, record.SerializeToString())

    def put_counters(self, record: records.CountersRecord) -> None:
        self.writer.put(tables.COUNTERS, record.SerializeToString())

    def touch_view(self) -> None:
        """Raises the view version, so that data nodes fetch their view again."""
        counters = self.counters()
        counters.view_version += 1
        self.put_counters(counters)

    def revoke_tickets(self, tenant_number: int, key: ns.AccessKeyInfo) -> None:
        """Makes data nodes refuse the tickets of a key or role, and of those that end with it."""
        if self.hot.rules.revokes_tickets:
            revocations.list_revoked(self.writer, tenant_number, key, self.now_ms)
            self.touch_view()

    def put_tenant_state(self, record: records.TenantRecord) -> None:
        """Stores a tenant whose state may have changed. Data nodes serve only active tenants."""
        self.put_tenant(record)
        if self.hot.rules.revokes_tickets:
            self.touch_view()

    def put_map(self, value: ClusterMap) -> None:
        """Installs the next map; its epoch must be the present one plus one."""
        assert value.epoch == self.epoch() + 1, "epochs count up by one"
        self.writer.put(tables.MAP, encode_map(value))
        self.writer.put(tables.EPOCH, value.epoch.to_bytes(8, "big"))
        self._cache.keep(value)
        self.touch_view()

    def put_tenant(self, record: records.TenantRecord) -> None:
        number = record.number.to_bytes(4, "big")
        self.writer.put(tables.TENANTS + number, record.SerializeToString())
        self.writer.put(tables.TENANT_NAMES + record.name.encode(), number)

    def delete_tenant(self, record: records.TenantRecord) -> None:
        self.writer.delete(tables.u32_key(tables.TENANTS, record.number))
        self.writer.delete(tables.TENANT_NAMES + record.name.encode())
        self.writer.delete(tables.prompts_key(record.number))

    def put_space(
        self, tenant_number: int, name: str, number: int, record: records.SpaceRecord
    ) -> None:
        key = number.to_bytes(4, "big")
        self.writer.put(tables.SPACES + key, record.SerializeToString())
        if not record.hidden:
            self.writer.put(tables.space_name_key(tenant_number, name), key)

    def delete_space(self, tenant_number: int, name: str, number: int) -> None:
        self.writer.delete(tables.u32_key(tables.SPACES, number))
        self.writer.delete(tables.prompts_key(tenant_number, number))
        name_key = tables.space_name_key(tenant_number, name)
        # A hidden space may have the name of a visible one.
        if self.writer.get(name_key) == number.to_bytes(4, "big"):
            self.writer.delete(name_key)

    def put_move(self, group: int, record: records.MoveRecord) -> None:
        """Stores which nodes have yet to take over a group's blocks."""
        self.writer.put(tables.u32_key(tables.MOVES, group), record.SerializeToString())

    def delete_moves(self, groups: Iterable[int]) -> None:
        for group in groups:
            self.writer.delete(tables.u32_key(tables.MOVES, group))

    def put_member(self, record: records.RegisterMember) -> None:
        self.writer.put(tables.u64_key(tables.MEMBERS, record.id), record.SerializeToString())

    def retire_member(self, member_id: int) -> None:
        """Removes a member, and records its id so that it is never reused."""
        self.writer.delete(tables.u64_key(tables.MEMBERS, member_id))
        self.writer.put(tables.u64_key(tables.FORMER_MEMBERS, member_id), b"\x01")
