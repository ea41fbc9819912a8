"""The limit on the data in messages, and what the methods of the service share."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from holdfast import Volume
from holdfast.errors import InvalidArgument
from holdfast_gateways.runtime.rpc.service import Call

DATA_BYTES_MAX = 16 << 20
"""The data in one request, and the blocks in one reply."""


def check_data_size(nbytes: int, advice: str) -> None:
    """Raises InvalidArgument, which ends with `advice`, for more data than one message holds."""
    if nbytes > DATA_BYTES_MAX:
        raise InvalidArgument(
            f"the call has {nbytes} bytes of data, and the limit is {DATA_BYTES_MAX} (16 MiB): "
            f"{advice}"
        )


def on_volume(method: Callable[[Volume, Any], Any]) -> Callable[[Call, Any], Any]:
    """Adapts a function that takes the volume which its request names."""

    def adapted(call: Call, request: Any) -> Any:
        return call.client.volumes.run(request.volume, lambda volume: method(volume, request))

    return adapted
