"""The clock of calls that run on an event loop."""

import asyncio
import threading
import time

from holdfast_kvstore.runtime import waiting


def test_time_in_which_the_loop_is_blocked_does_not_count_towards_a_deadline():
    def wait():
        began_s, really_began_s = waiting.monotonic(), time.monotonic()
        waiting.Signal().wait(0.01)
        return (time.monotonic() - really_began_s) - (waiting.monotonic() - began_s)

    async def run():
        call = asyncio.ensure_future(waiting.on_loop(wait))
        asyncio.get_running_loop().call_soon(threading.Event().wait, 0.6)
        return await call

    assert asyncio.run(run()) > 0.3
