"""The new process's side of a handover, which takes the mount over."""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from threading import Thread

from holdfast.errors import FailedPrecondition
from holdfast_gateways.fuse.connection import Connection
from holdfast_gateways.fuse.file_system import FileSystem
from holdfast_gateways.fuse.handover.channel import Channel
from holdfast_gateways.fuse.mount_points import Mounted
from holdfast_gateways.fuse.protocol import ROOT
from holdfast_gateways.fuse.requests import READERS
from holdfast_native import FuseSession
from holdfast_proto import handover_pb2 as pb

_OFFER_S = 660.0
"""How long to wait for the predecessor's offer. The predecessor commits its changes first, which
may take its whole `--timeout`."""
_REPLAY_S, _EXIT_S, _POLL_S = 10.0, 5.0, 0.001
# From <linux/fuse.h>: fuse_in_header, fuse_init_in, fuse_lk_in and fuse_forget_in.
_HEADER = struct.Struct("IIQQIII4x")
_INIT_IN, _LK_IN, _FORGET_IN = map(struct.Struct, ("IIIII44x", "QQQQIII4x", "Q"))
_FORGET, _INIT, _SETLK, _SETLKW = 2, 26, 32, 33
_MAJOR, _INIT_EXT = 7, 1 << 30
_PROBE = """
import os, select, sys
while not select.select([0], [], [], 0.001)[0]:
    try:
        os.getxattr(sys.argv[1], "security.none")
    except OSError:
        pass
"""

Start = Callable[[tuple[int, int], int], FuseSession]
"""Starts a session on two descriptors and with the given capabilities. See `FuseSession`."""


def take_over(
    address: str,
    terms: pb.Terms,
    mounted: Mounted,
    file_system: FileSystem,
    start: Start,
    on_ready: Callable[[], None],
) -> Connection:
    """Returns once this process serves the mount, and its predecessor has ended.

    If this function raises, the predecessor keeps serving, and the caller must exit without closing
    anything. Until `on_ready` is called, killing this process does not harm the mount.
    """
    with socket.socket(socket.AF_UNIX) as peer:
        channel = Channel(peer)
        try:
            peer.settimeout(_OFFER_S)
            with probing(mounted.path):
                state, descriptors = _ask(peer, address, terms)
            file_system.restore(state, descriptors)
            replay = _Replay(state, descriptors[0], start)
            on_ready()
            channel.send(b"")
            channel.receive()
        except OSError as error:
            raise FailedPrecondition(
                f"cannot replace the process of the mount at {mounted.path}: {error}"
            ) from None
        replay.switch_to_device()
        file_system.resume()
        peer.settimeout(_EXIT_S)
        with contextlib.suppress(OSError):  # Wait until the predecessor frees its metrics port.
            channel.receive()
    covered = descriptors[state.covered_directory] if state.HasField("covered_directory") else None
    listener = socket.socket(fileno=descriptors[1])
    return Connection(replay.session, mounted, state.requested_flags, covered, listener)


@contextlib.contextmanager
def probing(mount_point: Path) -> Iterator[None]:
    """Keeps sending requests to the mount, because its threads can pause only after a request.

    A child process sends them, because a process that waits for its own reply cannot be killed.
    """
    command = [sys.executable, "-I", "-S", "-c", _PROBE, str(mount_point)]
    probe = subprocess.Popen(command, stdin=subprocess.PIPE)
    try:
        yield
    finally:
        probe.kill()
        # Wait in the background, because the child may not exit until its request is answered.
        Thread(target=probe.communicate, daemon=True).start()


def _ask(peer: socket.socket, address: str, terms: pb.Terms) -> tuple[pb.MountState, list[int]]:
    try:
        peer.connect(address)
    except (ConnectionRefusedError, FileNotFoundError):
        raise ConnectionError("it has ended, or runs in another network namespace") from None
    channel = Channel(peer)
    if not channel.is_own_user():
        raise ConnectionError("it runs as another user or group")
    channel.send(terms.SerializeToString())
    offer = pb.Offer.FromString(channel.receive())
    if offer.refusal:
        raise ConnectionError(offer.refusal)
    return offer.state, channel.receive_descriptors(offer.descriptors)


class _Replay:
    """Starts a session on a socket, and sends it the requests that the kernel will not repeat.

    These are `FUSE_INIT` and the requests that wait for a lock. The session handles them as if the
    kernel had sent them, so they can still be interrupted. The mount must not reply to them before
    `switch_to_device`.
    """

    def __init__(self, state: pb.MountState, device: int, start: Start) -> None:
        self._kernel, server = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._kernel.settimeout(_REPLAY_S)
        self._channel = server.detach()
        flags = state.kernel_flags | _INIT_EXT
        offer = _INIT_IN.pack(_MAJOR, state.kernel_minor, 0, flags & 0xFFFF_FFFF, flags >> 32)
        self._send(_INIT, offer, pb.Waiter(request=1))
        self.session = start((self._channel, device), state.requested_flags)
        for it in state.waiters:
            kind = fcntl.F_WRLCK if it.is_exclusive else fcntl.F_RDLCK
            lock = _LK_IN.pack(it.handle, it.owner, it.start, it.end - 1, kind, it.pid, it.is_flock)
            self._send(_SETLKW if it.waits else _SETLK, lock, it)
        end_s, unread = time.monotonic() + _REPLAY_S, select.poll()
        unread.register(self._channel, select.POLLIN)
        while unread.poll(0):
            if time.monotonic() > end_s:
                raise TimeoutError("the new process did not begin to read")
            time.sleep(_POLL_S)

    def switch_to_device(self) -> None:
        """Makes the session read from the kernel's FUSE device instead of the socket."""
        socket_end = os.dup(self._channel)
        os.dup2(self.session.device, self._channel, inheritable=False)
        for _ in range(READERS):  # Each reader that waits on the socket needs one more message.
            self._send(_FORGET, _FORGET_IN.pack(0), pb.Waiter(node=ROOT, uid=os.geteuid()))
        os.close(socket_end)
        self._kernel.detach()  # Keep our end open: a reader that saw it close would exit.

    def _send(self, operation: int, body: bytes, origin: pb.Waiter) -> None:
        sender = origin.request, origin.node, origin.uid, origin.gid, origin.thread
        self._kernel.send(_HEADER.pack(_HEADER.size + len(body), operation, *sender) + body)
