"""What the files of functions share, and a wait for their calls."""

from tests.support.client.workers import function_state, until

HEADER = """
import ctypes, os, pathlib, subprocess, threading
import holdfast

def note(*words):
    with open("calls", "a") as file:
        file.write(" ".join(map(str, words)) + "\\n")
"""


def wait_done(cluster, name):
    until("the function to catch up", lambda: function_state(cluster, name).lag == 0)
    return function_state(cluster, name)
