"""The fork server. It exits once its callers and all its processes have exited.

Its standard input is a socket on which each message names modules to import. A message that comes
with descriptors also asks for a process. The first descriptor is the channel on which the server
responds with "failed ERRNO", or with "started PID" and later "exited STATUS".
"""

from __future__ import annotations

import gc
import importlib
import os
import pickle
import resource
import select
import signal
import socket
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from threading import Thread

from holdfast_kvstore.runtime.files import raise_descriptor_limit
from holdfast_kvstore.runtime.forking.client import Task, adopt_server

_REQUEST_BYTES_MAX = 64 << 10
_DESCRIPTORS_MAX = 64


class _ForkServer:
    def __init__(self) -> None:
        self._requests = socket.socket(fileno=os.dup(0))
        with Path(os.devnull).open("rb") as nothing:
            os.dup2(nothing.fileno(), 0)
        self._channels: dict[int, int] = {}
        self._wakeup = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        signal.set_wakeup_fd(self._wakeup[1])
        # Report exits from a signal handler, because an import can block the loop for seconds.
        signal.signal(signal.SIGCHLD, lambda *_: self._report_exits())

    def serve(self) -> list[int]:
        """Returns only in a new process, with the descriptors of its request."""
        requests = self._requests.fileno()
        watched = [self._wakeup[0], requests]
        while requests in watched or self._channels:
            if requests not in select.select(watched, [], [])[0]:
                os.read(self._wakeup[0], 4096)
                continue
            modules, descriptors, *_ = socket.recv_fds(
                self._requests, _REQUEST_BYTES_MAX, _DESCRIPTORS_MAX
            )
            if not modules:
                watched.remove(requests)
            for module in modules.decode().split():
                # Ignore errors: the process that needs the module hits the same one, and logs it.
                with suppress(Exception):
                    importlib.import_module(module)
            if descriptors and self._fork(descriptors):
                return descriptors
        os._exit(0)

    def _fork(self, descriptors: list[int]) -> bool:
        """Forks a process. Returns True in the child, and False in the server."""
        channel, *others = descriptors
        gc.freeze()  # A collection in the new process would scan and copy all shared pages.
        try:
            pid = os.fork()
        except OSError as error:
            _send(channel, "failed", error.errno or 0)
            os.close(channel)
        else:
            if pid == 0:
                self._leave()
                # Call setsid first: once the caller has the pid, it may signal the process group.
                os.setsid()
                _send(channel, "started", os.getpid())
                return True
            self._channels[pid] = channel
            self._report_exits()
        for descriptor in others:
            os.close(descriptor)
        return False

    def _report_exits(self) -> None:
        for pid in list(self._channels):
            with suppress(ChildProcessError):  # A nested call has already reaped this child.
                ended, status = os.waitpid(pid, os.WNOHANG)
                if ended:
                    channel = self._channels.pop(pid)
                    _send(channel, "exited", os.waitstatus_to_exitcode(status))
                    os.close(channel)

    def _leave(self) -> None:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.set_wakeup_fd(-1)
        self._requests.close()
        for descriptor in (*self._wakeup, *self._channels.values()):
            os.close(descriptor)


def _send(channel: int, event: str, number: int) -> None:
    with suppress(OSError):  # The caller has closed the channel.
        os.write(channel, f"{event} {number}".encode())


def _run_task(descriptors: list[int]) -> None:
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)
    channel, requests, task_file, directory, stdout, stderr, *arguments = descriptors
    os.dup2(stdout, 1)
    os.dup2(stderr, 2)
    os.fchdir(directory)
    for descriptor in (directory, stdout, stderr):
        os.close(descriptor)
    # Unpickling is safe: only the server's caller and children, all of this user, can send tasks.
    with os.fdopen(task_file, "rb") as file:
        task: Task = pickle.load(file)  # noqa: S301
    os.environ.clear()
    os.environ.update(task.environment)
    tempfile.tempdir = None
    sys.path += [it for it in task.import_path if it not in sys.path]
    for limit, values in task.limits.items():
        resource.setrlimit(limit, values)
    with suppress(OSError):
        Path("/proc/self/comm").write_bytes(os.fsencode(task.name))
    adopt_server(socket.socket(fileno=requests), os.getppid())
    if task.ends_with_caller:
        Thread(target=_end_with_caller, args=(channel,), name="caller-watch", daemon=True).start()
    gc.enable()
    pickle.loads(task.call)(*arguments)  # noqa: S301


def _end_with_caller(channel: int) -> None:
    with suppress(OSError):
        os.read(channel, 1)
    os._exit(1)


def main() -> None:
    """Serves requests. In each new process, it runs that process's task instead."""
    # Collections would take a third of the import time, and modules are never garbage.
    gc.disable()
    signal.pthread_sigmask(signal.SIG_SETMASK, ())  # The caller's thread may block SIGCHLD.
    raise_descriptor_limit()
    os.chdir("/")  # The caller's directory may be a mount, which the server would keep busy.
    _run_task(_ForkServer().serve())


if __name__ == "__main__":
    main()
