"""Makes a process stand still for most of the time, in pauses too short for any timeout."""

import os
import signal
import threading
from contextlib import contextmanager, suppress


@contextmanager
def stuttering(pid, paused_s=0.45, running_s=0.05):
    """Stops and continues the process in turn, until the end of the body."""
    ended = threading.Event()

    def stutter():
        with suppress(ProcessLookupError):
            while not ended.wait(running_s):
                os.kill(pid, signal.SIGSTOP)
                ended.wait(paused_s)
                os.kill(pid, signal.SIGCONT)

    thread = threading.Thread(target=stutter, name="stutter")
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
