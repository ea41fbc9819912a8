"""Topic ids, by which newer versions of the protocol name topics."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from time import monotonic
from typing import Any

from holdfast import Cluster, TopicInfo
from holdfast.errors import InvalidArgument, NotFound
from holdfast_kvstore.streams.limits import check_topic_name

_PREFIX = b"holdfast"
_TRUSTED_S = 5.0
"""How long an id's topic name is cached. A deleted topic's id may resolve for this long."""
_KEPT_MAX = 4096
_DESCRIBED_MAX = 8
"""For more topics than this, one listing is cheaper than describing each."""


def uuid_of(topic_id: int) -> bytes:
    """Returns the protocol's form of `TopicInfo.id`."""
    return _PREFIX + topic_id.to_bytes(8)


def is_valid_name(name: str) -> bool:
    """Returns whether a topic can have this name."""
    with suppress(InvalidArgument):
        check_topic_name(name)
        return True
    return False


class TopicNames:
    """Resolves the topic ids of one connection to names, with that connection's key.

    If the key has no access to a topic, its id is unknown, as if the topic had never existed.
    """

    def __init__(self) -> None:
        self._known: dict[bytes, tuple[str, float]] = {}
        self._lock = asyncio.Lock()
        """Makes pipelined requests leave `resolve` in the order in which they entered it."""

    async def resolve(
        self,
        ids: set[bytes],
        run: Callable[[Callable[[Cluster], Any]], Awaitable[Any]],
        *,
        is_fresh: bool = False,
    ) -> dict[bytes, str]:
        """Returns the names of those topics that exist. Raises the errors of `run`.

        With `is_fresh`, the cluster is asked even about the ids that are known.
        """
        async with self._lock:
            now_s, known = monotonic(), self._known
            trusted = () if is_fresh else ids & known.keys()
            names = {it: known[it][0] for it in trusted if now_s < known[it][1]}
            if missing := ids - names.keys():
                former = [known.pop(it, ("",))[0] for it in missing]
                for topic in await run(lambda cluster: _describe(cluster, former)):
                    if (uuid := uuid_of(topic.id)) in missing:
                        if len(known) >= _KEPT_MAX:
                            del known[next(iter(known))]
                        names[uuid] = sys.intern(topic.name)
                        known[uuid] = names[uuid], now_s + _TRUSTED_S
            return names


def _describe(cluster: Cluster, names: list[str]) -> list[TopicInfo]:
    """Describes the named topics. If there are many names, or one is "", it describes all
    topics."""
    if len(names) > _DESCRIBED_MAX or not all(names):
        return cluster.streams.describe_all()
    found = []
    for name in names:
        with suppress(NotFound):
            found.append(cluster.streams.describe(name))
    return found
