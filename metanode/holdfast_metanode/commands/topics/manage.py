"""Creates, changes and deletes topics, rewrites their segments, and deletes records and offsets."""

from __future__ import annotations

from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.errors import AlreadyExists, Expired, InvalidArgument, QuotaExceeded
from holdfast_kvstore.objects import extents
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.slices import STANDARD_CLASSES
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.security.audit import strictness
from holdfast_kvstore.streams import limits, settings
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.topics import topic_tables
from holdfast_metanode.commands.volumes import pools
from holdfast_metanode.commands.volumes.reencode import change_redundancy
from holdfast_metanode.commands.volumes.requests import set_audit_level
from holdfast_metanode.state import tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.layers import next_id
from holdfast_metanode.state.namespace.slice_copies import describe_reencoding
from holdfast_metanode.state.namespace.slices import Slices
from holdfast_metanode.state.recovery import first_position
from holdfast_metanode.state.streams import offsets, topics
from holdfast_metanode.state.streams.log import TopicLog
from holdfast_proto import command_pb2 as records
from holdfast_proto import streams_pb2 as pb


@declare("create_topic")
def create(change: Change, command: records.TopicCommand) -> records.Result:
    """Creates a topic. With `exist_ok`, returns the topic of that name if there is one."""
    caller, request, writer = change.caller_of(command.principal), command.request, change.writer
    caller.require_topic(request.topic)
    found = topics.find_topic(writer, caller.tenant_number, request.topic)
    if found is not None and request.exist_ok:
        change.is_audited = False
        return records.Result(topic=found)
    caller.require_topic(request.topic, Action.MANAGE)
    if found is not None:
        raise AlreadyExists(f"topic {request.topic!r} already exists")
    usage = catalog.usage_of(writer, caller.tenant_number)
    if usage.topics >= limits.TOPICS_MAX:
        raise QuotaExceeded(f"the tenant has {limits.TOPICS_MAX} topics, which is the limit")
    redundancy = Redundancy.parse(request.redundancy or pools.default_redundancy(change.map()))
    topic = pb.TopicRecord(
        tenant_number=caller.tenant_number,
        name=request.topic,
        redundancy=str(redundancy),
        created_at_ms=change.now_ms,
        partitions=1,
        retention_ms=limits.RETENTION_MS_DEFAULT,
        retention_bytes=-1,
        max_batch_bytes=limits.BATCH_BYTES_DEFAULT,
        offset_floor=first_position(writer),
        audit=change.tenant_of_number(caller.tenant_number).default_audit,
    )
    _apply_settings(topic, request)
    set_audit_level(change, caller, topic, request)
    with topic_tables.adding_key(change, command):
        pool = pools.open_pool(
            change,
            topic.tenant_number,
            topic.redundancy,
            command.chunk_bytes_max,
            force=request.force,
        )
    topic.spaces.extend(pool.spaces[:STANDARD_CLASSES])
    topic.id = next_id(writer)
    topics.put_topic(writer, topic)
    writer.put(topics.name_key(topic.tenant_number, topic.name), topic.id.to_bytes(8))
    catalog.count_in_pool(writer, topic.tenant_number, topic.redundancy, volumes=1)
    usage.topics += 1
    catalog.put_usage(writer, topic.tenant_number, usage)
    if topic.settings.table:
        log = TopicLog.of(change, topic, command.grace_ms)
        topic_tables.set_table(change, log, command, "")
        log.save()
    return records.Result(topic=topic)


@declare("update_topic")
def update(change: Change, command: records.TopicCommand) -> records.Result:
    """Changes the settings that the request has. Partitions can only be added."""
    topic = _open(change, command, Action.MANAGE)
    table = topic.settings.table
    topic_tables.check_update(topic, command.request)
    _apply_settings(topic, command.request)
    set_audit_level(change, change.caller_of(command.principal), topic, command.request)
    with topic_tables.adding_key(change, command):
        change_redundancy(change, change.caller_of(command.principal), topic, command)
    log = TopicLog.of(change, topic, command.grace_ms)
    topic_tables.set_table(change, log, command, table)
    for number in range(topic.partitions):
        if log.partition(number).bytes:
            log.trim_by(number, change.now_ms)
            log.compact_by(number, change.now_ms)
    offsets.schedule_expiry(change.writer, topic, change.now_ms)
    log.save()
    describe_reencoding(change.reader, topic)
    return records.Result(topic=topic)


@declare("delete_topic")
def delete(change: Change, command: records.TopicCommand) -> records.Result:
    """Deletes a topic. Garbage collection removes its rows and data afterwards."""
    topic, writer = _open(change, command, Action.MANAGE), change.writer
    default_audit = change.tenant_of_number(topic.tenant_number).default_audit
    if strictness(topic.audit) > strictness(default_audit):
        # An access key could otherwise lower the audit level by creating the topic again.
        change.caller_of(command.principal).require_tenant_key("deleting an audited topic")
    topic_tables.end_table(change, topic)
    writer.delete(tables.u64_key(tables.TOPICS, topic.id))
    writer.delete(topics.name_key(topic.tenant_number, topic.name))
    writer.put(topics.queue_key(tables.DELETED_TOPICS, change.now_ms, topic.id, 0), b"")
    usage = catalog.usage_of(writer, topic.tenant_number)
    usage.topics -= 1
    usage.used_bytes -= topic.used_bytes
    usage.topic_bytes -= topic.used_bytes
    catalog.put_usage(writer, topic.tenant_number, usage)
    catalog.count_in_pool(writer, topic.tenant_number, topic.redundancy, volumes=-1)
    pools.remove_unused_pools(change, topic.tenant_number)
    return records.Result(topic=topic)


