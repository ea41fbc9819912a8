"""Slices: immutable runs of equally sized chunks, which hold the data of files."""

from __future__ import annotations

import hashlib
from functools import lru_cache

from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.policies import LIMITS

STANDARD_CHUNK_BYTES = (4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20)
"""The standard chunk sizes. The largest is not used if the data nodes' flash is very small."""
STANDARD_CLASSES = len(STANDARD_CHUNK_BYTES)
_PAGE_BYTES = 4096
FITTED_CHUNK_BYTES = tuple(4 * pages * _PAGE_BYTES - 512 for pages in (3, 5, 7, 8, 11))
"""The "fitted" chunk sizes, whose erasure-coded shards end just before a flash page boundary. The
trailer and the encryption overhead fit in that gap. With a standard size, they take an extra
page."""
CHUNK_BYTES = STANDARD_CHUNK_BYTES + FITTED_CHUNK_BYTES
"""The chunk size of each size class."""
_FITTED_BYTES_MIN = 32 << 10
"""The smallest slice that uses fitted chunks. A smaller one would waste too much of a chunk."""
_REPLICATED_BYTES_MAX = 16 << 10
"""Chunks up to this size are replicated: flash would round each of their shards up to a page."""
SLICE_CHUNKS_MAX = 256
SLICE_ID_BYTES = 16
WRITE_SECRET_BYTES = 15
"""The size of a slice's write secret. Adding a one-byte chunk index gives a block id's 16 bytes."""


def slice_id_of(write_secret: bytes) -> bytes:
    """Returns the id of a slice. Readers learn the id, and only the writer knows the secret."""
    return hashlib.sha256(b"holdfast slice id v1" + write_secret).digest()[:SLICE_ID_BYTES]


def write_key(write_secret: bytes, index: int) -> bytes:
    """Returns the secret key for putting a chunk. Readers get the chunk by `chunk_key` instead."""
    return write_secret + bytes([index])


def chunk_key(slice_id: bytes, index: int) -> bytes:
    """Returns the key of one chunk in the space of its size class."""
    return slice_id + index.to_bytes(2, "big")


def chunks_for(nbytes: int, size_class: int) -> int:
    """Returns the number of chunks that `nbytes` take."""
    return -(-nbytes // CHUNK_BYTES[size_class])


def chunk_redundancy(redundancy: Redundancy, chunk_bytes: int) -> Redundancy:
    """Returns how a volume or topic of `redundancy` stores its chunks of one size."""
    if chunk_bytes > _REPLICATED_BYTES_MAX:
        return redundancy
    copies = redundancy.failures + 1
    return Redundancy(copies) if copies <= LIMITS.copies_max else Redundancy(1, 1, copies - 1)


def classes_with_fitted(listed: int) -> int:
    """Returns the number of usable size classes, including fitted ones, for a volume or topic that
    has `listed` spaces. The fitted classes are usable only if it has all the standard ones."""
    return len(CHUNK_BYTES) if listed >= STANDARD_CLASSES else listed


def size_class_for(nbytes: int, classes: int, redundancy: str = "", readers: int = 0) -> int:
    """Returns the size class for a slice of `nbytes`, among the first `classes`.

    A small erasure-coded slice gets the class that takes the least flash, if `classes` includes the
    fitted ones. Any other slice gets the largest standard class that adds at most 25 % of padding.

    `readers` is the number of readers that each read one part of the slice. Chunks are always read
    whole, so they are kept no larger than one part. With a single reader, a fitted chunk can be
    larger than the slice.
    """
    chunk_bytes_max = nbytes // readers if readers else STANDARD_CHUNK_BYTES[-1]
    if classes > STANDARD_CLASSES and _FITTED_BYTES_MIN <= nbytes < STANDARD_CHUNK_BYTES[-1]:
        costs = [
            (chunks_for(nbytes, size_class) * cost, size_class)
            for size_class, cost in enumerate(_chunk_costs(redundancy))
            if CHUNK_BYTES[size_class] <= chunk_bytes_max
            or (readers == 1 and size_class >= STANDARD_CLASSES)
        ]
        if costs:
            return min(costs)[1]
    for size_class in range(min(classes, STANDARD_CLASSES) - 1, 0, -1):
        chunk_bytes = CHUNK_BYTES[size_class]
        padded_bytes = chunks_for(nbytes, size_class) * chunk_bytes
        if chunk_bytes <= chunk_bytes_max and padded_bytes * 4 <= nbytes * 5:
            return size_class
    return 0


@lru_cache(maxsize=64)
def _chunk_costs(text: str) -> tuple[int, ...]:
    """Returns the bytes of flash that a chunk of each class takes, or () without erasure coding.

    Each stored block costs an extra half page, so that fewer, larger chunks win a near tie.
    """
    if not text or not (redundancy := Redundancy.parse(text)).is_erasure_coded:
        return ()
    costs = []
    for chunk_bytes in CHUNK_BYTES:
        scheme = chunk_redundancy(redundancy, chunk_bytes)
        pages = -(-scheme.chunk_bytes(chunk_bytes) // _PAGE_BYTES)
        costs.append(scheme.owners * (pages * _PAGE_BYTES + _PAGE_BYTES // 2))
    return tuple(costs)
