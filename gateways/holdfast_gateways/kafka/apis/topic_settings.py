"""The settings of topics under Kafka's names: which exist, their values, and their effect."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from kio.schema.errors import ErrorCode

from holdfast import TopicInfo
from holdfast.errors import InvalidArgument
from holdfast_gateways.kafka.errors import KafkaError
from holdfast_kvstore.streams import limits
from holdfast_kvstore.streams.settings import SETTINGS, UNLIMITED_MS, check_settings

BOOLEAN, STRING, INT, LONG, DOUBLE, LIST = 1, 2, 3, 5, 6, 7
_INT_MAX, _LONG_MAX = 2**31 - 1, 2**63 - 1
_REPLICAS = r"\*|(\d+:\d+(,\d+:\d+)*)?"


class Definition(NamedTuple):
    """The type, default and valid values of a setting. `kind` is the type's protocol number."""

    kind: int
    default: object
    least: int = 0
    most: int = _LONG_MAX
    pattern: str = ".*"
    """The regular expression that a value must match unless it is a number."""


_ARGUMENTS = {
    "retention.ms": "retention_ms",
    "retention.bytes": "retention_bytes",
    "max.message.bytes": "max_batch_bytes",
    **{setting.kafka_name: name for name, setting in SETTINGS.items() if setting.kafka_name},
}
"""Maps Kafka's setting names to the arguments of `Topic.configure`. Kafka's other settings have no
effect, and are only stored as the topic's properties."""
_OFFSETS_RETENTION = "offsets.retention.minutes"
"""Kafka has this setting on brokers, but here it applies to a topic. It is listed only if set."""
OF_TABLES = {
    "iceberg.table": "table",
    "iceberg.commit.interval.ms": "table_interval_ms",
    "iceberg.retention.hold.ms": "table_hold_ms",
    "iceberg.table.mode": "table_mode",
    "iceberg.schema.registry.url": "table_schema_registry",
}
"""Maps the settings of a topic's Iceberg table to the arguments of `Topic.configure`. Kafka lacks
these settings, so they are listed only if set."""
_MINUTE_MS = 60_000
_FALSE = Definition(BOOLEAN, "false", pattern="true|false")
DEFINITIONS = {
    **{
        it.kafka_name: Definition(
            {str: STRING, int: LONG}.get(type(it.default), DOUBLE), it.default
        )
        for it in SETTINGS.values()
        if it.kafka_name
    },
    _OFFSETS_RETENTION: Definition(INT, None, 1),
    **{  # Any text passes here, because `check_settings` refuses a password without quoting it.
        name: Definition(LONG if it.endswith("_ms") else STRING, None, pattern="(?s).*")
        for name, it in OF_TABLES.items()
    },
    "cleanup.policy": Definition(LIST, "delete"),
    "retention.ms": Definition(LONG, limits.RETENTION_MS_DEFAULT, -1),
    "retention.bytes": Definition(LONG, -1, -_LONG_MAX - 1),
    "max.message.bytes": Definition(INT, limits.BATCH_BYTES_DEFAULT),
    "compression.type": Definition(
        STRING, "producer", pattern="producer|uncompressed|gzip|snappy|lz4|zstd"
    ),
    "compression.gzip.level": Definition(INT, -1, -1, 9),
    "compression.lz4.level": Definition(INT, 9, 1, 17),
    "compression.zstd.level": Definition(INT, 3, -131_072, 22),
    "errors.deadletterqueue.group.enable": _FALSE,
    "file.delete.delay.ms": Definition(LONG, 60_000),
    "flush.messages": Definition(LONG, _LONG_MAX, 1),
    "flush.ms": Definition(LONG, _LONG_MAX),
    "follower.replication.throttled.replicas": Definition(LIST, "", pattern=_REPLICAS),
    "index.interval.bytes": Definition(INT, 4096),
    "leader.replication.throttled.replicas": Definition(LIST, "", pattern=_REPLICAS),
    "local.retention.bytes": Definition(LONG, -2, -2),
    "local.retention.ms": Definition(LONG, -2, -2),
    "max.decompressed.message.bytes": Definition(INT, _INT_MAX - 8, 1, _INT_MAX - 8),
    "min.insync.replicas": Definition(INT, 1, 1),
    "preallocate": _FALSE,
    "remote.copy.lag.bytes": Definition(LONG, -1, -1),
    "remote.copy.lag.ms": Definition(LONG, 0, -1),
    "remote.log.copy.disable": _FALSE,
    "remote.log.delete.on.disable": _FALSE,
    "remote.storage.enable": Definition(BOOLEAN, "false", pattern="false"),
    "segment.bytes": Definition(INT, 1 << 30, 14),
    "segment.index.bytes": Definition(INT, 10 << 20, 4),
    "segment.jitter.ms": Definition(LONG, 0),
    "segment.ms": Definition(LONG, 7 * 86_400_000, 1),
    "unclean.leader.election.enable": _FALSE,
    # Kafka 4 no longer has the following settings, so they are listed only if they are set.
    "message.downconversion.enable": _FALSE._replace(default=None),
    "message.format.version": Definition(STRING, None),
    "message.timestamp.difference.max.ms": Definition(LONG, None),
}
DEFAULTS = {name: str(it.default) for name, it in DEFINITIONS.items() if it.default is not None}


