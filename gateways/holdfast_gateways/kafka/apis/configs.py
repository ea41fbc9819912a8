"""Describing and altering the settings of topics, and describing those of brokers."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Mapping
from functools import lru_cache

from kio.schema.errors import ErrorCode

from holdfast import Cluster
from holdfast_gateways.kafka.apis import topic_settings as settings
from holdfast_gateways.kafka.apis.groups import SESSION_MS
from holdfast_gateways.kafka.apis.topic_settings import BOOLEAN, DEFAULTS, DEFINITIONS, INT, LIST
from holdfast_gateways.kafka.codec import Constant, Request, Response
from holdfast_gateways.kafka.errors import KafkaError
from holdfast_gateways.kafka.session import Call
from holdfast_kvstore.streams.limits import METADATA_BYTES_MAX

_TOPIC, _BROKER = 2, 4
_WITHOUT_SETTINGS = (8, 16, 32)
"""Resource types without settings here: loggers, subscriptions to client metrics, and groups."""
_SET, _DELETE, _APPEND, _SUBTRACT = range(4)
_FROM_TOPIC, _FROM_DEFAULT = 1, 5
_OF_BROKERS = {
    "auto.create.topics.enable": (BOOLEAN, "true"),
    "default.replication.factor": (INT, 1),
    "delete.topic.enable": (BOOLEAN, "true"),
    "group.max.session.timeout.ms": (INT, SESSION_MS[-1]),
    "group.min.session.timeout.ms": (INT, SESSION_MS[0]),
    "log.cleaner.enable": (BOOLEAN, "true"),
    "num.partitions": (INT, 1),
    "offset.metadata.max.bytes": (INT, METADATA_BYTES_MAX),
    **{
        name: DEFINITIONS[of_topics][:2]
        for name, of_topics in {
            "compression.type": "compression.type",
            "log.cleaner.delete.retention.ms": "delete.retention.ms",
            "log.cleaner.max.compaction.lag.ms": "max.compaction.lag.ms",
            "log.cleaner.min.cleanable.ratio": "min.cleanable.dirty.ratio",
            "log.cleaner.min.compaction.lag.ms": "min.compaction.lag.ms",
            "log.cleanup.policy": "cleanup.policy",
            "log.message.timestamp.type": "message.timestamp.type",
            "log.retention.bytes": "retention.bytes",
            "log.retention.ms": "retention.ms",
            "log.segment.bytes": "segment.bytes",
            "message.max.bytes": "max.message.bytes",
            "min.insync.replicas": "min.insync.replicas",
        }.items()
    },
}
"""The types and values of the broker settings, from which clients learn a cluster's defaults."""


def entries_of(given: Mapping[str, str], has_synonyms: bool = False) -> list[Response]:
    """Returns an entry for every setting of a topic: the value in `given`, or else the default."""
    return [
        _entry(name, DEFINITIONS[name].kind, value, name not in given, has_synonyms)
        for name, value in {**DEFAULTS, **given}.items()
    ]


@lru_cache(maxsize=256)
def _entry(
    name: str, kind: int, value: str, is_default: bool, has_synonyms: bool, read_only: bool = False
) -> Response:
    """Returns a setting's entry, cached because tools describe thousands of topics at once."""
    source = _FROM_DEFAULT if is_default else _FROM_TOPIC
    return Constant(
        name=name,
        value=value,
        config_type=kind,
        config_source=source,
        is_default=is_default,
        read_only=read_only,
        synonyms=[{"name": name, "value": value, "source": source}] if has_synonyms else [],
    )


async def describe(call: Call, request: Request) -> Response:
    """Returns the settings of topics and of brokers."""
    has_synonyms = getattr(request, "include_synonyms", False)

    def describe_one(cluster: Cluster, resource: Request) -> Response:
        kind, name = resource.resource_type, resource.resource_name
        entries: list[Response] = []
        if kind == _TOPIC:
            topic = cluster.streams.describe(name)
            pending = settings.pending_of(topic) if topic.cleanup_policy == "delete" else {}
            entries = entries_of(settings.values_of(topic) | pending, has_synonyms)
        elif kind == _BROKER and re.fullmatch(r"[0-9]+", name):
            entries = [
                _entry(key, it[0], str(it[1]), True, has_synonyms, read_only=True)
                for key, it in _OF_BROKERS.items()
            ]
        elif kind not in _WITHOUT_SETTINGS and (kind, name) != (_BROKER, ""):
            raise KafkaError(ErrorCode.invalid_request, f"{name!r} is not a topic or a broker")
        keys = resource.configuration_keys
        return {"configs": [it for it in entries if not keys or it["name"] in keys]}

    return {"results": await _for_each(call, request, describe_one)}


async def alter(call: Call, request: Request, *, resets: bool = False) -> Response:
    """Changes the settings that are named. With `resets`, the others get their defaults.

    The settings of the topic's table are not reset, because Kafka's tools do not know them.
    """
    counts = Counter((it.resource_type, it.resource_name) for it in request.resources)

    def alter_one(cluster: Cluster, resource: Request) -> None:
        if resource.resource_type != _TOPIC:
            raise KafkaError(ErrorCode.invalid_request, "only topics' settings can be changed")
        names = {it.name for it in resource.configs}
        if counts[_TOPIC, resource.resource_name] > 1 or len(names) < len(resource.configs):
            raise KafkaError(ErrorCode.invalid_request, "a topic or a setting is named twice")
        topic = cluster.streams.describe(resource.resource_name)
        present = settings.values_of(topic)
        changes: dict[str, str | None] = {}
        others = present.keys() - settings.OF_TABLES.keys()
        changes |= dict.fromkeys(others) if resets else settings.pending_of(topic)
        changes |= {it.name: _altered(it, DEFAULTS | present) for it in resource.configs}
        arguments = settings.arguments_of(changes, topic)
        if resets and arguments.get("table") == topic.table:
            # Setting the same table again would needlessly issue a new access key for it.
            del arguments["table"]
        if not request.validate_only:
            cluster.streams.configure(topic.name, **arguments)

    return {"responses": await _for_each(call, request, alter_one)}


def _altered(change: Request, present: Mapping[str, str]) -> str | None:
    name, operation = change.name, getattr(change, "config_operation", _SET)
    if operation == _DELETE:
        return None
    if change.value is None or operation not in (_SET, _APPEND, _SUBTRACT):
        raise KafkaError(ErrorCode.invalid_request, f"{name} has no value, or no known operation")
    if operation == _SET:
        return str(change.value)
    if name not in DEFINITIONS or DEFINITIONS[name].kind != LIST:
        raise KafkaError(ErrorCode.invalid_config, f"{name} is not a list")
    held, given = ({it.strip() for it in text.split(",")} for text in (present[name], change.value))
    return ",".join((held | given if operation == _APPEND else held - given) - {""})


async def _for_each(
    call: Call, request: Request, action: Callable[[Cluster, Request], Response | None]
) -> list[Response]:
    unique = {(it.resource_type, it.resource_name): (it,) for it in request.resources}
    results = await call.attempt_each(action, list(unique.values()))
    return [
        {"resource_type": kind, "resource_name": name, **result}
        for (kind, name), result in zip(unique, results, strict=True)
    ]
