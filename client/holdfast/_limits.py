"""The timeouts and limits of a cluster object."""

from __future__ import annotations

from dataclasses import dataclass, fields

from holdfast.errors import InvalidArgument
from holdfast_kvstore.checks import check_deadline, check_integer
from holdfast_kvstore.policies import TIMES

CONNECT_S_MAX = 60.0


@dataclass(frozen=True, slots=True)
class Timeouts:
    """The default deadlines of calls, in seconds. They are rounded up to at least 1 ms.

    Raises InvalidArgument for a value that is not positive or exceeds ten minutes (one minute for
    `connect_s`).
    """

    get_s: float = TIMES.get_deadline_ms / 1000
    """The deadline of match, exists, get and stat."""
    put_s: float = TIMES.put_deadline_ms / 1000
    """The deadline of put, pin and delete."""
    metadata_s: float = TIMES.metadata_deadline_ms / 1000
    """The deadline of one call to the metadata cluster, including redirects and retries."""
    connect_s: float = 1.0
    """The timeout of one attempt to connect to a data node. Calls on erasure-coded blocks also
    take a node that is silent for this long as failed."""
    close_s: float = 5.0
    """How long closing a cluster or a region waits, also at interpreter exit."""
    file_s: float = 30.0
    """How long a read or write of file data may make no progress, including retries."""

    def __post_init__(self) -> None:
        for field in fields(self):
            check_deadline(field.name, getattr(self, field.name))
        if self.connect_s > CONNECT_S_MAX:
            raise InvalidArgument(
                f"connect_s is {self.connect_s} s, it must be up to {CONNECT_S_MAX} s"
            )


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of one cluster object. Raises InvalidArgument for a value out of range."""

    operations_max: int = 4096
    """The maximum number of calls in flight, up to 2**20. A further call raises Busy."""
    bytes_in_flight_max: int = 4 << 30
    """The maximum payload in flight, up to 2**50 bytes. A further call raises Busy."""
    retry_backoff_ms_min: int = 50
    """The first delay before a failed data node is retried, in milliseconds."""
    retry_backoff_ms_max: int = 2000
    """The longest retry delay, from `retry_backoff_ms_min` to 600,000 milliseconds."""
    rdma_window_bytes: int = 32 << 20
    """The most bytes that data nodes may be writing to this client by RDMA, up to 2**50.

    The limit prevents incast. Gets beyond it wait, and a get that is larger than it runs alone.
    With erasure-coded spaces, a buffer of the same size (at most 1 GiB) is reserved for chunks.
    """
    spare_shards: int = 1
    """For erasure-coded cache blocks: how many shards beyond the K needed for reading must be
    stored before a put succeeds, up to 8. Nodes that cannot be reached are not waited for.
    """

    def __post_init__(self) -> None:
        check_integer("operations_max", self.operations_max, 1, 1 << 20)
        check_integer("bytes_in_flight_max", self.bytes_in_flight_max, 1, 1 << 50)
        check_integer("rdma_window_bytes", self.rdma_window_bytes, 1, 1 << 50)
        check_integer("spare_shards", self.spare_shards, 0, 8)
        check_integer("retry_backoff_ms_max", self.retry_backoff_ms_max, 1, 600_000)
        check_integer(
            "retry_backoff_ms_min", self.retry_backoff_ms_min, 1, self.retry_backoff_ms_max
        )
