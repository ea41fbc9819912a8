"""Tells decoders through the cluster which prompts are being handed over.

It stands in for `kv_transfer_params` with proxies that send none, such as llm-d's sidecar with the
protocol `shared-storage`. A marker has no contents, and losing one costs only a wait or a miss.
"""

from __future__ import annotations

from holdfast import Region
from holdfast.engines._core.connection import Connection
from holdfast.engines._core.pending_call import PendingCall
from holdfast.engines._core.space_handle import CLOSE_S
from holdfast.engines._identity.fingerprint import Fingerprint

_MARKER_BYTES = 4_096


class Markers:
    """The markers of all models, in one space. No call blocks or raises."""

    def __init__(self, connection: Connection) -> None:
        self._handle = connection.open("handover", Fingerprint({"markers": 1}), _MARKER_BYTES)
        self._zeros = Region.of_buffer(bytearray(_MARKER_BYTES), _MARKER_BYTES, CLOSE_S)

    def put(self, key: bytes) -> PendingCall:
        blocks, deadline_s = self._zeros.blocks(indices=[0]), self._handle.save_s
        return self._handle.attempt(
            [key], lambda space: space.futures.put([key], blocks, deadline=deadline_s)
        )

    def find(self, key: bytes) -> PendingCall:
        return self._handle.attempt([key], lambda it: self._handle.start_lookup([key], False, it))

    def delete(self, key: bytes) -> None:
        deadline_s = self._handle.save_s
        self._handle.attempt([key], lambda space: space.futures.delete([key], deadline=deadline_s))
