"""Recomputes the tenants' accounts from a store's rows."""

from collections import Counter

from holdfast_metanode.state import tables
from holdfast_metanode.state.accounting import owners
from holdfast_metanode.state.accounting.ledger import Account, account_of, tenant_of_id


def stored_accounts(reader):
    numbers = (tables.u32_of(key) for key, _ in reader.scan(tables.ACCOUNTS))
    return {number: account_of(reader, number) for number in numbers}


def check_accounts(reader):
    """Every row that has a tenant is in its account, and nothing else is."""
    metadata, stored, kept_ids = Counter(), Counter(), set()
    for table, rule in owners.RULES.items():
        for key, value in reader.scan(table) if rule else ():
            owner = rule.owner(key, value)
            if rule.is_by_id:
                kept_ids.add(owner)
                owner = tenant_of_id(reader, owner)
                assert owner, f"nobody is charged for {key!r}"
            metadata[owner] += owners.row_bytes(rule, key, value)
            stored[owner] += owners.slice_bytes(value) if table == tables.SLICES and owner else 0
    counted = {number: Account(metadata[number], stored[number]) for number in metadata if number}
    assert stored_accounts(reader) == counted
    return kept_ids
