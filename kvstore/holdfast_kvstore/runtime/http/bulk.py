"""Sends large response bodies from worker threads. Most of a download's cost is the kernel's copy
of the data. If the event loop sent it, all downloads would share one core."""

from __future__ import annotations

import asyncio
import os
import select
from concurrent.futures import ThreadPoolExecutor

BULK_BYTES_MIN = 1 << 20
_WAIT_MS_MAX = 5
"""If a client stalls for this long, the event loop sends the rest, and enforces the deadline."""
_SENDERS = ThreadPoolExecutor(max(4, os.cpu_count() or 1), "http-send")


async def send_while_ready(descriptor: int, data: memoryview) -> int:
    """Writes to a non-blocking socket for as long as it accepts data. Returns the bytes sent."""
    # The thread has a descriptor of its own, because the connection may be closed meanwhile.
    sending = _SENDERS.submit(_send, os.dup(descriptor), data)
    return await asyncio.shield(asyncio.wrap_future(sending))


def _send(descriptor: int, data: memoryview) -> int:
    sent, ready = 0, select.poll()
    ready.register(descriptor, select.POLLOUT)
    try:
        while sent < len(data) and ready.poll(_WAIT_MS_MAX):
            sent += os.write(descriptor, data[sent:])
    except OSError:
        pass  # The event loop gets the same error when it sends the rest.
    finally:
        os.close(descriptor)
    return sent
