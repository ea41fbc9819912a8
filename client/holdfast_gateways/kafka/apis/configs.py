"""The settings of topics, under Kafka's names."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from kio.schema.errors import ErrorCode

from holdfast import Cluster
from holdfast_gateways.kafka.codec import Request, Response
from holdfast_gateways.kafka.errors import KafkaError
from holdfast_gateways.kafka.session import Call

_TOPIC = 2
_SET, _DELETE = 0, 1
_FROM_TOPIC, _FROM_DEFAULT = 1, 5
_NUMBERS = {
    "retention.ms": ("retention_ms", 7 * 86_400_000),
    "retention.bytes": ("retention_bytes", -1),
    "max.message.bytes": ("max_batch_bytes", (1 << 20) + 12),
}
"""The topic's own name for a setting, and its default."""
_FIXED = {
    "cleanup.policy": "delete",
    "message.timestamp.type": "CreateTime",
    "compression.type": "producer",
}
_WITHOUT_EFFECT = re.compile(
    r"(segment|flush|index|file|delete|min|max\.compaction|unclean|preallocate)(\.[a-z]+)*"
)
"""Settings of Kafka's own log files, replicas and cleaner. They are stored and returned."""


def settings_of(configs: Mapping[str, str | None]) -> dict[str, Any]:
    """Returns the arguments of `Topic.configure`. None resets a setting. Raises KafkaError."""
    settings: dict[str, Any] = {"properties": {}}
    for name, value in configs.items():
        if name in _NUMBERS:
            if value is not None and not re.fullmatch(
                r"-1|[0-9]{1,18}|9223372036854775807", value.strip()
            ):
                raise _invalid(f"{name} is {value!r}, it must be a whole number")
            argument, default = _NUMBERS[name]
            settings[argument] = default if value is None else int(value)
        elif name in _FIXED:
            if value not in (None, _FIXED[name]):
                raise _invalid(f"Holdfast supports only {name}={_FIXED[name]}")
        elif _WITHOUT_EFFECT.fullmatch(name):
            settings["properties"][name] = value or ""
        else:
            raise _invalid(f"Holdfast does not know the topic setting {name!r}")
    return settings


async def describe(call: Call, request: Request) -> Response:
    """Returns the settings of topics. Brokers have none."""

    def describe_one(cluster: Cluster, resource: Request) -> Response:
        if resource.resource_type != _TOPIC:
            return {}
        topic = cluster.streams.describe(resource.resource_name)
        defaults = _FIXED | {name: str(default) for name, (_, default) in _NUMBERS.items()}
        values = {**topic.properties, **_FIXED}
        values |= {name: str(getattr(topic, it)) for name, (it, _) in _NUMBERS.items()}
        configs = [
            {
                "name": name,
                "value": value,
                "config_source": _FROM_DEFAULT if defaults.get(name) == value else _FROM_TOPIC,
            }
            for name, value in values.items()
            if not resource.configuration_keys or name in resource.configuration_keys
        ]
        return {"configs": configs}

    return {"results": await _for_each(call, request, describe_one)}


async def alter(call: Call, request: Request, *, resets: bool = False) -> Response:
    """Sets and resets the settings that are named."""

    def alter_one(cluster: Cluster, resource: Request) -> None:
        if resource.resource_type != _TOPIC:
            raise KafkaError(ErrorCode.invalid_request, "only topics have settings")
        topic = cluster.topic(resource.resource_name)
        configs: dict[str, str | None] = {}
        if resets:
            stored = filter(_WITHOUT_EFFECT.fullmatch, topic.describe().properties)
            configs = dict.fromkeys([*_NUMBERS, *stored])
        for config in resource.configs:
            if (operation := getattr(config, "config_operation", _SET)) not in (_SET, _DELETE):
                raise _invalid(f"{config.name} can only be set or deleted")
            configs[config.name] = config.value if operation == _SET else None
        settings = settings_of(configs)
        if not request.validate_only:
            topic.configure(**settings)

    return {"responses": await _for_each(call, request, alter_one)}


async def replace(call: Call, request: Request) -> Response:
    """As `alter`, and resets the settings that are not named."""
    return await alter(call, request, resets=True)


async def _for_each(call: Call, request: Request, action: Any) -> list[Response]:
    unique = {(it.resource_type, it.resource_name): (it,) for it in request.resources}
    results = await call.attempt_each(action, list(unique.values()))
    return [
        {"resource_type": kind, "resource_name": name, **result}
        for (kind, name), result in zip(unique, results, strict=True)
    ]


def _invalid(message: str) -> KafkaError:
    return KafkaError(ErrorCode.invalid_config, message)
