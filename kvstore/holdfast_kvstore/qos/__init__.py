"""Quality of service: the ranges of a tenant's settings."""

from __future__ import annotations

from holdfast_kvstore.checks import check_integer

WEIGHT_DEFAULT = 1
WEIGHT_MAX = 1000
BANDWIDTH_MIN = 1 << 10
"""The lowest bandwidth limit, in bytes per second."""
RATE_MAX = 1 << 50
"""The highest limit, in bytes or operations per second."""


def check_qos(weight: int | None, max_bandwidth: int | None, max_ops: int | None) -> None:
    """Raises InvalidArgument for a setting that is out of range. None is not checked."""
    if weight is not None:
        check_integer("weight", weight, 1, WEIGHT_MAX)
    if max_bandwidth is not None:
        least = 0 if max_bandwidth == 0 else BANDWIDTH_MIN
        check_integer("max_bandwidth", max_bandwidth, least, RATE_MAX)
    if max_ops is not None:
        check_integer("max_ops", max_ops, 0, RATE_MAX)
