"""An object's checksum and the sizes of its parts, which are kept in an extended attribute."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby

import msgpack

from holdfast_gateways.s3.payload.checksums import ALGORITHMS, FULL_OBJECT, Algorithm, encoded
from holdfast_kvstore.objects.limits import PARTS_MAX

XATTR = "s3.content"
_DIGEST_BYTES_MAX = 40_000
"""The most bytes of part digests to keep. Above it, only the whole object's checksum is kept."""


@dataclass(frozen=True, slots=True)
class Content:
    """An object's checksum and part sizes. They are stored with the object's ETag, and are ignored
    once another protocol has changed the file."""

    algorithm: Algorithm | None = None
    checksum: str = ""
    kind: str = FULL_OBJECT
    part_sizes: Sequence[int] = ()
    """Empty unless the object is the result of a multipart upload."""
    part_digests: bytes = b""

    @classmethod
    def of_digest(cls, algorithm: Algorithm | None, digest: bytes) -> Content:
        """Returns the `Content` of an object or part that was stored in one piece."""
        return cls(algorithm, encoded(digest))

    @classmethod
    def load(cls, xattrs: Mapping[str, bytes], etag: str) -> Content:
        """Parses the attribute. If it is missing, outdated or invalid, the result is empty."""
        if XATTR not in xattrs:
            return cls()
        try:
            stored_etag, name, checksum, kind, runs, digests = msgpack.unpackb(xattrs[XATTR])
            if stored_etag != etag or sum(abs(count) for count, _ in runs) > PARTS_MAX:
                return cls()
            sizes = [abs(int(size)) for count, size in runs for _ in range(count)]
            return cls(ALGORITHMS.get(name), str(checksum), str(kind), sizes, b"" + digests)
        except (ValueError, TypeError, OverflowError):
            return cls()

    def xattrs(self, etag: str) -> dict[str, bytes]:
        """Returns the attribute for a file with this ETag, if there is anything to keep."""
        if self.algorithm is None and not self.part_sizes:
            return {}
        runs = [(len(list(run)), size) for size, run in groupby(self.part_sizes)]
        digests = self.part_digests if len(self.part_digests) <= _DIGEST_BYTES_MAX else b""
        name = self.algorithm.name if self.algorithm else ""
        return {XATTR: msgpack.packb([etag, name, self.checksum, self.kind, runs, digests])}

    def checksum_of_part(self, number: int) -> str:
        """Returns the checksum of a part, counted from 1, or "" if it is not known."""
        nbytes = len(self.part_digests) // len(self.part_sizes)
        return encoded(self.part_digests[(number - 1) * nbytes : number * nbytes])

    def headers(self, checksum: str | None = None) -> dict[str, str]:
        """Returns the headers with the object's checksum, or with that of one of its parts."""
        checksum = self.checksum if checksum is None else checksum
        if self.algorithm is None or not checksum:
            return {}
        return {self.algorithm.header: checksum, "x-amz-checksum-type": self.kind}

    def elements(self, checksum: str | None = None) -> dict[str, str]:
        """Returns the XML fields for the object's checksum and its type. If a part's `checksum` is
        given, it returns only the field for that."""
        if self.algorithm is None or checksum == "":
            return {}
        if checksum is not None:
            return {self.algorithm.element: checksum}
        return {self.algorithm.element: self.checksum, "ChecksumType": self.kind}
