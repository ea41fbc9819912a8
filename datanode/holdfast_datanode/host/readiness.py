"""Startup as others see it: the reserved listen address, the ready file and systemd's messages."""

from __future__ import annotations

import json
import os
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from holdfast_datanode.identity import write_durably
from holdfast_kvstore.errors import FailedPrecondition
from holdfast_kvstore.settings.addresses import split_address

_EXTENSION_S = 300
"""What systemd is asked for anew, time and again; as `TimeoutStartSec` in `ops/systemd`."""
_EXTEND_EVERY_S = 60.0


@contextmanager
def taking_long() -> Iterator[None]:
    """Has systemd wait for the start as long as this lasts: a large memory is touched page by page,
    and flash that has failed is read to its end."""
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
    """Writes the ready file, and tells systemd if that is who started this."""
    write_durably(ready_file, json.dumps(facts).encode() + b"\n")
    _tell_systemd("READY=1")


def announce_stop() -> None:
    """Tells systemd that a stop is under way."""
    _tell_systemd("STOPPING=1")


def _tell_systemd(state: str) -> None:
    where = os.environ.get("NOTIFY_SOCKET", "")
    if not where:
        return
    address = "\0" + where[1:] if where.startswith("@") else where
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
        sender.settimeout(1.0)
        try:
            sender.sendto(state.encode(), address)
        except OSError:
            return  # nobody listens: serving matters more


def reserve_address(parts: ExitStack, listen: str) -> str:
    """Binds `listen` until `parts` end; returns it with a free port in the place of port 0.

    The socket does not listen itself, so that the native node of this process can at the same
    address. Raises FailedPrecondition if somebody else listens there, or it cannot be bound.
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
