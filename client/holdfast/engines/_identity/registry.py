"""A small space in which engines with equal weights agree on one name for them.

An engine that starts from a checkpoint names its weights by the files, which hold across versions
and kinds of parallelism. An engine that was updated in place knows only a digest of its tensors.
So each engine records its name under that digest, and a later one takes the name that it finds.
Losing a record only keeps engines from sharing.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Sequence
from dataclasses import astuple, dataclass
from threading import Event

from holdfast import Region
from holdfast.engines._core.connection import Connection
from holdfast.engines._core.space_handle import CLOSE_S
from holdfast.engines._identity.fingerprint import Fingerprint
from holdfast.errors import DeadlineExceeded

_RECORD_BYTES = 4_096
_OPEN_S = 10.0
_CALL_S = 2.0
"""The deadline of one call. After an update, the engine waits for three."""


@dataclass(frozen=True, slots=True)
class WeightsName:
    """Where the KV of one set of weights is stored."""

    weights: str
    config: str | None
    """With `weights`, the fingerprint fields of the checkpoint whose spaces hold the blocks."""
    salt: str = ""
    """The hexadecimal salt of the keys, which is empty for that checkpoint's own weights."""


class Registry:
    """Reads and writes records. Calls block up to their deadlines, and never raise."""

    def __init__(self, connection: Connection) -> None:
        """Opens the space, and waits for that for a bounded time."""
        self._handle = connection.open("weights", Fingerprint({"registry": 1}), _RECORD_BYTES)
        settled = Event()
        self._handle.when_settled(settled.set)
        settled.wait(_OPEN_S)

    def read(self, key: bytes) -> WeightsName | None:
        """Returns the name that is recorded under `key`, or None if none can be read."""
        record = bytearray(_RECORD_BYTES)
        if not self._transfer("get", key, record):
            return None
        try:
            weights, config, salt = json.loads(record)
            return WeightsName(weights, config, bytes.fromhex(salt).hex())
        except (TypeError, ValueError):
            return None

    def write(self, keys: Sequence[bytes], name: WeightsName) -> None:
        """Records `name` under each key that has no record, and delays the others' eviction."""
        record = bytearray(json.dumps(astuple(name)).encode().ljust(_RECORD_BYTES))
        for key in keys:
            self._transfer("put", key, record)
        self._handle.attempt(
            keys, lambda space: space.futures.touch(keys, deadline=_CALL_S)
        ).outcome()

    def _transfer(self, method: str, key: bytes, record: bytearray) -> bool:
        region = Region.transient(record, _RECORD_BYTES, CLOSE_S)
        blocks = region.blocks(indices=[0])
        call = self._handle.attempt(
            [key], lambda space: getattr(space.futures, method)([key], blocks, deadline=_CALL_S)
        )
        is_good = bool(call.outcome().good.all())
        with contextlib.suppress(DeadlineExceeded):
            region.close()
        return is_good
