"""The writer that every command goes through, which keeps the tenants' accounts."""

from __future__ import annotations

import struct
from typing import Any, NamedTuple

from holdfast_metanode.state import tables
from holdfast_metanode.state.accounting import owners
from holdfast_metanode.state.accounting.owners import plain_row_bytes
from holdfast_metanode.store.interface import Reader, Savepoint, Writer
from holdfast_proto import command_pb2 as records

_ACCOUNT = struct.Struct(">QQ")
_OWNER = struct.Struct(">IQ")
"""A row of `tables.OWNERS`: the tenant of an id, and the number of rows that refer to the id."""
_LAYER_ROWS, _SLICES, _VOLUMES = map(ord, (tables.LAYER_ROWS, tables.SLICES, tables.VOLUMES))
_layer_of = struct.Struct(">xQ").unpack_from
_KNOWN_IDS_MAX = 4096


class Account(NamedTuple):
    """What a tenant uses, or by how much that has changed."""

    metadata_bytes: int = 0
    stored_bytes: int = 0


def account_of(reader: Reader, tenant_number: int) -> Account:
    """Returns what a tenant uses. A deleted tenant has an account until its last row is gone."""
    data = reader.get(tables.u32_key(tables.ACCOUNTS, tenant_number))
    return Account(*_ACCOUNT.unpack(data)) if data else Account()


def census_of(reader: Reader) -> records.CensusRecord | None:
    """Returns the progress of the census, or None if no accounts are kept yet."""
    data = reader.get(tables.CENSUS)
    return None if data is None else records.CensusRecord.FromString(data)


def tenant_of_id(reader: Reader, number: int) -> int:
    """Returns the tenant that owns a volume, topic or layer id, or 0 if none is recorded."""
    return _owner_of(reader, number)[0]


def assign_id(writer: Writer, number: int, tenant_number: int) -> None:
    """Gives an id to a tenant unless it has one."""
    if not tenant_of_id(writer, number):
        writer.put(tables.u64_key(tables.OWNERS, number), _OWNER.pack(tenant_number, 0))


def _owner_of(reader: Reader, number: int) -> tuple[int, int]:
    data = reader.get(tables.u64_key(tables.OWNERS, number))
    return _OWNER.unpack(data) if data else (0, 0)


class _Unsettled:
    __slots__ = ("id_bytes", "id_rows", "limited_bytes", "naming_rows", "stored", "tenant_bytes")

    def __init__(self) -> None:
        self.tenant_bytes: dict[int, int] = {}
        self.stored: dict[int, int] = {}
        self.id_bytes: dict[int, int] = {}
        self.id_rows: dict[int, int] = {}
        self.naming_rows: dict[bytes, bytes] = {}
        self.limited_bytes = 0
        """The sum of the metadata bytes, without those of audit records."""

    def copy(self) -> _Unsettled:
        other = _Unsettled()
        other.tenant_bytes, other.stored = self.tenant_bytes.copy(), self.stored.copy()
        other.id_bytes, other.id_rows = self.id_bytes.copy(), self.id_rows.copy()
        other.naming_rows, other.limited_bytes = self.naming_rows.copy(), self.limited_bytes
        return other


_Saved = tuple[Savepoint[Any], _Unsettled | None]


