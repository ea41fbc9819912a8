"""A volume's properties and lifecycle rules. They lie apart from its record, which every batch of
changes writes."""

from __future__ import annotations

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects.limits import LIFECYCLE_RULES_MAX, SETTINGS_BYTES_MAX
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.rows import SETTINGS, rows_prefix
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import namespace_pb2 as ns


def settings_of(reader: Reader, volume: ns.VolumeRecord) -> ns.VolumeSettings:
    """Returns the settings of a volume. A snapshot has none."""
    return ns.VolumeSettings.FromString(
        reader.get(rows_prefix(volume.private_rows) + SETTINGS) or b""
    )


def update_settings(writer: Writer, volume: ns.VolumeRecord, request: ns.VolumeRequest) -> None:
    """Stores the settings that the request has. Raises InvalidArgument."""
    settings = settings_of(writer, volume)
    for name, value in request.settings.properties.items():
        if value:
            settings.properties[name] = value
        else:
            settings.properties.pop(name, None)
    if request.set_lifecycle:
        del settings.lifecycle[:]
        settings.lifecycle.extend(request.settings.lifecycle)
    data = settings.SerializeToString(deterministic=True)
    if len(data) > SETTINGS_BYTES_MAX or len(settings.lifecycle) > LIFECYCLE_RULES_MAX:
        raise InvalidArgument(
            f"a volume can have {LIFECYCLE_RULES_MAX} lifecycle rules, and its rules and "
            f"properties {SETTINGS_BYTES_MAX} bytes together"
        )
    for key, value_bytes, is_kept in (
        (rows_prefix(volume.private_rows) + SETTINGS, data, bool(data)),
        (tables.u64_key(tables.LIFECYCLE_VOLUMES, volume.id), b"", bool(settings.lifecycle)),
    ):
        writer.put(key, value_bytes) if is_kept else writer.delete(key)
