"""The fingerprint of everything that a KV block's bytes depend on; it names the space."""

from __future__ import annotations

import hashlib
import json
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

FORMAT = 1
"""The version of the block format. Changing it gives every engine new spaces."""
_NAME_BYTES_MAX = 128
_TEXT_BYTES_MAX = 1_024
_UNFIT = re.compile(r"[^A-Za-z0-9._-]+")

FieldValue = str | int | float | bool | None
Fields = Mapping[str, FieldValue | Sequence[FieldValue] | Sequence[Sequence[FieldValue]]]


@dataclass(frozen=True, slots=True)
class Fingerprint:
    """The fields that must be equal between the engines that store and load a block."""

    fields: Fields
    """Everything that affects the bytes of a block, and nothing else."""

    def canonical(self) -> bytes:
        """Returns the fields as JSON with sorted names."""
        content = {"holdfast": FORMAT, **self.fields}
        return json.dumps(content, sort_keys=True, separators=(",", ":")).encode()

    @property
    def digest(self) -> str:
        return hashlib.sha256(self.canonical()).hexdigest()

    @property
    def text(self) -> str:
        """The fingerprint of the space: the digest, followed by as much of the JSON as fits."""
        content = f"sha256:{self.digest} {self.canonical().decode()}".encode()
        return content[:_TEXT_BYTES_MAX].decode(errors="ignore")

    def space_name(self, first: str, label: str) -> str:
        """Returns a space name from `first`, a readable `label` and the digest."""
        ending = f"-{self.digest[:32]}"
        fit = _UNFIT.sub("-", label).strip("-")
        return f"{first}-{fit}"[: _NAME_BYTES_MAX - len(ending)] + ending


def differing_fields(own: Fingerprint, others: Iterable[str]) -> Mapping[str, int]:
    """Counts, for each field, how many of the fingerprints in `others` differ from `own`.

    A fingerprint that cannot be parsed counts as "unreadable".
    """
    mine = json.loads(own.canonical())
    found: Counter[str] = Counter()
    for text in others:
        theirs = _fields(text)
        if theirs is None:
            found["unreadable"] += 1
            continue
        names = mine.keys() | theirs.keys()
        found.update(name for name in names if mine.get(name) != theirs.get(name))
    return found


def _fields(text: str) -> Mapping[str, Any] | None:
    try:
        fields = json.loads(text.partition(" ")[2])
    except ValueError:
        return None  # The JSON was truncated, or no integration created the space.
    return fields if isinstance(fields, dict) else None
