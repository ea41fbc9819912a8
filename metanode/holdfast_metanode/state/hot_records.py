"""The records that every command on files reads and none changes, kept decoded."""

from __future__ import annotations

from functools import cached_property

from holdfast_metanode.state import tables
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.view import StateView
from holdfast_proto import command_pb2 as records

_CALLERS_MAX = 4096


class HotRecords:
    """Valid until a command other than `write_files` is applied. Nothing in it may be modified."""

    def __init__(self, view: StateView) -> None:
        self._view = view
        self._tenants: dict[int, records.TenantRecord] = {}
        self._callers: dict[tuple[int, str], Caller] = {}

    @cached_property
    def level(self) -> int:
        """The cluster's feature level. Raises Unavailable before the cluster was bootstrapped."""
        return self._view.cluster().level

    @cached_property
    def is_site(self) -> bool:
        """Whether the cluster can share volumes with others."""
        return bool(self._view.reader.get(tables.LOCAL_SITE))

    @cached_property
    def has_several_tenants(self) -> bool:
        """Whether tenants must share the metadata store."""
        return self._view.counters().tenants > 1

    def tenant(self, number: int) -> records.TenantRecord:
        """Raises NotFound."""
        tenant = self._tenants.get(number)
        if tenant is None:
            tenant = self._tenants[number] = self._view.tenant_of_number(number)
        return tenant

    def caller(self, principal: records.Principal, now_ms: int) -> Caller:
        """As `Caller.of`."""
        if principal.site:
            return Caller.of(self._view.reader, principal, now_ms)
        name = principal.tenant_number, principal.access_key
        caller = self._callers.get(name)
        if caller is None or (caller.key is not None and 0 < caller.key.expires_at_ms <= now_ms):
            if len(self._callers) >= _CALLERS_MAX:
                self._callers.clear()
            caller = self._callers[name] = Caller.of(self._view.reader, principal, now_ms)
        return caller
