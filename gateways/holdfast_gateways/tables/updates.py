"""Applies a commit to a table's metadata.

pyiceberg does the work. It expects its own client, so this module adapts what other clients send,
following Iceberg's Java implementation.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from pyiceberg.exceptions import CommitFailedException, ValidationError
from pyiceberg.schema import Schema
from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata, TableMetadataV1
from pyiceberg.table.refs import SnapshotRefType

from holdfast.errors import InvalidArgument
from holdfast_gateways.tables.properties import SNAPSHOTS_MAX, outgrows_default_count, storable

_ADDED: dict[type, tuple[str, str, str]] = {
    u.AddSchemaUpdate: ("schema_", "schemas", "schema_id"),
    u.AddPartitionSpecUpdate: ("spec", "partition_specs", "spec_id"),
    u.AddSortOrderUpdate: ("sort_order", "sort_orders", "order_id"),
}
"""For each update that adds an item: its field, the metadata's list, and the item's id field."""
_SELECTED: dict[type, tuple[str, str]] = {
    u.SetCurrentSchemaUpdate: ("schema_id", "schemas"),
    u.SetDefaultSpecUpdate: ("spec_id", "partition_specs"),
    u.SetDefaultSortOrderUpdate: ("sort_order_id", "sort_orders"),
}
_CONFLICTS = {
    "assert-create": "table already exists",
    "assert-table-uuid": "UUID does not match",
    "assert-current-schema-id": "current schema changed",
    "assert-last-assigned-field-id": "last assigned field id changed",
    "assert-last-assigned-partition-id": "last assigned partition id changed",
    "assert-default-spec-id": "default partition spec changed",
    "assert-default-sort-order-id": "default sort order changed",
}
"""The messages for failed requirements in Java's wording, which its tests and users search for."""
_RETENTION = ("min_snapshots_to_keep", "max_snapshot_age_ms", "max_ref_age_ms")


def check_requirements(base: TableMetadata | None, required: Iterable[u.TableRequirement]) -> None:
    """Raises CommitFailedException unless all requirements hold."""
    for one in required:
        if isinstance(one, u.AssertRefSnapshotId) and base is not None:
            # pyiceberg would refuse to start a branch in an empty table.
            ref = base.refs.get(one.ref)
            if (found := ref and ref.snapshot_id) != one.snapshot_id:
                change = "was created concurrently" if one.snapshot_id is None else "has changed"
                raise CommitFailedException(
                    f"Requirement failed: branch {one.ref} {change}: expected id "
                    f"{one.snapshot_id} != {found}"
                )
            continue
        try:
            one.validate(base)
        except CommitFailedException as error:
            cause = _CONFLICTS.get(one.type, "the table has changed")
            detail = str(error).removeprefix("Requirement failed: ")
            raise CommitFailedException(f"Requirement failed: {cause} ({detail})") from None


def updated(
    base: TableMetadata | None, base_location: str | None, updates: Sequence[u.TableUpdate]
) -> TableMetadata:
    """Returns the new metadata. Raises InvalidArgument and CommitFailedException."""
    start = base or TableMetadataV1.model_construct(last_column_id=-1, schema=Schema())
    adapted = tuple(_tolerant(start, _renumbered(start, _completed(start, updates))))
    try:
        new = u.update_table_metadata(start, adapted, base is None, base_location)
    except (ValueError, LookupError, AttributeError, StopIteration, ValidationError) as error:
        raise InvalidArgument(f"the commit cannot be applied to the table: {error}") from None
    named = {name for it in adapted if isinstance(it, u.SetPropertiesUpdate) for name in it.updates}
    if base is not None and SNAPSHOTS_MAX not in named and outgrows_default_count(base, new):
        others = {name: it for name, it in new.properties.items() if name != SNAPSHOTS_MAX}
        new = new.model_copy(update={"properties": others})
    # A commit that replaces the table may have begun before other commits. It must not lower the
    # last sequence number.
    last = getattr(start, "last_sequence_number", 0)
    if last > getattr(new, "last_sequence_number", 0):
        return new.model_copy(update={"last_sequence_number": last})
    return new


