"""The table of triggers, the change log entries kept for them, and the rights that they need."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_kvstore.errors import NotFound
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.triggers import check_trigger_name
from holdfast_metanode.state import tables
from holdfast_metanode.state.access import Caller, is_earlier_creator
from holdfast_metanode.state.namespace import catalog, layers
from holdfast_metanode.state.namespace.change_log import ChangeLog
from holdfast_metanode.state.streams.topics import open_topic
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.streams_pb2 import TopicRecord
from holdfast_proto.triggers_pb2 import TriggerRecord, TriggerSpec

_TRIMMED_CHANGES_MAX = 1024


def trigger_key(tenant_number: int, name: str) -> bytes:
    """Returns the key of a trigger's record."""
    return tables.u32_key(tables.TRIGGERS, tenant_number) + name.encode()


def find_trigger(reader: Reader, tenant_number: int, name: str) -> TriggerRecord | None:
    """Returns a trigger, or None. Raises InvalidArgument for its name."""
    check_trigger_name(name)
    data = reader.get(trigger_key(tenant_number, name))
    return None if data is None else TriggerRecord.FromString(data)


def get_trigger(reader: Reader, tenant_number: int, name: str) -> TriggerRecord:
    """Returns a trigger. Raises NotFound, or InvalidArgument for its name."""
    if (trigger := find_trigger(reader, tenant_number, name)) is None:
        raise NotFound(f"trigger {name!r} does not exist")
    return trigger


def scan_triggers(
    reader: Reader, tenant_number: int, start: bytes = b""
) -> Iterator[TriggerRecord]:
    """Yields a tenant's triggers by name, from `start` on."""
    for _, data in reader.scan(trigger_key(tenant_number, ""), start):
        yield TriggerRecord.FromString(data)


def of_earlier_keys(reader: Reader, tenant: records.TenantRecord) -> Iterator[TriggerRecord]:
    """Yields the triggers that have the tenant's own rights from one of its earlier API keys."""
    for trigger in scan_triggers(reader, tenant.number):
        if not trigger.access_key and is_earlier_creator(tenant, trigger.creator):
            yield trigger


def positions_on(reader: Reader, volume_id: int) -> dict[str, int]:
    """Returns the change log position of each trigger on a volume, by the trigger's name."""
    prefix = tables.u64_key(tables.VOLUME_TRIGGERS, volume_id)
    return {key[9:].decode(): int.from_bytes(value, "big") for key, value in reader.scan(prefix)}


def volume_of(reader: Reader, trigger: TriggerRecord) -> ns.VolumeRecord:
    """Returns the record of a trigger's volume, or its last one if the volume was deleted."""
    # A volume whose home has moved away leaves an empty record under its id, so check this first.
    if trigger.HasField("deleted_volume"):
        return trigger.deleted_volume
    return catalog.volume_of_id(reader, trigger.volume_id) or trigger.deleted_volume


def store_trigger(writer: Writer, trigger: TriggerRecord) -> None:
    """Stores the next revision of a trigger. Its volume keeps the changes that it still needs."""
    trigger.revision += 1
    data = trigger.SerializeToString(deterministic=True)
    writer.put(trigger_key(trigger.tenant_number, trigger.name), data)
    if trigger.volume_id and not trigger.HasField("deleted_volume"):
        writer.put(_position_key(trigger), trigger.progress.position.to_bytes(8, "big"))
        _hold_changes(writer, trigger.volume_id)


def remove_trigger(writer: Writer, trigger: TriggerRecord) -> None:
    """Removes a trigger, and releases the changes that were kept for it."""
    writer.delete(trigger_key(trigger.tenant_number, trigger.name))
    if trigger.HasField("deleted_volume"):
        layers.add_reference(writer, trigger.deleted_volume.private_rows, -1)
    elif trigger.volume_id:
        writer.delete(_position_key(trigger))
        _hold_changes(writer, trigger.volume_id)


def keep_change_log(writer: Writer, volume: ns.VolumeRecord) -> None:
    """Lets the triggers of a volume that is deleted or moves away publish its last changes."""
    for name in positions_on(writer, volume.id):
        trigger = get_trigger(writer, volume.tenant_number, name)
        writer.delete(_position_key(trigger))
        trigger.deleted_volume.CopyFrom(volume)
        layers.add_reference(writer, volume.private_rows, 1)
        store_trigger(writer, trigger)


def _position_key(trigger: TriggerRecord) -> bytes:
    return tables.u64_key(tables.VOLUME_TRIGGERS, trigger.volume_id) + trigger.name.encode()


def _hold_changes(writer: Writer, volume_id: int) -> None:
    volume = catalog.volume_of_id(writer, volume_id)
    assert volume is not None, "deleting a volume marks its triggers"
    volume.ClearField("position_held")
    if positions := positions_on(writer, volume_id):
        volume.position_held = min(positions.values())
    ChangeLog(writer, volume, now_ms=0).trim(_TRIMMED_CHANGES_MAX)
    catalog.put_volume(writer, volume)


def require_rights(caller: Caller, spec: TriggerSpec) -> None:
    """Raises PermissionDenied unless the caller could itself do what such a trigger does."""
    caller.require_topic(spec.topic, Action.WRITE)
    if spec.volume:
        caller.require_volume(spec.volume)
        caller.rights_in(spec.volume).require(spec.prefix, Action.LIST, exact=True)


def owner_of(reader: Reader, trigger: TriggerRecord, now_ms: int) -> Caller:
    """Returns the caller that a trigger acts as. Raises Unauthenticated if its key is invalid."""
    owner = records.Principal(tenant_number=trigger.tenant_number, access_key=trigger.access_key)
    return Caller.of(reader, owner, now_ms)


def target_of(reader: Reader, trigger: TriggerRecord, now_ms: int) -> TopicRecord:
    """Returns a trigger's topic, or raises the error that keeps it from publishing."""
    owner = owner_of(reader, trigger, now_ms)
    require_rights(owner, trigger.spec)
    return open_topic(reader, owner, trigger.spec.topic)
