"""Records what integrations tell the cluster about their use of blocks."""

from __future__ import annotations

from collections.abc import Callable
from itertools import compress
from typing import Any

import pytest

from holdfast import PackedKeys
from holdfast.engines._core.pending_call import PendingCall
from holdfast.engines._core.space_handle import SpaceHandle


class Advice:
    """Watches every handle of the process. The calls still reach the cluster."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._calls: list[tuple[str, list[bytes], tuple[Any, ...], PendingCall]] = []
        for name in ("put", "touch", "prefetch", "retain"):
            monkeypatch.setattr(SpaceHandle, name, self._watched(name, getattr(SpaceHandle, name)))
        self._retaining: dict[str, SpaceHandle] = {}

    def keys(self, name: str) -> list[bytes]:
        """Returns the keys of all calls of one method, in order."""
        return [key for called, keys, _, _ in self._calls if called == name for key in keys]

    def positions(self) -> dict[bytes, int]:
        """Returns the position with which each key was put."""
        puts = [(keys, more[1]) for called, keys, more, _ in self._calls if called == "put"]
        return {key: place for keys, first in puts for place, key in enumerate(keys, first)}

    def retained(self, holder: str) -> dict[bytes, float]:
        """Returns the longest time for which each key was retained for `holder`, or nothing if the
        nodes do not list the holder."""
        held: dict[bytes, float] = {}
        for called, keys, more, call in list(self._calls):
            if called == "retain" and more[-1] == holder:
                for key in compress(keys, call.outcome().good):
                    held[key] = max(more[0], held.get(key, 0))
        spaces = [it._space for it in list(self._retaining.values()) if it._space is not None]
        is_listed = any(it.holder == holder for space in spaces for it in space.retentions())
        return held if is_listed else {}

    def _watched(self, name: str, method: Callable[..., PendingCall]) -> Callable[..., PendingCall]:
        def watched(handle: SpaceHandle, keys: Any, *more: Any) -> PendingCall:
            listed = keys.as_array() if isinstance(keys, PackedKeys) else keys
            call = method(handle, keys, *more)
            if name == "retain":
                self._retaining[handle.name] = handle
            self._calls.append((name, [bytes(key) for key in listed], more, call))
            return call

        return watched


def hints(*actions: str, **payload: Any) -> dict[str, Any]:
    """Returns an envelope with a `holdfast.*` action of each name."""
    return {"actions": [{"action_type": f"holdfast.{it}", "payload": payload} for it in actions]}
