"""Creates the topics and the trigger of a function, and refuses another function of its name."""

from __future__ import annotations

import contextlib
from functools import partial

from holdfast import AlreadyExists, Cluster, InvalidArgument, NotFound, PermissionDenied, Topic
from holdfast._functions.declaration import FunctionSpec
from holdfast._functions.registry import dead_letter_topic, resource_name
from holdfast._functions.triggers import Trigger
from holdfast_kvstore.existing import check_same
from holdfast_kvstore.functions import (
    BASELINE_PROPERTY,
    FUNCTION_PROPERTY,
    MODULE_PROPERTY,
    SOURCE_PROPERTY,
)

_PARTITIONS = 16
_BATCH_BYTES = 8 << 20
"""The batch size limit of a function's topics. It is the highest allowed value, because records of
any other topic may be copied to them."""
_FILTER = ("volume", "prefix", "suffix", "schedule")


def register(cluster: Cluster, spec: FunctionSpec, replace: bool = False) -> None:
    """Registers a function. Every worker does so when it starts.

    Changes nothing if the function is registered as it is declared. Raises AlreadyExists if its
    name is registered with another source or from another module, unless `replace` is set.
    """
    name, dead = resource_name(spec.name), dead_letter_topic(spec.name)
    if spec.topic in (name, dead):
        raise InvalidArgument(f"function {spec.name!r} cannot read its own topic {spec.topic!r}")
    if spec.volume:
        cluster.volume(spec.volume)
    if spec.topic:
        cluster.topic(spec.topic)
    _open_topic(cluster, dead, 1, spec.name, {})
    # The topic is created with these properties, so of two functions that race, one is refused.
    identity = {SOURCE_PROPERTY: spec.topic, MODULE_PROPERTY: spec.module}
    inbox = _open_topic(cluster, name, _PARTITIONS, spec.name, identity)
    properties = inbox.describe().properties
    module = properties.get(MODULE_PROPERTY, "")
    if not replace:
        stored = {"topic": properties.get(SOURCE_PROPERTY, ""), "module": module or spec.module}
        asked = {"topic": spec.topic, "module": spec.module or None}
        check_same(stored, asked, partial(_taken, spec))
    if not spec.topic:
        _put_trigger(cluster, spec, replace)
    elif _find_trigger(cluster, name):
        with contextlib.suppress(NotFound):
            cluster.triggers.delete(name)
    wanted = dict.fromkeys((SOURCE_PROPERTY, BASELINE_PROPERTY), spec.topic)
    if any(properties.get(key, "") != spec.topic for key in wanted):
        if spec.topic:
            _commit_baseline(cluster, name, spec.topic)
        inbox.configure(properties=wanted)
    if module != spec.module and (replace or not module):
        # A function of an earlier release has no module, and its worker's key may lack `manage`.
        with contextlib.suppress(*() if replace else (PermissionDenied,)):
            inbox.configure(properties={MODULE_PROPERTY: spec.module})


def _put_trigger(cluster: Cluster, spec: FunctionSpec, replace: bool) -> None:
    name, asked = resource_name(spec.name), {it: getattr(spec, it) for it in _FILTER}
    put = partial(
        cluster.triggers.create, name, topic=name, kinds=spec.kinds, backfill=spec.backfill, **asked
    )
    if not replace:
        if (trigger := _find_trigger(cluster, name)) is None:
            try:
                put()
                return
            except AlreadyExists:  # Another worker was faster, or this key may not see the trigger.
                if (trigger := _find_trigger(cluster, name)) is None:
                    raise
        stored = {it: getattr(trigger, it) for it in _FILTER} | {"kinds": sorted(trigger.kinds)}
        check_same(stored, asked | {"kinds": sorted(spec.kinds)}, partial(_taken, spec))
    put(replace=True)  # This also resumes a trigger whose key has ended.


def _find_trigger(cluster: Cluster, name: str) -> Trigger | None:
    return next((it for it in cluster.triggers.list() if it.name == name), None)


def _taken(spec: FunctionSpec, setting: str, stored: str, asked: str) -> AlreadyExists:
    return AlreadyExists(
        f"a function named {spec.name!r} exists with {setting} {stored}, not {asked}: give this "
        "one another name=, or pass --replace if it is a new version of that function"
    )


def _commit_baseline(cluster: Cluster, group: str, topic: str) -> None:
    """Commits the start offsets, so that records dropped earlier do not count as lost."""
    ranges = cluster.streams.describe(topic).ranges
    known = {it.partition for it in cluster.streams.committed(group, [topic])}
    starts = {(topic, it.partition): it.start_offset for it in ranges if it.partition not in known}
    for error in cluster.streams.commit_offsets(group, starts).values():
        raise error


def _open_topic(
    cluster: Cluster, name: str, partitions: int, function: str, properties: dict[str, str]
) -> Topic:
    """Opens or creates a function's topic. It has no retention: workers delete finished events."""
    try:
        topic = cluster.topic(name)
    except NotFound:
        with contextlib.suppress(AlreadyExists):
            cluster.streams.create(
                name,
                partitions=partitions,
                retention_ms=-1,
                max_batch_bytes=_BATCH_BYTES,
                properties={FUNCTION_PROPERTY: function, **properties},
            )
        topic = cluster.topic(name)
    if topic.describe().properties.get(FUNCTION_PROPERTY) != function:
        raise AlreadyExists(f"topic {name!r} belongs to no function: give {function} another name=")
    return topic
