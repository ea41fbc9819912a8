"""Charges the rows that were written before the cluster kept accounts, in bounded steps.

The first pass finds the tenant of every id, and the second counts rows in the order of their keys.
Meanwhile the ledger charges only changes to rows that the second pass has already counted.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from holdfast_metanode.state import tables
from holdfast_metanode.state.accounting import owners
from holdfast_metanode.state.accounting.ledger import Ledger, assign_id, census_of, tenant_of_id
from holdfast_metanode.state.namespace.layers import queue_for_indexing
from holdfast_metanode.state.namespace.rows import ancestors
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto.command_pb2 import CensusRecord

_RECORDS_PER_STEP = 200
_ROWS_PER_STEP = 5000


def is_complete(reader: Reader) -> bool:
    """Returns whether every row is in an account."""
    census = census_of(reader)
    return census is not None and census.phase == CensusRecord.COMPLETE


def advance(writer: Writer) -> None:
    """Takes one step of the census. One step suffices for a small store. The caller must first call
    `settle` on any ledger."""
    census = census_of(writer) or CensusRecord()
    if census.phase == CensusRecord.COMPLETE:
        return
    if census.phase == CensusRecord.FINDING_OWNERS:
        _find_owners(writer, census)
    if census.phase == CensusRecord.COUNTING:
        _count(writer, census)
    writer.put(tables.CENSUS, census.SerializeToString())


def _find_owners(writer: Writer, census: CensusRecord) -> None:
    for key, value in _next_rows(writer, census, owners.NAMING_TABLES, _RECORDS_PER_STEP):
        tenant_number, number, layers = owners.named_by(key, value)
        tenant_number = tenant_number or tenant_of_id(writer, number)
        assign_id(writer, number, tenant_number)
        for layer in layers:
            stack = [record.rows for _, record in ancestors(writer, layer)]
            for rows in stack:
                assign_id(writer, rows, tenant_number)
            if len(stack) > 1:
                queue_for_indexing(writer, layer)
    if not census.next_key:
        census.phase = CensusRecord.COUNTING


def _count(writer: Writer, census: CensusRecord) -> None:
    charged = sorted(table for table, rule in owners.RULES.items() if rule is not None)
    ledger = Ledger(writer)
    for key, value in _next_rows(writer, census, charged, _ROWS_PER_STEP):
        if (rule := owners.rule_of(key)) is not None:
            ledger.charge(rule, key, value, 1)
    ledger.settle()
    if not census.next_key:
        census.phase = CensusRecord.COMPLETE


def _next_rows(
    reader: Reader, census: CensusRecord, prefixes: Iterable[bytes], count: int
) -> list[tuple[bytes, bytes]]:
    """Returns the next rows of the tables, and advances `next_key`, or empties it at the end."""
    rows: list[tuple[bytes, bytes]] = []
    start = census.next_key
    for prefix in prefixes:
        if not start or start.startswith(prefix):
            rows += islice(reader.scan(prefix, start[len(prefix) :]), count + 1 - len(rows))
            start = b""
    census.next_key = rows.pop()[0] if len(rows) > count else b""
    return rows
