"""Asks the cluster which blocks of a request it has."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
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
    """Returns for each key whether every part was found. calls: lookups of `stored_keys`."""
    stored = np.ones(keys, dtype=np.bool_)
    for call in calls:
        stored &= call.outcome().good.reshape(-1, keys).all(axis=0)
    return stored


class Lookup:
    """Asks every shard of every group at once; a block is stored if all its shards are."""

    def __init__(
        self,
        handles: Mapping[int, Sequence[SpaceHandle]],
        keys: Mapping[int, Sequence[bytes]],
        places: Mapping[int, Sequence[int]],
        now: float,
    ) -> None:
        """By group: its handles, the keys of all its blocks, and the places of those to ask for.
        now: monotonic seconds."""
        self.keys = keys
        self.places = places
        self.asked_at = now
        self._started: dict[int, list[PendingCall]] = {}
        for group, wanted in places.items():
            some = [keys[group][place] for place in wanted]
            self._started[group] = [
                it.exists(stored_keys(it, some)) for it in handles[group] if some
            ]

    @property
    def asked(self) -> bool:
        """Whether every shard could be asked."""
        return all(started.asked for asked in self._started.values() for started in asked)

    def done(self) -> bool:
        """Whether all have answered, or will not any more."""
        return all(started.done() for asked in self._started.values() for started in asked)

    def wait(self, timeout_s: float) -> None:
        """Waits until it is done, or for `timeout_s`."""
        calls, ended = [it for asked in self._started.values() for it in asked], Event()
        if calls:
            PartCalls(calls).when_done(ended.set)
            ended.wait(timeout_s)

    def found(self, group: int) -> npt.NDArray[np.bool_]:
        """bool[blocks] of one group; of a lookup that is done."""
        stored, places = np.zeros(len(self.keys[group]), dtype=np.bool_), list(self.places[group])
        stored[places] = stored_whole(self._started[group], len(places))
        return stored

    def cancel(self) -> None:
        """Nobody wants the answer any more."""
        for asked in self._started.values():
            for started in asked:
                started.cancel()
