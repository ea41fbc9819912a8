"""Runs a daemon so that it exits when the process that started it does.

    python -P child.py DESCRIPTOR MODULE [ARGUMENT ...]

DESCRIPTOR is the read end of a pipe whose write end only the parent has. The daemon imports its
code and then waits for a byte from the pipe, so that many daemons can import in parallel. The pipe
closes whenever the parent dies. (PR_SET_PDEATHSIG is tied to the thread that started the child, so
the exit of a pool's worker thread would kill its daemons.)

A local cluster calls `run` in a forked process. The script starts a daemon in a new interpreter,
which may be in another network namespace or have another release's packages.
"""

from __future__ import annotations

import gc
import importlib
import os
import runpy
import signal
import sys
import threading

STOP_DEADLINE_S = 5.0


def main() -> None:
    """Runs the daemon that the command line names."""
    run(sys.argv[2], sys.argv[3:], int(sys.argv[1]))


def run(module: str, arguments: list[str], descriptor: int) -> None:
    """Runs the daemon on this thread, while another thread watches for the parent's exit."""
    # Exempt the imported modules from garbage collection. Scanning them, during the import and at
    # exit, takes a third of the CPU time of starting and stopping.
    gc.disable()
    importlib.import_module(f"{module}.daemon")
    gc.freeze()
    gc.enable()
    if not os.read(descriptor, 1):
        return
    threading.Thread(
        target=_end_with_parent, args=(descriptor,), name="parent-watch", daemon=True
    ).start()
    sys.argv = [module, *arguments]
    runpy.run_module(module.partition(".")[0], run_name="__main__", alter_sys=True)


def _end_with_parent(descriptor: int) -> None:
    while os.read(descriptor, 1):
        pass
    os.kill(os.getpid(), signal.SIGTERM)
    # Force the exit if the daemon does not stop after SIGTERM.
    threading.Event().wait(STOP_DEADLINE_S)
    os._exit(1)


if __name__ == "__main__":
    main()
