"""Creates, changes, backfills and deletes triggers, and publishes their events."""

from __future__ import annotations

from holdfast_kvstore.errors import (
    AlreadyExists,
    FailedPrecondition,
    HoldfastError,
    PermissionDenied,
    QuotaExceeded,
    Unauthenticated,
)
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.triggers import TRIGGERS_MAX, VOLUME_TRIGGERS_MAX, check_spec
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import triggers
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.change_log import count_changes
from holdfast_metanode.state.namespace.layers import next_id
from holdfast_metanode.state.streams.log import TopicLog
from holdfast_metanode.state.streams.topics import open_topic
from holdfast_proto import command_pb2 as records
from holdfast_proto.triggers_pb2 import TriggerRecord, TriggerScan


@declare("put_trigger")
def put(change: Change, command: records.TriggerCommand) -> records.Result:
    """Creates or replaces a trigger. It keeps its progress, and runs with the caller's rights.

    Every worker of a function registers its trigger when it starts. An identical definition
    therefore changes nothing, unless the trigger's key is no longer valid.
    """
    caller = change.caller_of(command.principal)
    request, spec = command.request, command.request.spec
    check_spec(spec)
    triggers.require_rights(caller, spec)
    open_topic(change.reader, caller, spec.topic)
    trigger = triggers.find_trigger(change.reader, caller.tenant_number, request.name)
    if trigger is None:
        trigger = _new_trigger(change, caller, command)
    elif not request.replace:
        raise AlreadyExists(f"trigger {request.name!r} already exists")
    elif trigger.HasField("deleted_volume") or trigger.spec.volume != spec.volume:
        triggers.require_rights(caller, trigger.spec)
        source = f"volume {trigger.spec.volume!r}" if trigger.volume_id else "a schedule"
        raise AlreadyExists(
            f"trigger {trigger.name!r} already exists for "
            f"{'the deleted ' if trigger.HasField('deleted_volume') else ''}{source}: delete it "
            "first, or use another name"
        )
    elif trigger.spec == spec and _has_owner(change, trigger):
        change.is_audited = False
        if not trigger.access_key and command.creator not in ("", trigger.creator):
            trigger.creator = command.creator
            triggers.store_trigger(change.writer, trigger)
        return records.Result(trigger=trigger)
    else:
        _require_control(change, caller, trigger)
        if trigger.progress.HasField("scan") and trigger.spec.prefix != spec.prefix:
            trigger.progress.scan.CopyFrom(TriggerScan(prefix=spec.prefix))
    if trigger.spec.schedule != spec.schedule:
        trigger.progress.due_at_ms = command.due_at_ms
    trigger.spec.CopyFrom(spec)
    trigger.access_key, trigger.problem = caller.owner_id, ""
    trigger.creator = command.creator
    triggers.store_trigger(change.writer, trigger)
    return records.Result(trigger=trigger)


@declare("backfill_trigger")
def backfill(change: Change, command: records.TriggerCommand) -> records.Result:
    """Starts a scan that publishes the existing files. A scan in progress starts over."""
    trigger = _controlled_trigger(change, command)
    _start_backfill(trigger)
    triggers.store_trigger(change.writer, trigger)
    return records.Result(trigger=trigger)


@declare("delete_trigger")
def delete(change: Change, command: records.TriggerCommand) -> records.Result:
    """Deletes a trigger. The events that it has published stay in the topic."""
    trigger = _controlled_trigger(change, command)
    triggers.remove_trigger(change.writer, trigger)
    return records.Result(trigger=trigger)


def _new_trigger(change: Change, caller: Caller, command: records.TriggerCommand) -> TriggerRecord:
    request, tenant_number = command.request, caller.tenant_number
    if sum(1 for _ in change.reader.scan(triggers.trigger_key(tenant_number, ""))) >= TRIGGERS_MAX:
        raise QuotaExceeded(f"the tenant has {TRIGGERS_MAX} triggers, which is the limit")
    trigger = TriggerRecord(
        name=request.name,
        tenant_number=tenant_number,
        spec=request.spec,
        created_at_ms=change.now_ms,
    )
    trigger.progress.due_at_ms = command.due_at_ms
    if request.spec.volume:
        volume = catalog.get_volume(change.reader, tenant_number, request.spec.volume)
        if len(triggers.positions_on(change.reader, volume.id)) >= VOLUME_TRIGGERS_MAX:
            raise QuotaExceeded(
                f"volume {volume.name!r} has {VOLUME_TRIGGERS_MAX} triggers, which is the limit"
            )
        trigger.volume_id, trigger.progress.position = volume.id, volume.position
    if request.backfill:
        _start_backfill(trigger)
    trigger.id = next_id(change.writer)
    return trigger


def _start_backfill(trigger: TriggerRecord) -> None:
    if "put" not in trigger.spec.kinds:
        raise FailedPrecondition(
            f"trigger {trigger.name!r} cannot backfill: that needs a volume and the kind put"
        )
    trigger.progress.scan.SetInParent()
    trigger.progress.scan.CopyFrom(TriggerScan(prefix=trigger.spec.prefix))


def _controlled_trigger(change: Change, command: records.TriggerCommand) -> TriggerRecord:
    caller = change.caller_of(command.principal)
    trigger = triggers.get_trigger(change.reader, caller.tenant_number, command.request.name)
    _require_control(change, caller, trigger)
    return trigger


def _require_control(change: Change, caller: Caller, trigger: TriggerRecord) -> None:
    """Raises PermissionDenied unless the caller may change or delete the trigger."""
    triggers.require_rights(caller, trigger.spec)
    is_owner = caller.owner_id == trigger.access_key
    is_manager = caller.covers_topic(trigger.spec.topic, Action.MANAGE)
    if not (is_owner or is_manager) and _has_owner(change, trigger):
        raise PermissionDenied(
            f"trigger {trigger.name!r} belongs to another key: changing it needs the action manage"
        )


def _has_owner(change: Change, trigger: TriggerRecord) -> bool:
    try:
        triggers.owner_of(change.reader, trigger, change.now_ms)
    except Unauthenticated:
        return False
    return True


@declare("publish_events")
def publish_events(change: Change, command: records.PublishEvents) -> records.Result:
    """Appends a trigger's events to its topic, and stores the trigger's progress.

    Both happen in one command, so each event is published exactly once. A stale command, such as
    one from a former leader, does nothing.
    """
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
