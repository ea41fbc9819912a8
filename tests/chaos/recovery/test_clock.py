"""The shifted clock reaches the chosen process, and no other."""

import os
import subprocess
import sys
import time

import pytest

from tests.support.faults.clock import ShiftedClock

_DAY_S = 86_400
_REPORTER = "import sys, time\nfor line in sys.stdin: print(time.time(), flush=True)"


@pytest.mark.process
def test_only_the_chosen_process_is_shifted_and_only_for_a_while(tmp_path):
    clock = ShiftedClock(tmp_path)

    def start():
        command, pipe = [sys.executable, "-c", _REPORTER], subprocess.PIPE
        environment = os.environ | clock.environment
        return subprocess.Popen(command, stdin=pipe, stdout=pipe, bufsize=0, env=environment)

    def days_ahead(process):
        process.stdin.write(b"\n")
        return round((float(process.stdout.readline()) - time.time()) / _DAY_S)

    with start() as chosen, start() as other:
        for days in (30, -30):
            with clock.shifted(chosen.pid, days * _DAY_S):
                assert (days_ahead(chosen), days_ahead(other)) == (days, 0)
                assert clock.was_read()
        assert days_ahead(chosen) == 0
