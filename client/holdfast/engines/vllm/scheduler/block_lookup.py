"""Asks the cluster which blocks of a request it has."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import compress
from threading import Event

import numpy as np
import numpy.typing as npt

from holdfast.engines._core.parts import part_keys
from holdfast.engines._core.pending_call import PartCalls, PendingCall
from holdfast.engines._core.space_handle import SpaceHandle


def stored_keys(handle: SpaceHandle, keys: Sequence[bytes]) -> list[bytes]:
    """Returns the keys of all parts of the blocks, part by part."""
    return [key for part in part_keys(keys, handle.parts) for key in part]


def stored_whole(calls: Sequence[PendingCall], keys: int) -> npt.NDArray[np.bool_]:
    """Returns for each key whether `calls`, which look up `stored_keys`, found all its parts."""
    stored = np.ones(keys, dtype=np.bool_)
    for call in calls:
        stored &= call.outcome().good.reshape(-1, keys).all(axis=0)
    return stored


class Lookup:
    """Looks up all KV shards of all groups at once. A block is stored if all its shards are."""

    def __init__(
        self,
        handles: Mapping[int, Sequence[SpaceHandle]],
        keys: Mapping[int, Sequence[bytes]],
        places: Mapping[int, Sequence[int]],
        now: float,
        prompt_group: int | None = None,
    ) -> None:
        """Starts the lookups at the monotonic time `now`. For each KV group, `handles` has its
        spaces, `keys` the keys of all its blocks, and `places` the indices of those to look up.
        The first space of `prompt_group` counts the keys for the hit rate curve."""
        self.keys = keys
        self.places = places
        self.asked_at = now
        self._started: dict[int, list[PendingCall]] = {}
        for group, wanted in places.items():
            some = [keys[group][place] for place in wanted]
            self._started[group] = [
                it.exists(stored_keys(it, some), prompt=group == prompt_group and not shard)
                for shard, it in enumerate(handles[group])
                if some
            ]
        self._calls = [call for calls in self._started.values() for call in calls]

    @property
    def asked(self) -> bool:
        return all(call.asked for call in self._calls)

    def done(self) -> bool:
        return all(call.done() for call in self._calls)

    def wait(self, timeout_s: float) -> None:
        if self._calls:
            ended = Event()
            PartCalls(self._calls).when_done(ended.set)
            ended.wait(timeout_s)

    def found(self, group: int) -> npt.NDArray[np.bool_]:
        """Returns a mask of the stored blocks of one group. The lookup must be done."""
        stored, places = np.zeros(len(self.keys[group]), dtype=np.bool_), list(self.places[group])
        stored[places] = stored_whole(self._started[group], len(places))
        return stored

    def stored(self, group: int) -> list[bytes]:
        """Returns the keys of the stored blocks of one group. The lookup must be done."""
        return list(compress(self.keys[group], self.found(group)))

    def cancel(self) -> None:
        for call in self._calls:
            call.cancel()
