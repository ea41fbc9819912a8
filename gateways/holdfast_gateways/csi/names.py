"""Names the volumes that the driver creates, so that it can recognize them later."""

from __future__ import annotations

import hashlib
import re
from dataclasses import dataclass

_STEM = re.compile(r"[a-z0-9][a-z0-9-]{0,49}")


def digest(text: str, digits: int) -> str:
    """Returns the first hexadecimal digits of a text's SHA-256."""
    return hashlib.sha256(text.encode()).hexdigest()[:digits]


@dataclass(frozen=True, slots=True)
class Names:
    """The driver's volume names. Each ends with a checksum that marks the volume as its own.

    The format must never change, or the driver would disown the volumes of earlier releases.
    """

    driver: str
    kind: str
    """ "claim" or "snapshot"."""

    def of(self, requested: str) -> str:
        """Returns the volume name for `requested`, the name that Kubernetes has chosen."""
        stem = requested if _STEM.fullmatch(requested) else digest(requested, 40)
        return f"{stem}-{digest(f'{self.driver}/{self.kind}/{stem}', 12)}"

    def __contains__(self, name: str) -> bool:
        return name == self.of(name.rpartition("-")[0])
