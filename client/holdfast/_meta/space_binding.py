"""The identity of an open space, the failures that it tolerates, and whether it is still usable."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from holdfast.errors import HoldfastError, SpaceMismatch
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.existing import check_same
from holdfast_proto import meta_pb2 as pb
from holdfast_proto.meta_pb2 import SpaceInfo


@dataclass(frozen=True, slots=True)
class FaultTolerance:
    """The fault tolerance of a space's worst-placed block when the space was created."""

    redundancy: str
    """The redundancy of the space."""
    owners: int
    """The number of nodes that should hold a replica or shard of each block."""
    placed: int
    """The number of nodes that actually hold one. It can be below `owners` after `force`."""
    failures: int
    """The number of failures that the redundancy is meant to tolerate."""
    hosts: int
    """The number of arbitrary hosts that can fail without the loss of a block."""

    @classmethod
    def read(cls, found: pb.Survival) -> FaultTolerance:
        """Converts the metadata cluster's response."""
        return cls(found.redundancy, found.owners, found.placed, found.failures, found.hosts)

    @property
    def is_whole(self) -> bool:
        """Whether every block tolerates as many failures as its redundancy is meant to."""
        return self.placed >= self.owners and self.hosts >= self.failures

    def __str__(self) -> str:
        failures = "failure" if self.hosts == 1 else "failures"
        instead = f" instead of {self.failures}" if self.hosts < self.failures else ""
        what = "shards" if self.redundancy.startswith("ec:") else "copies"
        return (
            f"placed {self.placed} of {self.owners} {what}; survives {self.hosts} "
            f"{failures}{instead}"
        )


@dataclass(slots=True)
class SpaceBinding:
    """A space of this tenant as the metadata cluster described it when it was opened."""

    info: SpaceInfo
    fault_tolerance: FaultTolerance | None = None
    """The space's fault tolerance if the request that opened the space also created it."""
    failure: HoldfastError | None = None
    """Set by the background thread once the space is gone; every later call raises it."""

    @property
    def name(self) -> str:
        return self.info.name

    @property
    def number(self) -> int:
        return self.info.number

    @property
    def block_bytes(self) -> int:
        return self.info.block_bytes

    @property
    def storage_class(self) -> str:
        """Either "cache" or "durable"."""
        return self.info.storage_class

    @property
    def redundancy(self) -> Redundancy:
        return Redundancy.parse(self.info.redundancy)

    @property
    def owners(self) -> int:
        """The number of nodes that hold a replica or shard of each block."""
        return self.redundancy.owners

    def matching(self, ttl: int | None, priority: int | None) -> SpaceBinding:
        """Returns this binding, or raises SpaceMismatch. The metadata cluster does not compare
        these two settings, because a request cannot tell 0 from unset."""
        stored = {"ttl": self.info.ttl_s, "priority": self.info.priority}
        refusal = partial(SpaceMismatch, f"{self.info.tenant}/{self.name}")
        check_same(stored, {"ttl": ttl, "priority": priority}, refusal)
        return self

    def check_usable(self) -> None:
        """Raises NotFound once the space was deleted."""
        if self.failure is not None:
            # Raise a copy, because a shared exception would accumulate all callers' tracebacks.
            raise type(self.failure)(self.failure.message, **self.failure.details)
