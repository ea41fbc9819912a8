"""Caches decoded records that are read often and change seldom."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import cached_property
from typing import Generic, TypeVar

from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_metanode.state import tables
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.view import StateView
from holdfast_metanode.upgrade.rules import Rules
from holdfast_proto import command_pb2 as records

_CALLERS_MAX = 4096
_Value = TypeVar("_Value")


class HotRecords:
    """The records that every command on files reads and none changes.

    Valid until a command other than `write_files` is applied. Nothing in it may be modified.
    """

    def __init__(self, view: StateView) -> None:
        self._view = view
        self._tenants: dict[int, records.TenantRecord] = {}
        self._callers: dict[tuple[int, str], Caller] = {}

    @cached_property
    def level(self) -> int:
        """The cluster's feature level. Raises Unavailable before the cluster was bootstrapped."""
        return self._view.cluster().level

    @cached_property
    def rules(self) -> Rules:
        return self._view.rules()

    @cached_property
    def is_site(self) -> bool:
        """Whether the cluster can share volumes with others."""
        return bool(self._view.reader.get(tables.LOCAL_SITE))

    @cached_property
    def has_several_tenants(self) -> bool:
        return self._view.counters().tenants > 1

    def tenant(self, number: int) -> records.TenantRecord:
        """Returns a tenant's record. Raises NotFound."""
        tenant = self._tenants.get(number)
        if tenant is None:
            tenant = self._tenants[number] = self._view.tenant_of_number(number)
        return tenant

    def caller(self, principal: records.Principal, now_ms: int) -> Caller:
        if principal.site:
            return Caller.of(self._view.reader, principal, now_ms)
        name = principal.tenant_number, principal.access_key
        caller = self._callers.get(name)
        if caller is None or (caller.key is not None and 0 < caller.key.expires_at_ms <= now_ms):
            if len(self._callers) >= _CALLERS_MAX:
                self._callers.clear()
            caller = self._callers[name] = Caller.of(self._view.reader, principal, now_ms)
        return caller


class DecodedRows(Generic[_Value]):
    """A decoded copy of the tenants or the spaces. It reads only the rows that have changed."""

    def __init__(self, table: bytes, decode: Callable[[bytes], _Value]) -> None:
        self._table = table
        self._decode = decode
        self._index = -1
        self.values: dict[int, _Value] = {}
        """The values as of the last `refresh`, by the number in their key."""

    def refresh(self, view: StateView) -> dict[int, _Value | None]:
        """Updates `values`, and returns the previous value of each row that may have changed."""
        keys = view.journal.written_after(self._index, self._table) if view.journal else None
        rows: dict[int, bytes | None]
        if keys is None:
            rows = dict.fromkeys(self.values)
            rows |= {tables.u32_of(key): data for key, data in view.reader.scan(self._table)}
        else:
            rows = {tables.u32_of(key): view.reader.get(key) for key in sorted(keys)}
        decoded = {number: self._decode(data) for number, data in rows.items() if data is not None}
        previous = {number: self.values.pop(number, None) for number in rows}
        self.values |= decoded
        self._index = view.applied().index
        return previous


class SpaceCounts(Generic[_Value]):
    """Counts the spaces by `kind_of(spec)`, which has few distinct values and is never None."""

    def __init__(self, kind_of: Callable[[SpaceSpec], _Value]) -> None:
        self._counts: Counter[_Value] = Counter()
        self._spaces = DecodedRows(
            tables.SPACES,
            lambda data: kind_of(SpaceSpec.decode(records.SpaceRecord.FromString(data).spec)),
        )

    def kinds(self, view: StateView, without: frozenset[int] = frozenset()) -> list[_Value]:
        """Returns the kinds of all spaces but those numbered `without`."""
        previous, kinds = self._spaces.refresh(view), self._spaces.values
        self._counts.update(kinds[number] for number in previous if number in kinds)
        self._counts.subtract(kind for kind in previous.values() if kind is not None)
        return list(self._counts - Counter(kinds[number] for number in without if number in kinds))
