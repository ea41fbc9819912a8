"""Links a topic to its table, and lets one gateway at a time claim the work of filling it.

A claim only avoids wasted work. Correctness comes from the topic offsets that the table stores,
which prevent a record from being written twice.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from holdfast_kvstore.errors import FailedPrecondition, HoldfastError, InvalidArgument
from holdfast_kvstore.functions import used_offsets
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.streams.settings import settings_of, table_path
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.tenants.access_keys import add_key, retire
from holdfast_metanode.state import access
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.streams import table_progress, topics
from holdfast_metanode.state.streams.log import TopicLog
from holdfast_proto import command_pb2 as records
from holdfast_proto import streams_pb2 as pb

_CLAIM_MS = 30_000
"""How long a claim lasts without a report, before another gateway may take over."""
_RETRY_MS, _RETRY_MS_MAX = 5000, 160_000
_RECOUNT_MS = 60_000
"""How often the error rows of an up-to-date table are counted, since users may delete them."""
_FAILURES_MAX = 32
_PROBLEM_CHARACTERS_MAX = 1000


def check_update(topic: pb.TopicRecord, request: pb.TopicRequest) -> None:
    """Raises unless a request fits the table that a topic has so far."""
    old, new = settings_of(topic), request.settings
    table = new.table if new.HasField("table") else old.table
    if request.reparse_table and not table:
        raise FailedPrecondition(f"topic {topic.name!r} has no table")
    if table and table == old.table and new.table_mode not in ("", old.table_mode):
        raise InvalidArgument(
            f"table {table} is written in the mode {old.table_mode!r}: to change table_mode, also "
            "set table to the name of a new table",
            reason=Reason.INVALID_SETTING,
        )


@contextmanager
def adding_key(change: Change, command: records.TopicCommand) -> Iterator[None]:
    """Adds the access key for a request's table, and revokes it if the `with` block fails. Raises
    InvalidArgument or QuotaExceeded."""
    tenant_number, key_id = command.principal.tenant_number, command.table_key.info.id
    if name := command.request.settings.table:
        volume = table_path(name)[0]
        if catalog.find_volume(change.reader, tenant_number, volume) is None:
            raise InvalidArgument(
                f"volume {volume!r}, which is to hold the table, does not exist",
                reason=Reason.INVALID_SETTING,
            )
        note = change.audit_note
        add_key(change, command.table_key)
        change.audit_note = f"{note} table={name} key={key_id}".lstrip()
    try:
        yield
    except HoldfastError:
        _revoke(change, tenant_number, key_id)
        raise


def _revoke(change: Change, tenant_number: int, key_id: str) -> None:
    if access.stored_access_key(change.reader, key_id) is not None:
        tenant = change.tenant_of_number(tenant_number)
        retire(change, tenant, key_id, is_revoked=True)
        change.put_tenant(tenant)


def set_table(change: Change, log: TopicLog, command: records.TopicCommand, before: str) -> None:
    """Applies a topic's new table settings. `before` is the name of its previous table."""
    topic = log.topic
    if command.request.settings.HasField("table"):
        end_table(change, topic)
        if topic.settings.table != before:
            topic.ClearField("table_progress")
            for number in range(topic.partitions):
                log.partition(number).table_offset = 0
    if topic.settings.table:
        progress = topic.table_progress
        progress.access_key = command.table_key.info.id or progress.access_key
        progress.problem, progress.failures = "", 0
        if command.request.reparse_table:
            last_ms = max(progress.reparse_at_ms, progress.reparsed_at_ms)
            progress.reparse_at_ms = max(change.now_ms, last_ms + 1)
        _measure_lag(change, log)
        table_progress.queue_at(change.writer, topic, change.now_ms)


def end_table(change: Change, topic: pb.TopicRecord) -> None:
    """Takes a topic's table off the queue, and revokes its key."""
    if key_id := topic.table_progress.access_key:
        table_progress.queue_at(change.writer, topic, 0)
        _revoke(change, topic.tenant_number, key_id)


@declare("claim_table")
def claim_table(change: Change, claim: pb.TableClaim) -> records.Result:
    """Claims and returns the topic whose table has waited longest for an update."""
    topic = table_progress.first_due(change.reader, change.now_ms, claim.is_new_writer)
    if topic is None:
        return records.Result()
    topic.has_new_table_writer |= claim.is_new_writer
    table_progress.queue_at(change.writer, topic, change.now_ms + _CLAIM_MS)
    topics.put_topic(change.writer, topic)
    return records.Result(topic=topic)


@declare("report_table")
def report_table(change: Change, report: pb.TableReport) -> records.Result:
    """Records a table's progress, and queues the table again unless it is up to date."""
    topic, now_ms = topics.topic_of_id(change.reader, report.topic), change.now_ms
    if topic is None or not topic.settings.table:
        return records.Result()
    progress, log = topic.table_progress, TopicLog.of(change, topic, grace_ms=0)
    if report.access_key != progress.access_key:
        return records.Result()
    for number, offset in enumerate(report.offsets[: topic.partitions]):
        partition = log.partition(number)
        if offset != partition.table_offset:
            partition.table_offset = min(offset, partition.end_offset)
            progress.failures = 0  # One unreadable partition must not delay the others.
            log.trim_by(number, now_ms)
            log.compact_by(number, now_ms)
    _note_outcome(progress, report)
    _measure_lag(change, log)
    progress.failures = min(progress.failures + 1, _FAILURES_MAX) if report.problem else 0
    # The pass may have missed what has made the table due again since its claim.
    is_due = change.rules().tracks_error_rows and 0 < progress.due_ms <= now_ms
    due_ms = 0
    if report.problem:
        due_ms = now_ms + min(_RETRY_MS << progress.failures - 1, _RETRY_MS_MAX)
    elif is_due or progress.activity or progress.reparse_at_ms:
        due_ms = now_ms
    elif progress.behind_since_ms:
        due_ms = max(now_ms, progress.behind_since_ms + settings_of(topic).table_interval_ms)
    is_idle = not due_ms and progress.error_rows > 0
    table_progress.queue_at(change.writer, topic, now_ms + _RECOUNT_MS if is_idle else due_ms)
    progress.is_idle = is_idle
    log.save()
    return records.Result()


def _note_outcome(progress: pb.TableProgress, report: pb.TableReport) -> None:
    progress.problem = report.problem[:_PROBLEM_CHARACTERS_MAX]
    progress.activity = report.activity[:_PROBLEM_CHARACTERS_MAX]
    if report.HasField("error_rows"):
        progress.error_rows = report.error_rows
        progress.error_example = report.error_example[:_PROBLEM_CHARACTERS_MAX]
    if 0 < progress.reparse_at_ms == report.reparsed_at_ms:
        progress.reparse_at_ms, progress.reparsed_at_ms = 0, report.reparsed_at_ms


def _measure_lag(change: Change, log: TopicLog) -> None:
    topic, times_ms = log.topic, []
    progress = topic.table_progress
    progress.lag_records = 0
    for number in range(topic.partitions):
        partition = log.partition(number)
        offset = max(partition.table_offset, partition.start_offset)
        if offset < partition.end_offset and (
            first := next(topics.segments(change.reader, topic.id, number, offset), None)
        ):
            progress.lag_records += used_offsets(
                offset, partition.end_offset, partition.restore_gaps
            )
            times_ms.append(first.first_appended_at_ms)
    progress.behind_since_ms = min(times_ms, default=0)
