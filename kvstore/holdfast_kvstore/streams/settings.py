"""The settings of a topic's compaction, timestamps, offsets and table."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from holdfast_kvstore.checks import check_integer, check_text
from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects.names import check_volume_name
from holdfast_kvstore.reasons import Reason
from holdfast_proto import streams_pb2 as pb

UNLIMITED_MS = 2**63 - 1
LOG_APPEND_TIME = "LogAppendTime"
_NAME = r'[^."/\\?#%\x00-\x1f]{1,200}'
_TABLE = re.compile(rf'(?:"([^"]+)"|([^".]+))((?:\.{_NAME}){{2,8}})')
_REGISTRY = re.compile(
    r"https?://([\w.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?(/[\w.~%:+=,-]*)*", re.ASCII
)
_REGISTRY_CHARACTERS_MAX = 500


class Setting(NamedTuple):
    """The definition of a topic setting. The setting's type is that of its default."""

    kafka_name: str | None
    """The setting's name in Kafka, or None if Kafka's topics have no such setting."""
    default: str | int | float
    choices: tuple[str, ...] = ()
    least: int = 0
    most: int = UNLIMITED_MS


SETTINGS = {
    "cleanup_policy": Setting("cleanup.policy", "delete", ("delete", "compact", "compact,delete")),
    "delete_retention_ms": Setting("delete.retention.ms", 86_400_000),
    "min_compaction_lag_ms": Setting("min.compaction.lag.ms", 0),
    "max_compaction_lag_ms": Setting("max.compaction.lag.ms", UNLIMITED_MS, least=1),
    "min_cleanable_dirty_ratio": Setting("min.cleanable.dirty.ratio", 0.5),
    "timestamp_type": Setting(
        "message.timestamp.type", "CreateTime", ("CreateTime", LOG_APPEND_TIME)
    ),
    "timestamp_before_max_ms": Setting("message.timestamp.before.max.ms", UNLIMITED_MS),
    "timestamp_after_max_ms": Setting("message.timestamp.after.max.ms", UNLIMITED_MS),
    "offsets_retention_ms": Setting(None, UNLIMITED_MS, least=1000),
    "table": Setting(None, ""),
    "table_interval_ms": Setting(None, 10_000, least=100, most=900_000),
    "table_hold_ms": Setting(None, 7 * 86_400_000),
    "function_hold_ms": Setting(None, 7 * 86_400_000),
    "table_mode": Setting(None, "append", ("append", "upsert")),
    "table_schema_registry": Setting(None, ""),
}


def check_settings(values: Mapping[str, Any]) -> None:
    """Raises InvalidArgument unless a topic can have these settings, by their names here."""
    try:
        for name, value in values.items():
            _check(name, value)
        if values.get("min_compaction_lag_ms", 0) > values.get(
            "max_compaction_lag_ms", UNLIMITED_MS
        ):
            raise InvalidArgument("min_compaction_lag_ms must not be above max_compaction_lag_ms")
    except InvalidArgument as error:
        raise InvalidArgument(error.message, reason=Reason.INVALID_SETTING) from None


def _check(name: str, value: Any) -> None:
    if (setting := SETTINGS.get(name)) is None:
        raise InvalidArgument(f"a topic has no setting {name!r}")
    if name == "table":
        if value != "":
            table_path(value)
    elif name == "table_schema_registry":
        is_short = isinstance(value, str) and len(value) <= _REGISTRY_CHARACTERS_MAX
        if value != "" and not (is_short and _REGISTRY.fullmatch(value)):
            raise InvalidArgument(  # The value is left out, because it may have a password.
                f"{name} must be an http or https URL of at most {_REGISTRY_CHARACTERS_MAX} "
                "characters, without a user, a password, a query or a fragment"
            )
    elif isinstance(setting.default, int):
        check_integer(name, value, setting.least, setting.most)
    elif setting.choices and value not in setting.choices:
        choices = " or ".join(map(repr, setting.choices))
        raise InvalidArgument(f"{name} is {value!r:.80}, it must be {choices}")
    elif not setting.choices and not (isinstance(value, int | float) and 0 <= value <= 1):
        raise InvalidArgument(f"{name} is {value!r:.80}, it must be a number from 0 to 1")


def table_path(name: str) -> tuple[str, ...]:
    """Returns the volume, the levels of the namespace, and the table. Raises InvalidArgument."""
    check_text("table", name)
    if not (match := _TABLE.fullmatch(name)):
        raise InvalidArgument(
            f"table is {name!r:.80}, it must be VOLUME.NAMESPACE.TABLE, such as lake.default.events"
        )
    check_volume_name("volume", volume := match[1] or match[2])
    return volume, *match[3].split(".")[1:]


def given(settings: pb.TopicSettings) -> dict[str, Any]:
    """Returns the settings that are present in a message, by name."""
    return {field.name: value for field, value in settings.ListFields()}


def without_defaults(values: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the settings that differ from their defaults. A topic stores only those."""
    return {name: value for name, value in values.items() if value != SETTINGS[name].default}


def settings_of(topic: pb.TopicRecord) -> pb.TopicSettings:
    """Returns all settings of a topic, with the defaults of those that it does not store."""
    defaults: dict[str, Any] = {name: setting.default for name, setting in SETTINGS.items()}
    return pb.TopicSettings(**defaults | given(topic.settings))


def is_compacted(topic: pb.TopicRecord) -> bool:
    """Returns whether newer records of a topic replace those with the same key."""
    return "compact" in topic.settings.cleanup_policy


def retention_of(topic: pb.TopicRecord) -> tuple[int, int]:
    """Returns the time and the size that retention keeps of a partition; -1 means no limit."""
    if topic.settings.cleanup_policy == "compact":
        return -1, -1
    return topic.retention_ms, topic.retention_bytes


def is_excess(topic: pb.TopicRecord, partition: pb.PartitionRecord, first: pb.Segment) -> bool:
    """Returns whether a partition has `retention_bytes` even without its first segment."""
    return 0 <= retention_of(topic)[1] <= partition.bytes - first.bytes


def kept_ms(topic: pb.TopicRecord, partition: pb.PartitionRecord, first: pb.Segment) -> int:
    """Returns how long retention keeps a partition's first segment; -1 means no limit."""
    return 0 if is_excess(topic, partition, first) else retention_of(topic)[0]


def table_hold_ms(topic: pb.TopicRecord, partition: pb.PartitionRecord, segment: pb.Segment) -> int:
    """Returns the extra time to keep a topic segment that the topic's table has yet to ingest."""
    is_needed = segment.end_offset > max(partition.table_offset, partition.start_offset)
    return settings_of(topic).table_hold_ms if topic.settings.table and is_needed else 0
