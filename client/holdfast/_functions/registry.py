"""A tenant's functions. Each is made of a trigger, two topics and a consumer group."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass

from holdfast._functions.declaration import check_function_name
from holdfast._functions.triggers import Trigger, Triggers
from holdfast._streams.consumer import size_of
from holdfast._streams.streams import Streams
from holdfast._streams.topic import Topic
from holdfast._streams.values import TopicInfo
from holdfast.errors import Corrupt, HoldfastError, InvalidArgument, NotFound, PermissionDenied
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.functions import (
    FUNCTION_PROPERTY,
    SOURCE_PROPERTY,
    Progress,
    first_progress,
    used_offsets,
)
from holdfast_kvstore.streams.records import Record, decode_batches

HOPS_HEADER = "holdfast-hops"
ERROR_HEADER = "holdfast-error"
REPLAYED_HEADER = "holdfast-replayed"
"""The header that marks a replayed event. Its value is the id of the original event."""
ID_HEADER = "holdfast-id"
_REPLAYED_TOGETHER_BYTES = 1 << 20
_DEAD_LETTER_BYTES_MAX = 16 << 20
_ERROR_BYTES_MAX = 4096


def resource_name(function: str) -> str:
    """Returns the name of a function's trigger, of its topic, and of its consumer group."""
    check_function_name(function)
    return f"fn.{function}"


def dead_letter_topic(function: str) -> str:
    """Returns the name of the topic for the events that a function has failed on."""
    return f"{resource_name(function)}.dead"


@dataclass(frozen=True, slots=True)
class FunctionInfo:
    """The state of one function."""

    name: str
    source: str
    """A description of where the function's events come from."""
    lag: int
    """The number of unfinished events, plus the changes that the trigger has not examined yet."""
    failures: int
    """The number of dead letters that have not been replayed."""
    last_error: str
    """The error of the newest dead letter."""
    problem: str
    """Why the function gets no new events or is losing some. Empty if there is no problem."""
    lost: int = 0
    """The number of events that the topic dropped before a worker got them, since registration."""