class Ledger:
    """A `Writer` that tracks by how much each write changes a tenant's usage.

    `settle` stores the sums. Until the census has begun, the ledger only passes calls on, because
    members of an older release keep no accounts. One ledger can serve many commands, as long as the
    census does not advance and nothing else writes.
    """

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self.get, self.scan, self.scan_backwards = writer.get, writer.scan, writer.scan_backwards
        self.put_companion = writer.put
        """Writes a row without charging it, because it is charged with a row of another table."""
        census = census_of(writer)
        self.is_active = census is not None
        self._is_complete = census is not None and census.phase == census.COMPLETE
        self._counted_below = census.next_key if census and census.phase == census.COUNTING else b""
        self._unsettled = _Unsettled()
        self._tenants_of_ids: dict[int, int] = {}
        self.written_volumes: dict[int, bytes | None] = {}
        """The previous records of the volumes that were written, by id. The caller clears this."""

    @property
    def fingerprint(self) -> int:
        return self._writer.fingerprint

    @property
    def pending(self) -> Account:
        """The growth that is not settled yet, of all tenants together, without audit records."""
        return Account(self._unsettled.limited_bytes, sum(self._unsettled.stored.values()))

    def pending_bytes(self) -> int:
        return self._unsettled.limited_bytes

    def put(self, key: bytes, value: bytes) -> bytes | None:
        previous = self._writer.put(key, value)
        table = key[0]
        if table == _LAYER_ROWS and self._is_complete:  # Most rows are of this table.
            nbytes = plain_row_bytes(len(key) + len(value))
            if previous is not None:
                nbytes -= plain_row_bytes(len(key) + len(previous))
            unsettled, (number,) = self._unsettled, _layer_of(key)
            unsettled.id_bytes[number] = unsettled.id_bytes.get(number, 0) + nbytes
            unsettled.limited_bytes += nbytes
            return previous
        if table == _VOLUMES:
            self.written_volumes.setdefault(tables.u64_of(key), previous)
        if self.is_active and (rule := owners.rule_of(key)) is not None:
            sign = int(self._is_complete or key < self._counted_below)
            self.charge(rule, key, value, sign)
            if previous is not None:
                self.charge(rule, key, previous, -sign)
            if key.startswith(owners.NAMING_TABLES):
                self._unsettled.naming_rows[key] = value
        return previous

    def replace(self, key: bytes, value: bytes, tenant_number: int, extra_bytes: int) -> None:
        """Overwrites a small row of a known tenant. Unlike `put`, it does not decode the row.

        `extra_bytes` is the growth of the charge for its companion rows.
        """
        previous = self._writer.put(key, value)
        assert previous is not None, "a row that is replaced exists"
        if self._is_complete or key < self._counted_below:
            unsettled, nbytes = self._unsettled, len(value) - len(previous) + extra_bytes
            _add(unsettled.tenant_bytes, tenant_number, nbytes)
            unsettled.limited_bytes += nbytes

    def delete(self, key: bytes) -> bytes | None:
        previous = self._writer.delete(key)
        if key[0] == _LAYER_ROWS and self._is_complete and previous is not None:
            nbytes = plain_row_bytes(len(key) + len(previous))
            _add(self._unsettled.id_bytes, _layer_of(key)[0], -nbytes)
            self._unsettled.limited_bytes -= nbytes
            return previous
        if key[0] == _VOLUMES:
            self.written_volumes.setdefault(tables.u64_of(key), previous)
        is_counted = previous is not None and (self._is_complete or key < self._counted_below)
        if is_counted and (rule := owners.rule_of(key)) is not None:
            self.charge(rule, key, previous or b"", -1)
        return previous

    def savepoint(self) -> Savepoint[_Saved]:
        unsettled = self._unsettled
        is_empty = not (unsettled.id_bytes or unsettled.tenant_bytes)
        saved = self._writer.savepoint(), None if is_empty else unsettled.copy()
        return Savepoint(self._restore, saved)

    def _restore(self, saved: _Saved) -> None:
        saved[0].undo()
        self._unsettled = _Unsettled() if saved[1] is None else saved[1].copy()
        self._tenants_of_ids.clear()

    def charge(self, rule: owners.Rule, key: bytes, value: bytes, sign: int) -> None:
        """Adds a row to its owner's account (`sign` 1) or subtracts it (-1). With `sign` 0, it only
        registers the owner's id for the next `settle`."""
        owner, nbytes = rule.owner(key, value), sign * owners.row_bytes(rule, key, value)
        unsettled = self._unsettled
        if rule.is_by_id:
            unsettled.id_bytes[owner] = unsettled.id_bytes.get(owner, 0) + nbytes
            unsettled.limited_bytes += nbytes
            if rule.keeps_id:
                unsettled.id_rows[owner] = unsettled.id_rows.get(owner, 0) + sign
        elif owner:
            _add(unsettled.tenant_bytes, owner, nbytes)
            if key[0] == _SLICES:
                _add(unsettled.stored, owner, sign * owners.slice_bytes(value))
            if not key.startswith(owners.AUDIT_TABLES):
                unsettled.limited_bytes += nbytes

    def settle(self) -> dict[int, Account]:
        """Stores the accounts, and returns the growth of each tenant whose rows were written."""
        unsettled, self._unsettled = self._unsettled, _Unsettled()
        tenant_bytes = unsettled.tenant_bytes
        new_owners: dict[int, int] = {}
        for number, nbytes in unsettled.id_bytes.items():
            tenant_number = self._tenants_of_ids.get(number)
            if tenant_number is None or unsettled.id_rows.get(number):
                tenant_number = self._settle_owner(number, unsettled, new_owners)
            if tenant_number:
                tenant_bytes[tenant_number] = tenant_bytes.get(tenant_number, 0) + nbytes
        growths = {}
        for number, nbytes in tenant_bytes.items():
            growth = growths[number] = Account(nbytes, unsettled.stored.get(number, 0))
            if any(growth):
                self._add_to_account(number, growth)
        return growths

    def _settle_owner(self, number: int, unsettled: _Unsettled, new_owners: dict[int, int]) -> int:
        """Updates an id's count of rows, and returns its tenant. If the id has no tenant yet, it
        fills the cache `new_owners` from this command's records."""
        tenant_number, rows = stored = _owner_of(self._writer, number)
        if not tenant_number:
            if not new_owners:
                new_owners.update(self._new_owners(unsettled.naming_rows))
            tenant_number = new_owners.get(number, 0)
        if not tenant_number:
            return 0
        rows = max(0, rows + unsettled.id_rows.get(number, 0))
        key = tables.u64_key(tables.OWNERS, number)
        if self._is_complete and not rows:
            self._writer.delete(key)
            self._tenants_of_ids.pop(number, None)
            return tenant_number
        if (tenant_number, rows) != stored:
            self._writer.put(key, _OWNER.pack(tenant_number, rows))
        if len(self._tenants_of_ids) >= _KNOWN_IDS_MAX:
            self._tenants_of_ids.clear()
        self._tenants_of_ids[number] = tenant_number
        return tenant_number

    def _new_owners(self, naming_rows: dict[bytes, bytes]) -> dict[int, int]:
        """Returns the tenants of the ids that this command's records name."""
        found: dict[int, int] = {}
        for key in sorted(naming_rows, key=lambda key: key.startswith(tables.REPLICAS)):
            tenant_number, number, layers = owners.named_by(key, naming_rows[key])
            tenant_number = tenant_number or found.get(number) or tenant_of_id(self._writer, number)
            found |= dict.fromkeys((number, *layers), tenant_number)
        return found

    def _add_to_account(self, tenant_number: int, growth: Account) -> None:
        key = tables.u32_key(tables.ACCOUNTS, tenant_number)
        data = self.get(key)
        metadata_bytes, stored_bytes = _ACCOUNT.unpack(data) if data else (0, 0)
        metadata_bytes = max(0, metadata_bytes + growth.metadata_bytes)
        stored_bytes = max(0, stored_bytes + growth.stored_bytes)
        if metadata_bytes or stored_bytes:
            self._writer.put(key, _ACCOUNT.pack(metadata_bytes, stored_bytes))
        else:
            self._writer.delete(key)


def _add(sums: dict[int, int], number: int, amount: int) -> None:
    sums[number] = sums.get(number, 0) + amount
