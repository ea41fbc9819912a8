"""Makes imports cheaper, because they are most of a short command's time."""

from __future__ import annotations

import gc
import os
from collections.abc import Iterator
from contextlib import contextmanager

_THREADS = "OPENBLAS_NUM_THREADS"


@contextmanager
def importing() -> Iterator[None]:
    """Speeds up the block's imports: it pauses garbage collection, and gives numpy one thread.

    Collections during imports are wasted, because modules stay alive. By default, numpy starts a
    spinning thread on each core, although no command multiplies matrices. OPENBLAS_NUM_THREADS is
    restored afterwards, so that worker processes do not inherit the limit.
    """
    is_chosen = _THREADS in os.environ
    os.environ.setdefault(_THREADS, "1")
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
        if not is_chosen:
            os.environ.pop(_THREADS, None)