class Functions:
    """`cluster.functions`: the functions that `holdfast function run` has registered."""

    def __init__(self, streams: Streams, triggers: Triggers) -> None:
        self._streams = streams
        self._triggers = triggers

    def list(self) -> list[FunctionInfo]:
        """Returns the functions whose topics this client's key may read, sorted by name."""
        # Read the triggers before the topics. Otherwise an event that a trigger publishes between
        # the two reads would be missing from the lag.
        triggers = {trigger.name: trigger for trigger in self._triggers.list()}
        found = []
        for topic in self._streams.describe_all():
            name = topic.properties.get(FUNCTION_PROPERTY)
            if topic.name == f"fn.{name}":
                with contextlib.suppress(NotFound, PermissionDenied, InvalidArgument):
                    found.append(self._info(str(name), triggers.get(topic.name)))
        return found

    def replay(self, name: str, *, since_ms: int | None = None) -> int:
        """Queues events again, after any waiting events, and returns how many it queued.

        Args:
            name: The function.
            since_ms: Replay all events that are kept from this Unix time on. By default, the dead
                letters are replayed, and removed from their topic.
        """
        inbox = self._describe(name)
        if since_ms is not None:
            check_integer("since_ms", since_ms, 0, 2**63 - 1)
            topics = [inbox, *map(self._streams.describe, source_topics(inbox))]
            return sum(self._copy(self._records_since(it, since_ms), inbox) for it in topics)
        dead, count = Topic(self._streams, self._streams.describe(dead_letter_topic(name))), 0
        for held in dead.describe().ranges:
            records = dead.read(held.partition, held.start_offset, held.end_offset)
            count += self._copy(records, inbox)
            dead.delete_records(held.partition, held.end_offset)
        return count

    def backfill(self, name: str) -> None:
        """Delivers a "put" event for each existing file that the function's filter selects."""
        self._describe(name)
        self._triggers.backfill(resource_name(name))

    def delete(self, name: str) -> None:
        """Deletes a function with its waiting events and dead letters. Its workers then exit."""
        inbox = self._describe(name)
        with contextlib.suppress(NotFound):
            self._triggers.delete(inbox.name)
        with contextlib.suppress(NotFound):
            self._streams.delete(dead_letter_topic(name))
        with contextlib.suppress(NotFound):
            self._streams.delete_group(inbox.name)
        self._streams.delete(inbox.name)

    def _describe(self, name: str) -> TopicInfo:
        with contextlib.suppress(NotFound):
            inbox = self._streams.describe(resource_name(name))
            if inbox.properties.get(FUNCTION_PROPERTY) == name:
                return inbox
        raise NotFound(f"function {name!r} does not exist: see `holdfast function list`")

    def _info(self, name: str, trigger: Trigger | None) -> FunctionInfo:
        topics = [inbox := self._describe(name)]
        source, problem, lag = "", "", 0
        if sources := source_topics(inbox):
            source = f"topic {sources[0]}"
            try:
                topics.append(self._streams.describe(sources[0]))
            except NotFound as error:
                problem = error.message
        elif trigger is None:
            problem = "its trigger or volume was deleted, or this key may not see it"
        else:
            source, problem = trigger.source, trigger.problem
            lag = trigger.backlog + trigger.is_scanning
        # Read the committed offsets after the topics. Otherwise an event that is handled and then
        # dropped between the two reads would count as lost.
        offsets = self._streams.committed(inbox.name)
        progress = {(it.topic, it.partition): Progress.of(it.offset, it.metadata) for it in offsets}
        lost = unpassed = 0
        for topic in topics:
            for held in topic.ranges:
                first = first_progress(inbox.properties, held.start_offset)
                done = progress.get((topic.name, held.partition), first)
                position = max(held.start_offset, done.offset)
                lag += used_offsets(position, held.end_offset, held.restore_gaps)
                if topic is not inbox:
                    lost += done.lost_before(held.start_offset, held.restore_gaps)
                    unpassed += used_offsets(done.offset, held.start_offset, held.restore_gaps)
        if unpassed:
            problem = (
                f"its topic has dropped {unpassed} of its waiting events: start more workers, or "
                "raise the topic's retention"
            )
        return FunctionInfo(name, source, lag, *self._failures(name), problem, lost)

    def _failures(self, name: str) -> tuple[int, str]:
        """Returns the number of dead letters, and the error of the newest one. It decodes only one
        record of limited size, because the console calls it on data that tenants control."""
        held = self._streams.describe(dead := dead_letter_topic(name)).ranges[0]
        if not (count := used_offsets(held.start_offset, held.end_offset, held.restore_gaps)):
            return 0, ""
        (fetched,) = self._streams.fetch([(dead, 0, held.end_offset - 1, 1)])
        if isinstance(fetched, PermissionDenied):
            raise fetched
        if isinstance(fetched, HoldfastError):
            return count, f"cannot read the newest dead letter: {fetched}"
        try:
            letters = decode_batches(fetched.data, expanded_bytes_max=_DEAD_LETTER_BYTES_MAX)
            error = dict(next(letters, Record(None)).headers).get(ERROR_HEADER) or b""
        except Corrupt as damage:
            return count, f"cannot read the newest dead letter: {damage}"
        return count, error[:_ERROR_BYTES_MAX].decode(errors="replace")

    def _records_since(self, info: TopicInfo, since_ms: int) -> Iterator[Record]:
        topic = Topic(self._streams, info)
        for held in info.ranges:
            if (found := topic.offset_for_time(held.partition, since_ms)) is None:
                continue
            for record in topic.read(held.partition, found[0], held.end_offset):
                if REPLAYED_HEADER not in dict(record.headers):
                    origin = f"{info.name}/{held.partition}/{record.offset}".encode()
                    yield record._replace(headers=[*record.headers, (ID_HEADER, origin)])

    def _copy(self, records: Iterator[Record], inbox: TopicInfo) -> int:
        topic, count = Topic(self._streams, inbox), 0
        some, nbytes = [], 0
        for record in records:
            some.append(_replayed(record))
            if (nbytes := nbytes + size_of(record)) > _REPLAYED_TOGETHER_BYTES:
                count += len(topic.produce_many(some))
                some, nbytes = [], 0
        return count + len(topic.produce_many(some))


def source_topics(inbox: TopicInfo) -> list[str]:
    """Returns the source topic of a function as a list, which is empty if it has none."""
    return [source] if (source := inbox.properties.get(SOURCE_PROPERTY)) else []


def _replayed(record: Record) -> Record:
    origin = dict(record.headers).get(ID_HEADER)
    own = (ERROR_HEADER, ID_HEADER, REPLAYED_HEADER)
    headers = [header for header in record.headers if header[0] not in own]
    return Record(record.value, record.key, [*headers, (REPLAYED_HEADER, origin)])
