"""What a member measures of itself."""

import asyncio
import threading
import time

from holdfast_metanode.raft.vitals import VitalsMeter


def paused_share_after(action):
    meter = VitalsMeter()
    asyncio.run(meter.tick())
    action()
    asyncio.run(meter.tick())
    return meter.read().paused_share


def test_work_is_no_pause_but_a_blocked_thread_is():
    def work():
        end_s = time.monotonic() + 2
        while time.monotonic() < end_s:
            pass

    assert paused_share_after(work) < 0.3 < paused_share_after(lambda: threading.Event().wait(2))


def test_a_sync_counts_while_it_hangs():
    meter, seen = VitalsMeter(), []

    def sync():
        threading.Event().wait(0.2)
        seen.append(meter.read().sync_s)

    meter.time_sync(sync)
    assert meter.read().sync_s >= seen[0] > 0.1