@declare("delete_records")
def delete_records(change: Change, command: records.TopicCommand) -> records.Result:
    """Moves the start of one partition forward. The result has the range of that partition."""
    topic, request = _open(change, command, Action.DELETE), command.request
    if len(request.selected) != 1:
        raise InvalidArgument("records are deleted from one partition at a time")
    log, number = TopicLog.of(change, topic, command.grace_ms), request.selected[0]
    log.delete_records(number, request.before if request.HasField("before") else None)
    log.save()
    topic.ranges.append(log.partition(number))
    return records.Result(topic=topic)


@declare("delete_offsets")
def delete_offsets(change: Change, command: records.TopicCommand) -> records.Result:
    """Deletes a group's committed offsets. It needs the same rights as committing them."""
    request = command.request
    change.caller_of(command.principal).require_group_member(request.group, change.hot.rules)
    topic = _open(change, command, Action.READ)
    offsets.delete(change.writer, topic, request.group, set(request.selected))
    return records.Result(topic=topic)


def _open(change: Change, command: records.TopicCommand, action: Action) -> pb.TopicRecord:
    caller = change.caller_of(command.principal)
    return topics.open_topic(change.reader, caller, command.request.topic, action)


def _apply_settings(topic: pb.TopicRecord, request: pb.TopicRequest) -> None:
    for name, least, most in (
        ("partitions", topic.partitions, limits.PARTITIONS_MAX),
        ("retention_ms", -1, 2**63 - 1),
        ("retention_bytes", -1, 2**63 - 1),
        ("max_batch_bytes", 1, limits.BATCH_BYTES_MAX),
    ):
        if request.HasField(name):  # type: ignore[arg-type]
            if not least <= (value := getattr(request, name)) <= most:
                raise InvalidArgument(
                    f"{name} is {value}, and must be from {least} to {most}",
                    reason=Reason(f"invalid_{name}"),
                )
            setattr(topic, name, value)
    if changed := settings.given(request.settings):
        settings.check_settings(merged := settings.given(topic.settings) | changed)
        topic.ClearField("settings")
        if stored := settings.without_defaults(merged):
            topic.settings.CopyFrom(pb.TopicSettings(**stored))
    combined = {**topic.properties, **request.properties}
    properties = {name: text for name, text in combined.items() if text}
    nbytes = sum(len(f"{name}={text}".encode()) for name, text in properties.items())
    if nbytes > limits.METADATA_BYTES_MAX:
        raise InvalidArgument(
            f"the properties of a topic can have at most {limits.METADATA_BYTES_MAX} bytes"
        )
    topic.properties.clear()
    topic.properties.update(properties)


@declare("merge_segments")
def merge_segments(change: Change, command: pb.MergeSegments) -> records.Result:
    """Leases new slices to the leader's segment merger, and replaces runs of topic segments by the
    slices that the merger has written.

    Each step checks its preconditions again, so a stale command does no harm. The result lists the
    leased slices. The merger must write only those.
    """
    writer, outcome = change.writer, records.Result()
    slices = Slices(writer, change.now_ms, command.grace_ms)
    leased = outcome.batch.results.add().slices
    for lease in command.leases:
        topic = topics.topic_of_id(writer, lease.topic)
        if topic is not None and lease.redundancy in ("", topic.redundancy):
            slices.allocate(lease.slice, topic, lease.shape)
            catalog.count_in_pool(writer, topic.tenant_number, topic.redundancy, slices=1)
            leased.append(lease.slice)
    for merge in command.merges:
        if (topic := topics.topic_of_id(writer, merge.topic)) is not None:
            log = TopicLog.of(change, topic, command.grace_ms)
            replaced = [_replace(log, slices, merge.partition, run) for run in merge.runs]
            log.end_merge(merge, is_done=all(replaced))
            log.save()
    return outcome


def _replace(log: TopicLog, slices: Slices, partition: int, run: pb.MergeSegments.Run) -> bool:
    try:
        extent = extents.pack(slices.extents_of([run.piece], log.topic.id, 0))
    except Expired:
        return False
    return log.replace(partition, run.start_offset, run.end_offset, run.piece.length, extent)


@declare("compact_segments")
def compact_segments(change: Change, command: pb.CompactSegments) -> records.Result:
    """Replaces runs of topic segments by their compacted form, in order.

    Raises Expired if the settings, a run or a slice lease have changed during the compaction.
    """
    topic = topics.topic_of_id(change.writer, command.topic)
    if topic is None or topic.settings != command.settings:
        raise Expired("the topic has changed during its compaction")
    slices = Slices(change.writer, change.now_ms, command.grace_ms)
    log = TopicLog.of(change, topic, command.grace_ms)
    try:
        for run in command.runs:
            stored = slices.extents_of([run.piece] if run.piece.length else [], topic.id, 0)
            if not log.compact(command.partition, run, extents.pack(stored) if stored else b""):
                raise Expired("segments have changed during their compaction")
        if command.HasField("end"):
            log.end_compaction(command.partition, command.end)
    finally:  # Keep the runs that were replaced before a failure.
        log.save()
    return records.Result()
