"""Converts a volume's versioning state, properties and lifecycle rules."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import fields

from holdfast._volumes.objects.values import LifecycleRule, ObjectSettings, Versioning
from holdfast.errors import InvalidArgument
from holdfast_kvstore.objects.limits import SETTINGS_BYTES_MAX
from holdfast_proto import namespace_pb2 as ns

_STATES: tuple[Versioning, ...] = ("off", "enabled", "suspended")
_RULE_FIELDS = [each.name for each in fields(LifecycleRule)]


def settings_of(record: ns.VolumeRecord) -> ObjectSettings:
    """Converts the description of a volume."""
    rules = [
        LifecycleRule(**{f.name: dict(v) if f.name == "tags" else v for f, v in rule.ListFields()})  # type: ignore[arg-type]
        for rule in record.settings.lifecycle
    ]
    return ObjectSettings(_STATES[record.versioning], dict(record.settings.properties), rules)


def request_settings(
    request: ns.VolumeRequest,
    versioning: Versioning | None,
    properties: Mapping[str, str | None] | None,
    lifecycle: Sequence[LifecycleRule] | None,
) -> None:
    """Adds the settings that are given to an update. Raises InvalidArgument."""
    if versioning is not None:
        if versioning not in _STATES[1:]:
            raise InvalidArgument('versioning can only be set to "enabled" or "suspended"')
        request.versioning = ns.Versioning.ValueType(_STATES.index(versioning))
    request.set_lifecycle = lifecycle is not None
    try:
        for name, value in (properties or {}).items():
            request.settings.properties[name] = value or ""
        for rule in lifecycle or ():
            request.settings.lifecycle.add(**{name: getattr(rule, name) for name in _RULE_FIELDS})
    except (AttributeError, TypeError, ValueError) as error:
        raise InvalidArgument(f"a property or lifecycle rule is not valid: {error}") from None
    if request.settings.ByteSize() > SETTINGS_BYTES_MAX:
        raise InvalidArgument(f"the properties and rules exceed {SETTINGS_BYTES_MAX} bytes")
