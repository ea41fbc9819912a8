"""The writer that every command goes through, which keeps the tenants' accounts."""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from holdfast_metanode.state import tables
from holdfast_metanode.state.accounting import owners
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records

_ACCOUNT = struct.Struct(">QQ")
_OWNER = struct.Struct(">IQ")
"""The tenant of an id, and the number of rows that keep the id."""


class Account(NamedTuple):
    """What a tenant uses, or by how much that has changed."""

    metadata_bytes: int = 0
    stored_bytes: int = 0


def account_of(reader: Reader, tenant_number: int) -> Account:
    """Returns what a tenant uses. A deleted tenant has an account until its last row is gone."""
    data = reader.get(tables.u32_key(tables.ACCOUNTS, tenant_number))
    return Account(*_ACCOUNT.unpack(data)) if data else Account()


def census_of(reader: Reader) -> records.CensusRecord | None:
    """Returns how far the accounts are complete, or None if none are kept yet."""
    data = reader.get(tables.CENSUS)
    return None if data is None else records.CensusRecord.FromString(data)


def tenant_of_id(reader: Reader, number: int) -> int:
    """Returns the tenant of a volume, topic or layer's rows, or 0 for very old garbage."""
    return _owner_of(reader, number)[0]


def assign_id(writer: Writer, number: int, tenant_number: int) -> None:
    """Gives an id to a tenant unless it has one."""
    if not tenant_of_id(writer, number):
        writer.put(tables.u64_key(tables.OWNERS, number), _OWNER.pack(tenant_number, 0))


def _owner_of(reader: Reader, number: int) -> tuple[int, int]:
    data = reader.get(tables.u64_key(tables.OWNERS, number))
    return _OWNER.unpack(data) if data else (0, 0)


class Ledger:
    """A `Writer` that notes by how much each change grows its owner. `settle` stores the sums.

    Until the census has begun it only passes calls on, as members of an older release require.
    """

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self.get, self.scan, self.scan_backwards = writer.get, writer.scan, writer.scan_backwards
        self._census = census = census_of(writer)
        self._is_complete = census is not None and census.phase == census.COMPLETE
        self._counted_below = census.next_key if census and census.phase == census.COUNTING else b""
        self._tenant_bytes: Counter[int] = Counter()
        self._stored_bytes: Counter[int] = Counter()
        self._id_bytes: Counter[int] = Counter()
        self._id_rows: Counter[int] = Counter()
        self._audit_bytes: Counter[int] = Counter()
        self._naming_rows: dict[bytes, bytes] = {}
        self.written_volumes: set[int] = set()
        """The ids of the volumes whose records were stored or deleted."""

    @property
    def is_active(self) -> bool:
        """Whether the cluster keeps accounts."""
        return self._census is not None

    @property
    def fingerprint(self) -> int:
        """See `Writer.fingerprint`."""
        return self._writer.fingerprint

    @property
    def pending(self) -> Account:
        """The growth that is not settled yet, of all tenants together, without audit records."""
        metadata_bytes = self._tenant_bytes.total() + self._id_bytes.total()
        return Account(metadata_bytes - self._audit_bytes.total(), self._stored_bytes.total())

    def put(self, key: bytes, value: bytes) -> bytes | None:
        """See `Writer.put`."""
        previous = self._writer.put(key, value)
        if key[:1] == tables.VOLUMES:
            self.written_volumes.add(tables.u64_of(key))
        if self._census is not None and (rule := owners.rule_of(key)) is not None:
            sign = int(self._is_complete or key < self._counted_below)
            self.charge(rule, key, value, sign)
            if previous is not None:
                self.charge(rule, key, previous, -sign)
            if key.startswith(owners.NAMING_TABLES):
                self._naming_rows[key] = value
        return previous

    def delete(self, key: bytes) -> bytes | None:
        """See `Writer.delete`."""
        previous = self._writer.delete(key)
        if key[:1] == tables.VOLUMES:
            self.written_volumes.add(tables.u64_of(key))
        is_counted = previous is not None and (self._is_complete or key < self._counted_below)
        if is_counted and (rule := owners.rule_of(key)) is not None:
            self.charge(rule, key, previous or b"", -1)
        return previous

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """See `Writer.savepoint`."""
        saved = [(table, dict(table)) for table in self._unsettled()]
        try:
            with self._writer.savepoint():
                yield
        except BaseException:
            for table, content in saved:
                table.clear()
                dict.update(table, content)
            raise

    def charge(self, rule: owners.Rule, key: bytes, value: bytes, sign: int) -> None:
        """Adds a row to its owner's account, or takes it off. A `sign` of 0 only notes its id."""
        owner, nbytes = rule.owner(key, value), sign * owners.row_bytes(rule, key, value)
        if rule.is_by_id:
            self._id_bytes[owner] += nbytes
            if rule.keeps_id:
                self._id_rows[owner] += sign
        elif owner:
            self._tenant_bytes[owner] += nbytes
            if key[:1] == tables.SLICES:
                self._stored_bytes[owner] += sign * owners.slice_bytes(value)
            elif key.startswith(owners.AUDIT_TABLES):
                self._audit_bytes[owner] += nbytes

    def settle(self) -> dict[int, Account]:
        """Stores the accounts, and returns the growth of each tenant whose rows were written."""
        new_owners: dict[int, int] | None = None
        for number, nbytes in self._id_bytes.items():
            tenant_number, rows = stored = _owner_of(self._writer, number)
            if not tenant_number:
                new_owners = self._new_owners() if new_owners is None else new_owners
                tenant_number = new_owners.get(number, 0)
            if not tenant_number:
                continue
            self._tenant_bytes[tenant_number] += nbytes
            rows, key = max(0, rows + self._id_rows[number]), tables.u64_key(tables.OWNERS, number)
            if self._is_complete and not rows:
                self._writer.delete(key)
            elif (tenant_number, rows) != stored:
                self._writer.put(key, _OWNER.pack(tenant_number, rows))
        growths = {
            number: Account(nbytes, self._stored_bytes[number])
            for number, nbytes in self._tenant_bytes.items()
        }
        for number, growth in growths.items():
            if any(growth):
                self._add_to_account(number, growth)
        for table in self._unsettled():
            table.clear()
        return growths

    def _unsettled(self) -> tuple[dict[Any, Any], ...]:
        counters = self._tenant_bytes, self._stored_bytes, self._id_bytes, self._id_rows
        return (*counters, self._audit_bytes, self._naming_rows)

    def _new_owners(self) -> dict[int, int]:
        """Returns the tenants of the ids that this command's records name."""
        found: dict[int, int] = {}
        for key in sorted(self._naming_rows, key=lambda key: key.startswith(tables.REPLICAS)):
            tenant_number, number, layers = owners.named_by(key, self._naming_rows[key])
            tenant_number = tenant_number or found.get(number) or tenant_of_id(self._writer, number)
            found |= dict.fromkeys((number, *layers), tenant_number)
        return found

    def _add_to_account(self, tenant_number: int, growth: Account) -> None:
        before = account_of(self._writer, tenant_number)
        after = [max(0, used + added) for used, added in zip(before, growth, strict=True)]
        key = tables.u32_key(tables.ACCOUNTS, tenant_number)
        if any(after):
            self._writer.put(key, _ACCOUNT.pack(*after))
        else:
            self._writer.delete(key)