def _completed(base: TableMetadata, updates: Iterable[Any]) -> Iterator[Any]:
    """Completes the updates as a Java client would before it sends them. pyiceberg does not."""
    added = set()
    for update in updates:
        match update:
            case u.AddSnapshotUpdate():
                added.add(update.snapshot.snapshot_id)
            case u.SetPropertiesUpdate(updates=wanted):
                yield u.SetPropertiesUpdate(updates=storable(wanted, base.properties))
                if version := wanted.get("format-version"):
                    yield u.UpgradeFormatVersionUpdate.model_validate({"format-version": version})
                continue
            case u.SetSnapshotRefUpdate(type=SnapshotRefType.BRANCH) if (
                update.snapshot_id in added
                and update.ref_name in base.refs
                and not any(getattr(update, field) for field in _RETENTION)
            ):  # A write to a branch keeps its retention.
                ref = base.refs[update.ref_name]
                yield update.model_copy(update={it: getattr(ref, it) for it in _RETENTION})
                continue
        yield update


def _renumbered(base: TableMetadata, updates: Iterable[Any]) -> Iterator[Any]:
    """Adjusts the ids of added schemas, partition specs and sort orders. One that the table already
    has keeps its existing id. One whose id is taken gets a new id."""
    known = {name: list(getattr(base, name)) for _, name, _ in _ADDED.values()}
    last_added: dict[str, int] = {}
    for update in updates:
        if type(update) in _ADDED:
            field, name, id_field = _ADDED[type(update)]
            item = getattr(update, field)
            ids = [getattr(one, id_field) for one in known[name]]
            contents = [one.model_dump(exclude={id_field}) for one in known[name]]
            if (content := item.model_dump(exclude={id_field})) in contents:
                last_added[name] = ids[contents.index(content)]
                continue
            if getattr(item, id_field) in ids:
                item = item.model_copy(update={id_field: max(ids) + 1})
            known[name].append(item)
            last_added[name] = getattr(item, id_field)
            yield update.model_copy(update={field: item})
        elif type(update) in _SELECTED and getattr(update, _SELECTED[type(update)][0]) == -1:
            field, name = _SELECTED[type(update)]
            yield update.model_copy(update={field: last_added.get(name, -1)})
        else:
            yield update


def _tolerant(base: TableMetadata, updates: Iterable[Any]) -> Iterator[u.TableUpdate]:
    """Skips the updates that remove something which another writer has already removed."""
    properties = set(base.properties)
    snapshots = {snapshot.snapshot_id for snapshot in base.snapshots}
    statistics = {file.snapshot_id for file in base.statistics}
    for update in updates:
        match update:
            case u.SetPropertiesUpdate():
                properties |= update.updates.keys()
            case u.SetStatisticsUpdate():
                statistics.add(update.statistics.snapshot_id)
            case u.AddSnapshotUpdate(snapshot=new):
                snapshots.add(new.snapshot_id)
                # A concurrent commit to another branch may have used this sequence number.
                number, last = new.sequence_number or 0, getattr(base, "last_sequence_number", 0)
                if new.parent_snapshot_id is not None and 0 < number <= last:
                    raise CommitFailedException(f"Sequence number {number} is taken")
            case u.RemovePropertiesUpdate():
                yield u.RemovePropertiesUpdate(removals=list(properties & {*update.removals}))
                properties -= {*update.removals}
                continue
            case u.RemoveSnapshotsUpdate():
                present = list(snapshots & {*update.snapshot_ids})
                yield u.RemoveSnapshotsUpdate.model_validate({"snapshot-ids": present})
                snapshots -= {*update.snapshot_ids}
                statistics -= {*update.snapshot_ids}
                continue
            case u.RemoveStatisticsUpdate() if update.snapshot_id not in statistics:
                continue
        yield update
