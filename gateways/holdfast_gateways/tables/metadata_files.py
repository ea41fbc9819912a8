"""Reads and encodes metadata files, so that a commit does not parse the history again."""

from __future__ import annotations

import zlib
from collections import deque
from contextlib import suppress

import structlog
from pyiceberg.exceptions import ValidationError
from pyiceberg.table.metadata import TableMetadata, TableMetadataUtil

from holdfast import Volume
from holdfast.errors import InvalidArgument, Unsupported
from holdfast_gateways.tables import properties
from holdfast_gateways.tables.history import within_size

METADATA_BYTES_MAX = 16 << 20
METADATA_SUFFIXES = (".metadata.json", ".metadata.json.gz")
_REMEMBERED_BYTES_MAX = 2 << 20
_RECENT: deque[tuple[bytes, TableMetadata]] = deque(maxlen=4)
"""A cache of parsed metadata. Its key is the file's whole content, so a caller gets a cached result
only after reading the file with its own access key."""
_LOG = structlog.get_logger("gateway")


def read_metadata(volume: Volume, path: str) -> TableMetadata:
    """Returns the content of a metadata file. Callers share it, and must not change it in place."""
    content = volume.get(path, length=METADATA_BYTES_MAX + 1)
    if content.startswith(b"\x1f\x8b"):
        with suppress(zlib.error):
            content = zlib.decompressobj(wbits=31).decompress(content, METADATA_BYTES_MAX + 1)
    if len(content) > METADATA_BYTES_MAX:
        raise InvalidArgument(f"{path} is larger than {METADATA_BYTES_MAX} bytes: expire snapshots")
    for known, metadata in tuple(_RECENT):
        if known == content:
            return metadata
    return _remembered(content, supported(_parsed(content, path)))


def encoded(new: TableMetadata, base: TableMetadata | None) -> tuple[bytes, TableMetadata]:
    """Encodes `new` as a metadata file within the size limit. Returns the content, and the metadata
    that it holds. Raises InvalidArgument."""
    content = new.model_dump_json().encode()
    may_expire = properties.flag(new, properties.GC_ENABLED, True)
    if len(content) > METADATA_BYTES_MAX and may_expire:
        count, new = len(new.snapshots), within_size(new, len(content), METADATA_BYTES_MAX)
        content = new.model_dump_json().encode()
        if len(content) <= METADATA_BYTES_MAX:
            expired = count - len(new.snapshots)
            _LOG.warning("expiring snapshots of a full table", table=new.location, count=expired)
    if len(content) > METADATA_BYTES_MAX:
        advice = "remove tags, branches, properties or schemas"
        if not may_expire:
            advice = f"expire snapshots, or set the table property {properties.GC_ENABLED} to true"
        raise InvalidArgument(
            f"the new metadata is larger than {METADATA_BYTES_MAX} bytes: {advice}"
        )
    # Parse the result, so that a table that cannot be loaded is never stored. The snapshots that
    # come from `base` were parsed before, and are skipped.
    loaded = set(map(id, base.snapshots if base else ()))
    added = [it for it in new.snapshots if id(it) not in loaded]
    rest = new.model_copy(update={"snapshots": added, "snapshot_log": []})
    parsed = _parsed(rest.model_dump_json().encode(), "the new metadata")
    history = {"snapshots": new.snapshots, "snapshot_log": new.snapshot_log}
    return content, _remembered(content, parsed.model_copy(update=history))


def supported(metadata: TableMetadata) -> TableMetadata:
    """Returns `metadata` unchanged. Raises Unsupported for a format version above 2."""
    if metadata.format_version > 2:
        raise Unsupported("the catalog supports Iceberg's format versions 1 and 2, but not 3")
    return metadata


def _parsed(content: bytes, what: str) -> TableMetadata:
    try:
        return TableMetadataUtil.parse_raw(content.decode("utf-8-sig"))
    except (ValueError, LookupError, TypeError, ValidationError) as error:
        raise InvalidArgument(f"{what} is not Iceberg table metadata: {error}"[:1000]) from None


def _remembered(content: bytes, metadata: TableMetadata) -> TableMetadata:
    if len(content) <= _REMEMBERED_BYTES_MAX:
        _RECENT.appendleft((content, metadata))
    return metadata
