"""Checks the content of an object against its ETag, where that is made of MD5 digests."""

from __future__ import annotations

import hashlib
import re

_MD5_ETAG = re.compile(r'"?([0-9a-f]{32})(?:-([1-9]\d{0,4}))?"?')


def parts_of(etag: str) -> int | None:
    """Returns the part count of a multipart ETag, 0 for a plain digest, or None for other forms."""
    found = _MD5_ETAG.fullmatch(etag)
    return int(found[2] or 0) if found else None


class EtagDigest:
    """Computes the ETag of content that was uploaded in parts of `part_bytes`."""

    def __init__(self, part_bytes: int) -> None:
        self._part_bytes = part_bytes
        self._digests: list[bytes] = []
        self._part, self._left = hashlib.md5(usedforsecurity=False), part_bytes

    def update(self, chunk: bytes) -> None:
        rest = memoryview(chunk)
        while rest:
            if not self._left:
                self._digests.append(self._part.digest())
                self._part, self._left = hashlib.md5(usedforsecurity=False), self._part_bytes
            piece, rest = rest[: self._left], rest[self._left :]
            self._part.update(piece)
            self._left -= len(piece)

    def matches(self, etag: str) -> bool:
        if "-" not in etag:
            return etag.strip('"') == self._part.hexdigest()
        digests = [*self._digests, self._part.digest()]
        whole = hashlib.md5(b"".join(digests), usedforsecurity=False)
        return etag.strip('"') == f"{whole.hexdigest()}-{len(digests)}"
