"""Validates every record of an append, within bounds on the work that compression can cause."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from threading import BoundedSemaphore

from holdfast.errors import Busy, InvalidArgument
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.waiting import off_loop
from holdfast_kvstore.streams.batches import Contents, Data, Summary, inspect
from holdfast_kvstore.streams.limits import EXPANDED_BYTES_MAX
from holdfast_native import RecordsTooLargeError

_USUAL_EXPANSION, _USUAL_BYTES = 256, 16 << 20
"""A batch within both limits causes work in proportion to its size, and needs little memory."""
_EXTRA_BYTES = 1 << 30
"""How much the other batches of one append may expand to, together."""
_WAIT_S = 10
_expansions = BoundedSemaphore(2)
"""Bounds the memory that this process uses for those other batches."""
Inspected = tuple[Data, Summary, Contents]


class Inspector:
    """Validates the batches of one append."""

    def __init__(self) -> None:
        self._extra_bytes = _EXTRA_BYTES

    def inspect(self, partition: int, batch: Data) -> Inspected:
        """As `batches.inspect`. Raises InvalidArgument or Busy."""
        limit = min(_USUAL_BYTES, _USUAL_EXPANSION * len(batch))
        with suppress(RecordsTooLargeError):
            return inspect(partition, batch, limit)
        # The expanded size is unknown, so the limit grows in steps, and each step is charged.
        while limit < EXPANDED_BYTES_MAX:
            if self._extra_bytes <= 0:
                raise Busy("the batches of this append expand too much together: send fewer")
            limit = min(4 * limit, EXPANDED_BYTES_MAX)
            self._extra_bytes -= limit
            with suppress(RecordsTooLargeError):
                return off_loop(partial(_inspect_in_turn, partition, batch, limit))
        raise InvalidArgument(
            f"the records of a batch expand to more than {EXPANDED_BYTES_MAX >> 20} MiB: send "
            "smaller batches",
            reason=Reason.BATCH_TOO_LARGE,
        )


def _inspect_in_turn(partition: int, batch: Data, limit: int) -> Inspected:
    if not _expansions.acquire(timeout=_WAIT_S):
        raise Busy("too many highly compressed batches are waiting to be validated: retry")
    try:
        return inspect(partition, batch, limit)
    finally:
        _expansions.release()
