"""Undoes a command that takes a tenant beyond its limits, whatever the command is."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from holdfast_kvstore.errors import HoldfastError, NotFound
from holdfast_metanode.state.accounting.ledger import Account, Ledger
from holdfast_metanode.state.change import Change
from holdfast_proto import command_pb2 as records

_EXEMPT = frozenset(
    (
        # These check the limits for each item, so that one refused item does not undo the others.
        "publish_events",
        "reencode_slices",
        "write_files",
        # These free up room, at the latest once garbage is collected.
        "collect_garbage",
        "delete_offsets",
        "delete_records",
        "delete_role",
        "delete_space",
        "delete_tenant",
        "compact_segments",
        "delete_topic",
        "delete_trigger",
        "delete_volume",
        "merge_segments",
        "release_copies",
        "revoke_access_key",
        "revoke_old_keys",
        # Auditing and recovery must work even if a tenant is over its limits.
        "append_audit",
        "change_audit",
        "change_leases",
        "note_key_uses",
        "recovery",
        "rewind_time",
    )
)
_WITH_MARGIN = ("assume_role", "rollback_volume")
"""Commands that add little metadata, and are allowed to exceed a tenant's limit by a margin. A role
needs `assume_role` even to read or delete, and a rollback may free a lot of space."""
_LIMITED_AT_SITES = ("begin_import", "import_rows", "lease_slices")
"""The site commands that check a tenant's limits. The others must work even beyond the limits."""


def is_held_to_limits(command: records.Command) -> bool:
    """Returns whether `command` runs in `within_limits`, which is the default for new kinds."""
    name = command.WhichOneof("operation")
    if name == "change_sites":
        return command.change_sites.WhichOneof("command") in _LIMITED_AT_SITES
    # Only new settings or a new redundancy can add rows. Changing a numeric limit cannot.
    if name == "update_volume":
        request = command.update_volume.request
        return request.HasField("settings") or bool(request.redundancy)
    if name == "update_topic":
        update = command.update_topic.request
        return bool(update.properties or update.redundancy)
    return name not in _EXEMPT


@contextmanager
def within_limits(change: Change, ledger: Ledger, operation: str) -> Iterator[None]:
    """Undoes the block's changes and raises QuotaExceeded if they exceed a tenant's limits."""
    failure = None
    with change.savepoint():
        try:
            yield
        except HoldfastError as error:
            # A command that fails may have changes to keep, such as the recall of a read lease.
            failure = error
        else:
            _check_growth(change, ledger, may_use_margin=operation in _WITH_MARGIN)
    if failure is not None:
        raise failure


def _check_growth(change: Change, ledger: Ledger, *, may_use_margin: bool) -> None:
    for tenant_number, growth in ledger.settle().items():
        try:
            allowance = change.allowance(tenant_number)
        except NotFound:
            continue
        is_beyond = allowance.is_overdrawn() if may_use_margin else allowance.is_full()
        if growth.metadata_bytes > 0 and is_beyond:
            raise allowance.refusal()
        # The account already includes the growth, so subtract it before checking for room.
        if growth.stored_bytes > 0:
            allowance.check_storage(Account(0, -growth.stored_bytes), growth.stored_bytes)
