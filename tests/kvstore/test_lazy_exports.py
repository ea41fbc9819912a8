"""The first use of an exported name works whenever it comes."""

import subprocess
import sys

import pytest

AT_EXIT = """
import atexit, holdfast
atexit.register(lambda: print(all(getattr(holdfast, name) for name in holdfast.__all__)))
"""
DURING_A_FORK = """
import holdfast, os, signal, sys, threading
importing = threading.Event()
sys.addaudithook(lambda event, details: event == "import" and importing.set())
threading.Thread(target=lambda: holdfast.connect).start()
importing.wait(60)
if os.fork() == 0:
    signal.alarm(60)
    print("holdfast._cluster" in sys.modules and callable(holdfast.connect))
else:
    os.wait()
"""


@pytest.mark.parametrize("program", [AT_EXIT, DURING_A_FORK], ids=["at exit", "during a fork"])
def test_a_late_first_use(program):
    command = [sys.executable, "-W", "ignore", "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert (done.stdout, done.stderr) == ("True\n", "")
