"""The redundancy schemes of a space: full replicas, or erasure coding with parity shards."""

from __future__ import annotations

import re
from dataclasses import dataclass

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.policies import LIMITS

_ERASURE_CODE = re.compile(r"ec:([1-9][0-9]{0,3})\+([1-9][0-9]{0,3})\Z")
SHARD_ALIGNMENT_BYTES = 64
"""An erasure code's shard is padded with zeros to a multiple of this size."""
CHUNK_TAIL_BYTES = 32
"""The size of the trailer after a stored shard, which identifies the shard and its block."""
AUTO = "auto"
"""Asks for a cache space whose redundancy is chosen from the number of hosts at its creation."""
AUTO_MIRROR = "mirror:auto"
"""The same without erasure codes, for blocks that a NIC must reach in a GPU's memory."""
AUTOMATIC = (AUTO, AUTO_MIRROR)


@dataclass(frozen=True, slots=True)
class Redundancy:
    """A redundancy scheme: how many nodes store each block, and how many are needed to read it.

    With replication ("single", "mirror:2"), the first `copies` owners of a group each store the
    whole block. With erasure coding ("ec:4+2"), a block is split into `data` shards plus `parity`
    shards, any `data` of which restore it. Raises InvalidArgument for unsupported numbers.
    """

    copies: int = 1
    """The number of full replicas of a block; 1 with erasure coding."""
    data: int = 1
    """The number of owners that are needed to read a block."""
    parity: int = 0
    """The number of parity shards; 0 with replication."""

    def __post_init__(self) -> None:
        if self.parity == 0 and (self.data != 1 or not 1 <= self.copies <= LIMITS.copies_max):
            raise InvalidArgument(
                f"redundancy has {self.copies} copies of {self.data} parts, but it must have 1 to "
                f"{LIMITS.copies_max} whole copies"
            )
        if self.parity and not (
            self.copies == 1
            and 1 <= self.data <= LIMITS.data_shards_max
            and 1 <= self.parity <= LIMITS.parity_shards_max
        ):
            raise InvalidArgument(
                f"redundancy ec:{self.data}+{self.parity} is not supported: use 1 to "
                f"{LIMITS.data_shards_max} data and 1 to {LIMITS.parity_shards_max} parity shards, "
                'as "ec:4+2" or "ec:10+4"'
            )

    @classmethod
    def parse(cls, text: str) -> Redundancy:
        """Reads "single", "mirror:2", "ec:4+2"; raises InvalidArgument for anything else."""
        scheme, _, parameter = text.partition(":")
        if text == "single":
            return cls(1)
        if scheme == "mirror" and parameter.isascii() and parameter.isdigit():
            copies = int(parameter[:4])
            if copies >= 2:
                return cls(copies)
        match = _ERASURE_CODE.match(text)
        if match:
            return cls(1, data=int(match[1]), parity=int(match[2]))
        raise InvalidArgument(
            f'redundancy {text!r} is not valid: use "single", "mirror:2" to '
            f'"mirror:{LIMITS.copies_max}", or "ec:K+M" for K data and M parity shards, as '
            '"ec:4+2"'
        )

    @property
    def is_erasure_coded(self) -> bool:
        """Whether blocks are split into shards, so that each owner holds different bytes."""
        return self.parity > 0

    @property
    def owners(self) -> int:
        """The number of nodes that store a replica or chunk of each block."""
        return self.data + self.parity if self.is_erasure_coded else self.copies

    @property
    def failures(self) -> int:
        """The number of owners that can fail without the loss of a block."""
        return self.owners - self.data

    def chunk_bytes(self, block_bytes: int) -> int:
        """Returns how many bytes one owner stores of a block of `block_bytes`."""
        if not self.is_erasure_coded:
            return block_bytes
        shard_bytes = -(-block_bytes // self.data)
        unaligned = -shard_bytes % SHARD_ALIGNMENT_BYTES
        return shard_bytes + unaligned + CHUNK_TAIL_BYTES

    def __str__(self) -> str:
        if self.is_erasure_coded:
            return f"ec:{self.data}+{self.parity}"
        return "single" if self.copies == 1 else f"mirror:{self.copies}"


SINGLE = Redundancy()
