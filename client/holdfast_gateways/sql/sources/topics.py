"""A topic as a table."""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa

from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import Bound, Source
from holdfast_gateways.sql.sources.system import Rows, _values, allowed, row_source

TOPIC = pa.schema(
    [
        ("partition", pa.int32()),
        ("offset", pa.int64()),
        ("timestamp", pa.timestamp("ms", "UTC")),
        ("key", pa.binary()),
        ("value", pa.binary()),
        ("headers", pa.list_(pa.struct([("key", pa.string()), ("value", pa.binary())]))),
    ]
)


def topic_source(scope: Scope, name: str) -> Source:
    """Returns the records that a topic has now."""
    topic = scope.cluster.topic(name)
    ranges = topic.describe().ranges

    def rows(bounds: Sequence[Bound]) -> Rows:
        listed = _values(bounds, "offset", "in")
        lowest = [*_values(bounds, "offset", ">", ">="), *map(min, listed)]
        highest = [*_values(bounds, "offset", "<", "<="), *map(max, listed)]
        for each in ranges:
            start = max([each.start_offset, *lowest])
            end = min([each.end_offset - 1, *highest]) + 1
            if start < end and allowed(bounds, "partition", each.partition):
                for record in topic.read(each.partition, start, end):
                    yield record._asdict() | {"timestamp": record.timestamp_ms}

    return row_source(scope, TOPIC, rows)
