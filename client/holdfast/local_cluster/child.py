"""Runs a daemon so that it ends when the process that started it does.

    python -P child.py DESCRIPTOR MODULE [ARGUMENT ...]

DESCRIPTOR is the read end of a pipe whose write end only the parent has. The daemon begins with
the first byte: until then it only loads its code, so that many load theirs at the same time. The
pipe ends with the parent, however that dies. (PR_SET_PDEATHSIG is tied to the thread that started
the child, not to the process, so that a pool's worker would take its daemons with it.)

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
    """Watches the parent on a thread and becomes the daemon on this one."""
    # Modules are never garbage. Not scanning them, here or at exit, saves a third of the CPU time
    # that starting and stopping takes.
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
    # The rest of the daemon must not outlive its parent even if it does not listen.
    threading.Event().wait(STOP_DEADLINE_S)
    os._exit(1)


if __name__ == "__main__":
    main()
