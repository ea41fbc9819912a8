"""Caches decoded records that are read often and change seldom."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Generic, TypeVar

from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_metanode.state import tables
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.view import StateView
from holdfast_metanode.store.interface import Reader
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
    """A decoded copy of one table, for tables that are large and change a few rows at a time.

    Decodes each row once. Comparing a row's bytes costs a small fraction of decoding it.
    """

    def __init__(self, table: bytes, decode: Callable[[bytes], _Value]) -> None:
        self._table = table
        self._decode = decode
        self._rows: dict[bytes, bytes] = {}
        self._values: dict[int, _Value] = {}

    def read(self, reader: Reader) -> Mapping[int, _Value]:
        """Returns the values by the number in their key. A returned mapping is never modified. An
        unchanged value is the same object as in the last result, and so is an unchanged mapping."""
        rows = dict(reader.scan(self._table))
        if rows != self._rows:
            known, values = self._rows, dict(self._values)
            for key in known.keys() - rows.keys():
                del values[tables.u32_of(key)]
            for key, data in rows.items():
                if known.get(key) != data:
                    values[tables.u32_of(key)] = self._decode(data)
            self._rows, self._values = rows, values
        return self._values


def decoded_spaces(convert: Callable[[SpaceSpec], _Value]) -> DecodedRows[_Value]:
    """Returns a copy of the table of spaces that keeps `convert(spec)` for each."""
    return DecodedRows(
        tables.SPACES,
        lambda data: convert(SpaceSpec.decode(records.SpaceRecord.FromString(data).spec)),
    )