def values_of(topic: TopicInfo) -> dict[str, str]:
    """Returns the settings that have been given to a topic."""
    values = {name: str(getattr(topic, argument)) for name, argument in _ARGUMENTS.items()}
    stored = {
        it: topic.properties[it] for it in DEFINITIONS.keys() & topic.properties - values.keys()
    }
    if topic.offsets_retention_ms != UNLIMITED_MS:
        stored[_OFFSETS_RETENTION] = str(-(-topic.offsets_retention_ms // _MINUTE_MS))
    for name, argument in OF_TABLES.items():
        if (value := getattr(topic, argument)) != SETTINGS[argument].default:
            stored[name] = str(value)
    return stored | {name: value for name, value in values.items() if value != DEFAULTS[name]}


def pending_of(topic: TopicInfo) -> dict[str, str]:
    """Returns the valid settings that an earlier release only stored as the topic's properties.

    They take effect when the topic is next altered.
    """
    pending = {}
    for name in _ARGUMENTS.keys() & topic.properties - values_of(topic).keys():
        with suppress(KafkaError, InvalidArgument):
            arguments_of({name: topic.properties[name]})
            pending[name] = topic.properties[name]
    return pending


def arguments_of(
    changes: Mapping[str, str | None], topic: TopicInfo | None = None
) -> dict[str, Any]:
    """Returns the arguments of `Topic.configure` that make these changes. None resets a setting.

    Raises KafkaError or InvalidArgument.
    """
    outdated = _ARGUMENTS.keys() & (topic.properties if topic else ())
    arguments: dict[str, Any] = {"properties": dict.fromkeys(outdated, "")}
    for name, text in changes.items():
        if name in _ARGUMENTS:
            arguments[_ARGUMENTS[name]] = parse(name, DEFAULTS[name] if text is None else text)
        elif name == _OFFSETS_RETENTION:
            time_ms = UNLIMITED_MS if text is None else int(parse(name, text)) * _MINUTE_MS
            arguments["offsets_retention_ms"] = time_ms
        elif argument := OF_TABLES.get(name):
            arguments[argument] = SETTINGS[argument].default if text is None else parse(name, text)
        elif text is not None:
            arguments["properties"][name] = str(parse(name, text))
        elif name in DEFINITIONS:
            arguments["properties"][name] = ""
    present = {name: getattr(topic, name) for name in SETTINGS if topic}
    check_settings(present | {name: arguments[name] for name in SETTINGS if name in arguments})
    return arguments


def parse(name: str, text: str) -> str | int | float:
    """Returns the value that a topic gets for a setting. Raises KafkaError."""
    if (definition := DEFINITIONS.get(name)) is None:
        raise KafkaError(ErrorCode.invalid_config, f"a topic has no setting {name!r}")
    kind, _, least, most, pattern = definition
    text, most = text.strip(), min(most, _INT_MAX) if kind == INT else most
    expected = f"match {pattern}"
    if kind in (INT, LONG):
        expected = f"be a whole number from {least} to {most}"
        if re.fullmatch(r"[+-]?[0-9]{1,30}", text) and least <= (number := int(text)) <= most:
            if name == "max.message.bytes":
                return min(max(number, 1), limits.BATCH_BYTES_MAX)
            return max(number, -1) if name == "retention.bytes" else number
    elif kind == DOUBLE:
        expected = "be a number"
        with suppress(ValueError):
            return float(text)
    else:
        if kind == LIST:
            text = ",".join(sorted({item.strip() for item in text.split(",")}))
        if re.fullmatch(pattern, text := text.lower() if kind == BOOLEAN else text):
            return text
    raise KafkaError(ErrorCode.invalid_config, f"{name} is {text!r:.80}, it must {expected}")
