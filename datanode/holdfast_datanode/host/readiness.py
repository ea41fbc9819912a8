"""Reserves the listen address, writes the ready file, and sends notifications to systemd."""

from __future__ import annotations

import json
import os
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from holdfast_datanode.identity import write_durably
from holdfast_kvstore.errors import FailedPrecondition
from holdfast_kvstore.settings.addresses import split_address

_EXTENSION_S = 300
"""The start-up time that each extension asks for. It equals `TimeoutStartSec` in `ops/systemd`."""
_EXTEND_EVERY_S = 60.0


@contextmanager
def taking_long() -> Iterator[None]:
    """Keeps extending systemd's start timeout while the context is open. Slow steps need it, such
    as touching every page of a large arena, or verifying flash that has failed."""
    ended = threading.Event()

    def extend() -> None:
        while True:
            _tell_systemd(f"EXTEND_TIMEOUT_USEC={_EXTENSION_S * 1_000_000}")
            if ended.wait(_EXTEND_EVERY_S):
                return

    thread = threading.Thread(target=extend, name="start", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def announce(ready_file: Path, facts: dict[str, object]) -> None:
    """Writes the ready file, and notifies systemd if it started this process."""
    write_durably(ready_file, json.dumps(facts).encode() + b"\n")
    _tell_systemd("READY=1")


def announce_stop() -> None:
    """Notifies systemd that the node is stopping."""
    _tell_systemd("STOPPING=1")


def _tell_systemd(state: str) -> None:
    where = os.environ.get("NOTIFY_SOCKET", "")
    if not where:
        return
    address = "\0" + where[1:] if where.startswith("@") else where
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
        sender.settimeout(1.0)
        with suppress(OSError):  # A failed notification must not stop the node.
            sender.sendto(state.encode(), address)


def reserve_address(parts: ExitStack, listen: str) -> str:
    """Binds `listen` until `parts` is closed. Returns the address, with a free port for port 0.

    The socket does not listen, so the native node of this process can bind the same address. Raises
    FailedPrecondition if another process listens there, or the address cannot be bound.
    """
    host, port = split_address(listen)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    bound = parts.enter_context(socket.socket(family, socket.SOCK_STREAM))
    bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        bound.bind((host, port))
    except OSError as error:
        raise FailedPrecondition(
            f"cannot listen at {listen}: {error.strerror}; choose another address (listen) or stop "
            "the process that uses it"
        ) from error
    taken = int(bound.getsockname()[1])
    return f"[{host}]:{taken}" if ":" in host else f"{host}:{taken}"
