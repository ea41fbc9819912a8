"""The names and properties by which all parts of Holdfast recognize a topic's table."""

from __future__ import annotations

import re
from collections.abc import Iterable

from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Snapshot

PREFIX = "_record_"
"""The columns that describe the record itself have names that start with this."""
TOPIC, PARTITION, OFFSET = f"{PREFIX}topic", f"{PREFIX}partition", f"{PREFIX}offset"
TIMESTAMP, KEY, HEADERS = f"{PREFIX}timestamp", f"{PREFIX}key", f"{PREFIX}headers"
VALUE, ERROR = f"{PREFIX}value", f"{PREFIX}error"
MISFITS, EXTRA = f"{PREFIX}misfits", f"{PREFIX}extra"

JSON_FIELDS = "holdfast.json-fields"
"""The property with the ids of the string fields that hold JSON text. It keeps the ids of dropped
fields, because earlier snapshots have them."""
WRITTEN_FOR = "holdfast.topic"
"""The summary key that names the topic whose pass has committed a snapshot."""

PUT, DELETE, TRUNCATE, KEEP, SKIP = range(5)
"""What a record does to an upserted table. KEEP only adds an error row, and SKIP does nothing."""
UNAPPLIED = "the change was not applied: "
"""The start of such a row's error. It is not the row of its key, and nothing replaces it."""
HAS_FRAMED_KEYS = "has-framed-keys"
"""The note in the offsets' property of whether an upserted table reads its keys with a registry."""
HAS_MARKERS = "has-markers"
"""The note there that some records have kept the previous value of a field."""

_OFFSETS = re.compile(r"holdfast\.topic\.(.+)\.offsets")


def offsets_property(topic: str) -> str:
    """Returns the name of the property that says which of a topic's records a table has."""
    return f"holdfast.topic.{topic}.offsets"


def topics_of(metadata: TableMetadata) -> list[str]:
    """Returns the names of the topics that have written to a table."""
    return [it[1] for it in map(_OFFSETS.fullmatch, metadata.properties) if it]


def is_pass(snapshot: Snapshot) -> bool:
    """Returns whether a snapshot is marked as a pass's. Those of 0.4.0 are not."""
    return snapshot.summary is not None and snapshot.summary[WRITTEN_FOR] is not None


def field_ids(metadata: TableMetadata, name: str) -> set[int]:
    """Returns the ids that a property lists."""
    return set(map(int, re.findall("[0-9]{1,10}", metadata.properties.get(name, ""))))


def listed(ids: Iterable[int]) -> str:
    """Returns the value of a property that lists these ids."""
    return ",".join(map(str, sorted(ids)))
