"""The limits on what a tenant really uses: its share of the metadata store, and its storage."""

from __future__ import annotations

from functools import cached_property

from holdfast_kvstore.errors import QuotaExceeded
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.state.accounting.ledger import Account, account_of, census_of
from holdfast_metanode.state.sites.revisions import advice_on_room
from holdfast_metanode.state.view import StateView
from holdfast_metanode.store.interface import Reader
from holdfast_proto import accounts_pb2
from holdfast_proto import command_pb2 as records


def default_share(state_bytes_max: int, free_bytes: int) -> int:
    """Returns what one tenant may use of the metadata store.

    That is a quarter of the store or twice its free space, whichever is less, but at least 1/256.
    The second bound is the dynamic threshold of Choudhury and Hahne. It leaves room for small
    tenants however many large ones there are.
    """
    return max(state_bytes_max // 256, min(state_bytes_max // 4, 2 * free_bytes))


class Allowance:
    """A tenant's usage and limits at the start of a command. Callers pass in any growth since."""

    def __init__(self, reader: Reader, tenant: records.TenantRecord, share_bytes: int) -> None:
        """`share_bytes` is the limit of a tenant that has none of its own, or 0."""
        self._reader = reader
        self._tenant = tenant
        self._used = account_of(reader, tenant.number)
        self._limit_bytes = tenant.metadata_limit_bytes or share_bytes

    @classmethod
    def of(cls, view: StateView, tenant: records.TenantRecord, share_bytes: int) -> Allowance:
        """Returns a tenant's allowance. The default share applies only with two or more tenants."""
        return cls(view.reader, tenant, share_bytes if view.counters().tenants > 1 else 0)

    def is_full(self, added_bytes: int = 0) -> bool:
        """Returns whether the tenant's metadata must not grow."""
        return 0 < self._limit_bytes <= self._used.metadata_bytes + added_bytes

    def is_overdrawn(self, added_bytes: int = 0) -> bool:
        """Returns whether the tenant has also used up the margin for deletes and locks."""
        return 0 < self._limit_bytes * 5 // 4 <= self._used.metadata_bytes + added_bytes

    def refusal(self) -> QuotaExceeded:
        return QuotaExceeded(
            f"tenant {self._tenant.name!r} has filled its share of the metadata store, "
            f"{self._limit_bytes} bytes: delete files, versions, snapshots, unfinished uploads, "
            "topics, groups or keys, or ask an operator to raise it (`holdfast tenant limits`)"
            f"{self._replica_advice}",
            reason=Reason.METADATA_LIMIT,
        )

    def refusal_of_delete(self) -> QuotaExceeded:
        """Returns the error for a delete that would add more rows than it removes."""
        return QuotaExceeded(
            f"tenant {self._tenant.name!r} is beyond its share of the metadata store, and this "
            "delete would add rows: delete old versions, snapshots or whole clones first, lower "
            "the volume's changes_kept, or ask an operator (`holdfast tenant limits`)"
            f"{self._replica_advice}",
            reason=Reason.METADATA_LIMIT,
        )

    def check_storage(self, growth: Account, needed_bytes: int) -> None:
        """Raises QuotaExceeded unless the tenant may occupy `needed_bytes` more of flash."""
        limit_bytes = self._tenant.storage_limit_bytes
        used_bytes = self._used.stored_bytes + growth.stored_bytes
        if needed_bytes and 0 < limit_bytes < used_bytes + needed_bytes:
            raise QuotaExceeded(
                f"tenant {self._tenant.name!r} has a storage limit of {limit_bytes} bytes; "
                f"{used_bytes} are used, and this needs {needed_bytes} more, with redundancy: "
                "delete files, versions, snapshots or records and wait for garbage collection, or "
                f"ask an operator to raise it (`holdfast tenant limits`){self._replica_advice}",
                reason=Reason.STORAGE_LIMIT,
            )

    @cached_property
    def _replica_advice(self) -> str:
        return advice_on_room(self._reader, self._tenant.number)

    def describe(self) -> accounts_pb2.TenantAccount:
        return accounts_pb2.TenantAccount(
            stored_bytes=self._used.stored_bytes,
            storage_limit_bytes=self._tenant.storage_limit_bytes,
            metadata_bytes=self._used.metadata_bytes,
            metadata_limit_bytes=self._limit_bytes,
            has_default_share=not self._tenant.metadata_limit_bytes,
        )


def describe_account(
    view: StateView, tenant: records.TenantRecord, share_bytes: int
) -> accounts_pb2.TenantAccount | None:
    """Returns a tenant's account, or None if the cluster keeps none yet."""
    has_accounts = census_of(view.reader) is not None
    return Allowance.of(view, tenant, share_bytes).describe() if has_accounts else None
