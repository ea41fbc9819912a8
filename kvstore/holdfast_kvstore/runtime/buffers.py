"""Memory for data that is about to arrive."""

from __future__ import annotations

import numpy as np

_SMALL_BYTES = 64 << 10


def uncleared(nbytes: int) -> memoryview:
    """Returns an uninitialized buffer, because clearing it costs about as much as filling it. It
    may hold old data, so the caller must pass on only the parts that it has overwritten."""
    return (
        memoryview(bytearray(nbytes)) if nbytes < _SMALL_BYTES else np.empty(nbytes, np.uint8).data
    )
