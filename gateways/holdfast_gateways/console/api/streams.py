"""A tenant's topics with their consumer groups, and its functions and triggers."""

from __future__ import annotations

import contextlib

from holdfast.errors import NotFound, PermissionDenied
from holdfast_gateways.console.api.call import Call, plain

_GROUPS_MAX = 100


def list_topics(call: Call) -> object:
    """Returns the topics that the session's key has access to."""
    return plain(call.cluster.streams.describe_all())


def describe_topic(call: Call) -> object:
    """Returns a topic with its partitions, and the lag of the first groups that read it."""
    streams, name = call.cluster.streams, call.arguments.text("topic")
    info, groups = streams.describe(name), []
    with contextlib.suppress(PermissionDenied):  # A key that only writes sees no groups.
        for group in streams.groups(name)[:_GROUPS_MAX]:
            with contextlib.suppress(NotFound):
                offsets = {it.partition: it for it in streams.committed(group, [name])}
                lag = sum(
                    offsets[it.partition].lag
                    if it.partition in offsets
                    else it.end_offset - it.start_offset
                    for it in info.ranges
                )
                committed_at_ms = max((it.committed_at_ms for it in offsets.values()), default=0)
                groups.append({"name": group, "lag": lag, "committed_at_ms": committed_at_ms})
    return plain({"info": info, "groups": groups})


def list_functions(call: Call) -> object:
    """Returns the functions and the triggers that the key may see."""
    triggers = [plain(it) | {"source": it.source} for it in call.cluster.triggers.list()]
    return {"functions": plain(call.cluster.functions.list()), "triggers": triggers}


def replay(call: Call) -> object:
    """Delivers a function's dead letters again."""
    return {"events": call.cluster.functions.replay(call.arguments.text("name"))}
