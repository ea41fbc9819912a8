"""Requests processes from the fork server, and starts a server if there is no suitable one."""

from __future__ import annotations

import os
import pickle
import resource
import socket
import subprocess
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Thread

from holdfast_kvstore.runtime import memfd
from holdfast_kvstore.runtime.forking.process import (
    MESSAGE_BYTES_MAX,
    ForkedProcess,
    OwnedSocket,
    is_readable,
)
from holdfast_kvstore.runtime.progress import StartProgress

_START_VARIABLES = (
    *("LD_", "GLIBC_", "MALLOC_", "LANG", "LC_", "TZ", "PYTHON"),
    *("GRPC_", "OPENSSL_", "OPENBLAS_", "OMP_", "ARROW_", "PYICEBERG_", "PROMETHEUS_"),
)
"""The prefixes of the environment variables that are read at process start or on an import."""
_STATUS_FIELDS = ("Umask", "Uid", "Gid", "Groups", "Cap", "NoNewPrivs", "Seccomp", "Cpus", "Mems")
_LIMITS = sorted({it for name, it in vars(resource).items() if name.startswith("RLIMIT_")})
_CHECK_S = 0.5


@dataclass(frozen=True)
class Task:
    """What a new process does. It may hold secrets, so only that process reads it."""

    name: str
    call: bytes
    """A pickled function, which is loaded once the environment and `import_path` are in place."""
    environment: dict[str, str]
    import_path: list[str]
    limits: dict[int, tuple[int, int]]
    ends_with_caller: bool


class _Server:
    def __init__(self, requests: socket.socket, pid: int, inheritance: object) -> None:
        self.requests, self.pid, self.inheritance = OwnedSocket(requests), pid, inheritance

    def send(self, modules: Iterable[str], descriptors: Sequence[int] = ()) -> None:
        """Sends a request. Raises BlockingIOError if the server's queue is full."""
        socket.send_fds(self.requests, [f"{' '.join(modules)}\n".encode()], descriptors)


_server: _Server | None = None


def fork(
    name: str,
    function: Callable[..., object],
    descriptors: Sequence[int] = (),
    *,
    modules: Sequence[str] = (),
    output: tuple[int, int] = (1, 2),
    environment: Mapping[str, str] = os.environ,
    directory: Path = Path(),
    ends_with_caller: bool = False,
) -> ForkedProcess:
    """Calls `function(*descriptors)` in a new process and session. Raises OSError.

    Args:
        name: The process's name in `top` and `pgrep`, which show 15 bytes of it.
        function: A function of a module, or a `functools.partial` of one.
        descriptors: Open files, which the process gets under other numbers.
        modules: What the server imports first, for this process and all later ones.
        output: The descriptors for its standard output and standard error. It has no input.
        environment: Its variables.
        directory: Its working directory.
        ends_with_caller: Whether it is killed when the caller exits or drops the result.
    """
    limits = {it: resource.getrlimit(it) for it in _LIMITS}
    task = Task(name, pickle.dumps(function), dict(environment), sys.path, limits, ends_with_caller)
    server = _server_for(environment)
    with ExitStack() as on_failure:
        with ExitStack() as sending:
            ours, theirs = _socket_pair()
            on_failure.enter_context(ours)
            sending.enter_context(theirs)
            task_file = sending.enter_context(os.fdopen(memfd.create("task"), "w+b"))
            pickle.dump(task, task_file)
            task_file.seek(0)
            folder = os.open(directory, os.O_PATH | os.O_DIRECTORY)
            sending.callback(os.close, folder)
            files = (it.fileno() for it in (theirs, server.requests, task_file))
            server.send(modules, [*files, folder, *output, *descriptors])
        process = ForkedProcess(name, _receive_pid(ours, server), ours)
        on_failure.pop_all()
    return process


def preload(modules: Iterable[str]) -> None:
    """Lets the server import modules in the background. Raises OSError."""
    _server_for(os.environ).send(modules)


def adopt_server(requests: socket.socket, pid: int) -> None:
    """Makes a forked process send its own requests to the server that has forked it."""
    global _server
    _server = _Server(requests, pid, _inheritance(os.environ))


def _receive_pid(channel: socket.socket, server: _Server) -> int:
    progress = StartProgress()
    while not is_readable(channel, _CHECK_S):
        if reason := progress.failure([server.pid]):
            raise TimeoutError(f"the fork server, process {server.pid}, {reason}")
    event, _, number = channel.recv(MESSAGE_BYTES_MAX).partition(b" ")
    if event == b"failed":
        raise OSError(int(number), os.strerror(int(number)))
    if event != b"started":
        raise ChildProcessError("the fork server or its new process has been killed")
    return int(number)


def _server_for(environment: Mapping[str, str]) -> _Server:
    """Returns a fork server that matches this process's state, and starts one if necessary. It
    needs no lock: if two threads each start a server, the unused one exits by itself."""
    global _server
    server, inheritance = _server, _inheritance(environment)
    if server and server.inheritance == inheritance and not is_readable(server.requests, 0):
        return server
    ours, theirs = _socket_pair()
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", "holdfast_kvstore.runtime.forking.server"],
            stdin=theirs.fileno(),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env=environment,
            start_new_session=True,
        )
    Thread(target=process.wait, name="fork-server-reaper", daemon=True).start()
    server = _server = _Server(ours, process.pid, inheritance)
    return server


def _socket_pair() -> tuple[socket.socket, socket.socket]:
    pair = socket.socketpair(type=socket.SOCK_SEQPACKET)
    for end in pair:
        end.setblocking(True)  # The application may have set a default timeout.
    return pair


def _inheritance(environment: Mapping[str, str]) -> object:
    """Returns the process state that a child inherits, and that cannot be set after a fork."""
    thread = Path("/proc/thread-self")
    status = (thread / "status").read_text(errors="replace").splitlines()
    found: list[object] = [
        {name: it for name, it in environment.items() if name.startswith(_START_VARIABLES)},
        [line for line in status if line.startswith(_STATUS_FIELDS)],
        [resource.getrlimit(it)[1] for it in _LIMITS],
        os.getpriority(os.PRIO_PROCESS, 0),
    ]
    for namespace in ("mnt", "net", "user"):
        with suppress(OSError):  # The kernel may lack this kind of namespace.
            found.append((thread / "ns" / namespace).readlink())
    return found
