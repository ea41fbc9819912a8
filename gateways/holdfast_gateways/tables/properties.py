"""The table properties that the catalog checks and honours; see docs/reference/tables.md."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from contextlib import suppress

from pyiceberg.schema import Schema
from pyiceberg.table.metadata import TableMetadata

from holdfast.errors import InvalidArgument
from holdfast_gateways.tables.file_io import VolumeFileIO

GC_ENABLED = "gc.enabled"
METADATA_CODEC = "write.metadata.compression-codec"
TARGET_FILE_BYTES = "write.target-file-size-bytes"
GROUP_ROWS = "write.parquet.row-group-limit"
GROUP_BYTES = "write.parquet.row-group-size-bytes"
SNAPSHOT_AGE_MS = "history.expire.max-snapshot-age-ms"
SNAPSHOTS_KEPT = "history.expire.min-snapshots-to-keep"
REF_AGE_MS = "history.expire.max-ref-age-ms"
MERGE_ENABLED = "commit.manifest-merge.enabled"
MERGE_COUNT = "commit.manifest.min-count-to-merge"
SNAPSHOTS_MAX = "holdfast.history.max-snapshots"
MAINTENANCE_ENABLED = "holdfast.maintenance.enabled"
ORPHAN_AGE_MS = "holdfast.maintenance.orphan-age-ms"
SOURCE_FOLDERS = "holdfast.source-folders"

DAY_MS = 86_400_000
_OF_NEW_TABLES = {"write.parquet.compression-codec": "zstd", SNAPSHOT_AGE_MS: str(5 * DAY_MS)}
"""Iceberg's default properties, which are stored when a table is created. A table that lacks them
keeps its whole history."""
_SNAPSHOTS_OF_NEW_TABLES = 1000
_RESERVED = {
    "format-version",
    "uuid",
    "snapshot-count",
    "current-snapshot-id",
    "current-snapshot-summary",
    "current-snapshot-timestamp-ms",
    "current-schema",
    "default-partition-spec",
    "default-sort-order",
}
_COLUMN_METRICS = "write.metadata.metrics.column."
_NUMBER = (r"\+?[0-9]{1,19}", "a whole number that is not negative")
_BOOLEAN = ("true|false", "true or false")
_FORMS = {
    "format-version": ("[0-9]", "1 or 2"),
    SOURCE_FOLDERS: (r"[^/,][^,]*(,[^/,][^,]*){0,31}", "up to 32 paths, as in raw/,old.parquet"),
    METADATA_CODEC: ("none|gzip", "none or gzip"),
    "write.metadata.previous-versions-max": ("[-+]?[0-9]{1,10}", "a whole number"),
    **dict.fromkeys([GC_ENABLED, MAINTENANCE_ENABLED, MERGE_ENABLED], _BOOLEAN),
    "write.metadata.delete-after-commit.enabled": _BOOLEAN,
    **dict.fromkeys([SNAPSHOT_AGE_MS, SNAPSHOTS_KEPT, REF_AGE_MS, ORPHAN_AGE_MS], _NUMBER),
    **dict.fromkeys(
        [TARGET_FILE_BYTES, GROUP_ROWS, GROUP_BYTES, MERGE_COUNT, SNAPSHOTS_MAX], _NUMBER
    ),
    **{
        f"commit.retry.{name}": _NUMBER
        for name in ("num-retries", "min-wait-ms", "max-wait-ms", "total-timeout-ms")
    },
    **dict.fromkeys(
        ["encryption.key-id", "encryption.data-key-length"],
        ("(?!)", "left out, because it needs format version 3"),
    ),
}
"""For each checked property, a pattern of valid values and a description for the error message."""


def storable(wanted: Mapping[str, str], stored: Mapping[str, str]) -> dict[str, str]:
    """Returns properties without the reserved ones. Raises InvalidArgument for a bad new value."""
    for name, value in wanted.items():
        if name in _FORMS and stored.get(name) != value:
            _check(name, value)
    return {name: value for name, value in wanted.items() if name not in _RESERVED}


def of_new_table(wanted: Mapping[str, str], schema: Schema) -> dict[str, str]:
    """Returns properties with their defaults and the format version. Raises InvalidArgument."""
    for name in wanted:
        column = name.removeprefix(_COLUMN_METRICS)
        if column != name and column not in schema.column_names:
            raise InvalidArgument(f"the table property {name} names no column of the table")
    version = {"format-version": wanted.get("format-version", "2")}
    # A table with its own retention time gets no default limit on the number of snapshots, because
    # that limit could expire them earlier.
    count = {} if SNAPSHOT_AGE_MS in wanted else {SNAPSHOTS_MAX: str(_SNAPSHOTS_OF_NEW_TABLES)}
    return _OF_NEW_TABLES | count | storable(wanted, {}) | version


def outgrows_default_count(old: TableMetadata, new: TableMetadata) -> bool:
    """Returns whether a commit sets a longer retention time while the table still has the default
    limit on the number of snapshots, which would expire them too early."""
    return (
        old.properties.get(SNAPSHOTS_MAX) == str(_SNAPSHOTS_OF_NEW_TABLES)
        and old.properties.get(SNAPSHOT_AGE_MS) != new.properties.get(SNAPSHOT_AGE_MS)
        and number(new, SNAPSHOT_AGE_MS, math.inf) > 5 * DAY_MS
    )


def flag(metadata: TableMetadata, name: str, default: bool) -> bool:
    """Returns a property that is true or false. As in Java, any other value is false."""
    return metadata.properties.get(name, str(default)).lower() == "true"


def number(metadata: TableMetadata, name: str, default: float) -> float:
    """Returns a numeric property. Raises InvalidArgument if a stored value is no number."""
    if (value := metadata.properties.get(name)) is None:
        return default
    _check(name, value)
    return int(value)


def is_tidied(metadata: TableMetadata) -> bool:
    """Returns whether the table allows automatic expiry of snapshots and deletion of files."""
    return flag(metadata, GC_ENABLED, True) and flag(metadata, MAINTENANCE_ENABLED, True)


def folder_of(metadata: TableMetadata, io: VolumeFileIO, kind: str) -> str:
    """Returns the path for new files of the kind "data" or "metadata", always in the location."""
    directory = io.path_of(metadata.location.rstrip("/"))
    with suppress(InvalidArgument):
        chosen = io.path_of(metadata.properties.get(f"write.{kind}.path", "").rstrip("/"))
        if f"{chosen}/".startswith(f"{directory}/"):
            return chosen
    return f"{directory}/{kind}"


def may_have_outside_files(metadata: TableMetadata) -> bool:
    """Returns whether the table may have files outside its location. The signs are a custom write
    path, or the name mapping that is set when existing files are added."""
    signs = {"schema.name-mapping.default", "write.data.path", "write.metadata.path"}
    return not signs.isdisjoint(metadata.properties)


def _check(name: str, value: str) -> None:
    pattern, description = _FORMS[name]
    if not re.fullmatch(pattern, str(value), re.IGNORECASE):
        raise InvalidArgument(
            f"the table property {name} is {str(value)[:80]!r}, and must be {description}"
        )
