"""The two arguments of a function: its event and its context."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from holdfast._cluster import Cluster
from holdfast._functions.registry import HOPS_HEADER, REPLAYED_HEADER
from holdfast_kvstore.triggers import CONTENT_TYPE, EVENT_TYPE_PREFIX

_HOPS_MAX = 2**31 - 1


@dataclass(frozen=True, slots=True)
class Event:
    """A change of a volume, a tick of a schedule, or any other record of a topic."""

    kind: str = "record"
    """The kind of change that a trigger reported, or "schedule", or "record"."""
    volume: str = ""
    path: str = ""
    """The changed path. In a delete, an empty path or a trailing "/" means a whole tree."""
    etag: str = ""
    """The ETag of the content after the change. The file may have changed again since."""
    size: int = 0
    id: str = ""
    """The event's identifier, which is the same in every delivery."""
    time_ms: int = 0
    hops: int = 0
    """The length of the chain of function calls that led to this event."""
    key: bytes | None = None
    value: bytes | None = None
    """The record's value. For a trigger's event, it is the CloudEvent as JSON."""
    headers: Sequence[tuple[str, bytes | None]] = ()

    def json(self) -> Any:
        """Returns the value, parsed as JSON."""
        return json.loads(self.value or b"null")


@dataclass(frozen=True, slots=True)
class FunctionContext:
    """The second argument of a function, which describes the call."""

    cluster: Cluster
    """A connection with the worker's key. It stays open between calls."""
    name: str
    """The name of the function."""
    attempt: int = 1
    """How many times this worker has called the function for the event, including this call. For a
    batch, it is the highest count among its events."""
    hops: int = 1
    """The `Event.hops` of the events that this call causes by writing or publishing."""

    def publish(self, topic: str, value: bytes | str, *, key: bytes | str | None = None) -> None:
        """Appends a record to a topic. Unlike other producers, it passes on the hop count."""
        headers = [(HOPS_HEADER, b"%d" % self.hops)]
        self.cluster.topic(topic).produce(value, key=key, headers=headers)


def parsed_event(record: Event) -> Event:
    """Fills in an event's fields from its record's headers and value. Ignores malformed ones."""
    headers = dict(record.headers)
    event = _unless_malformed(lambda: replace(record, hops=int(headers[HOPS_HEADER] or 0)), record)
    if headers.get(CONTENT_TYPE[0]) == CONTENT_TYPE[1]:
        event = _unless_malformed(lambda: _from_cloud_event(event), event)
    hops = 0 if REPLAYED_HEADER in headers else min(max(event.hops, 0), _HOPS_MAX)
    return replace(event, hops=hops)


def _from_cloud_event(record: Event) -> Event:
    fields = record.json()
    if not fields["type"].startswith(EVENT_TYPE_PREFIX):
        return record
    data = fields["data"]
    return replace(
        record,
        kind=fields["type"].removeprefix(EVENT_TYPE_PREFIX),
        volume=str(data.get("volume", "")),
        path=str(data.get("path", "")),
        etag=str(data.get("etag", "")),
        size=int(data.get("size", 0)),
        id=str(fields["id"]),
        time_ms=round(1000 * datetime.fromisoformat(fields["time"]).timestamp()),
        hops=int(fields["hops"]),
    )


def _unless_malformed(parse: Callable[[], Event], plain: Event) -> Event:
    try:
        return parse()
    except (AttributeError, KeyError, OverflowError, RecursionError, TypeError, ValueError):
        return plain
