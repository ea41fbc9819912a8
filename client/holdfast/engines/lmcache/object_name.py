"""The names that LMCache gives to objects."""

from __future__ import annotations

from dataclasses import dataclass, replace

from holdfast_kvstore.policies import LIMITS

HASH_CHARACTERS_MIN = 32
"""The fewest hexadecimal characters of a trustworthy chunk hash. Python's own hash (LMCache's
`builtin`) has only 16, so it can collide, and it also differs between processes."""
_PART_BYTES = 8
_NAME_BYTES_MAX = LIMITS.key_bytes_max - _PART_BYTES


class UnfitNameError(Exception):
    """An object name that is not safe to store. `reason` names the counter for it."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


@dataclass(frozen=True, slots=True)
class ObjectName:
    """A parsed name, `model@rank@group@hash[@salt]`. Rank, group and hash are hexadecimal."""

    key: bytes
    """The whole name, as the object's key."""
    model: str
    family: str
    """The prefix `model@rank@group`. All objects of one family have the same size."""
    rank: int
    """LMCache's `kv_rank`, which packs the KV shard's number and the number of KV shards."""
    is_salted: bool = False

    @classmethod
    def parse(cls, text: str) -> ObjectName:
        """Raises UnfitNameError for an unknown form and for a hash that cannot be trusted."""
        fields = text.split("@")
        key = text.encode()
        if len(fields) not in (4, 5) or len(key) > _NAME_BYTES_MAX:
            raise UnfitNameError("unknown_form")
        model, rank, group, digest = fields[:4]
        if len(digest) < HASH_CHARACTERS_MIN:
            raise UnfitNameError("unstable_hash")
        try:
            return cls(key, model, f"{model}@{rank}@{group}", int(rank, 16), any(fields[4:]))
        except ValueError:
            raise UnfitNameError("unknown_form") from None

    def with_suffix(self, suffix: bytes) -> ObjectName:
        """Returns the name with a longer key. Raises UnfitNameError if the key gets too long."""
        if len(self.key) + len(suffix) > _NAME_BYTES_MAX:
            raise UnfitNameError("unknown_form")
        return replace(self, key=self.key + suffix)

    def part(self, number: int, parts: int) -> bytes:
        """Returns the key of block `number` of an object that is split into `parts` blocks."""
        return self.key if parts == 1 else self.key + b"#" + str(number).encode()
