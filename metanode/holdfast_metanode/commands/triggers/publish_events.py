"""Appends a trigger's events and advances it in one command, so each is published exactly once."""

from __future__ import annotations

from holdfast_kvstore.errors import HoldfastError
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import levels, triggers
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace.change_log import count_changes
from holdfast_metanode.state.streams.log import TopicLog
from holdfast_proto import command_pb2 as records


@declare("publish_events", level=levels.VOLUMES)
def apply(change: Change, command: records.PublishEvents) -> records.Result:
    """Does nothing if the command is stale, as one of a former leader may be."""
    writer = change.writer
    trigger = triggers.find_trigger(writer, command.tenant_number, command.name)
    if trigger is None or (trigger.id, trigger.revision) != (command.id, command.revision):
        return records.Result()
    topic = triggers.target_of(writer, trigger, change.now_ms)
    if topic.id != command.topic_id:
        return records.Result()
    try:
        with writer.savepoint():
            if command.batches:
                if (allowance := change.allowance(topic.tenant_number)).is_full():
                    raise allowance.refusal()
                log = TopicLog.of(change, topic, command.grace_ms)
                for batch in command.batches:
                    log.append_inline(batch.partition, batch.data)
                log.save()
    except HoldfastError as error:
        if error.message == trigger.problem:
            raise
        trigger.problem = error.message
        triggers.store_trigger(writer, trigger)
        return records.Result(trigger=trigger)
    trigger.progress.CopyFrom(command.progress)
    trigger.problem = ""
    deleted = trigger.deleted_volume
    is_done = not count_changes(deleted, trigger.progress.position, deleted.position)
    if trigger.HasField("deleted_volume") and is_done:
        triggers.remove_trigger(writer, trigger)
    else:
        triggers.store_trigger(writer, trigger)
    return records.Result()
