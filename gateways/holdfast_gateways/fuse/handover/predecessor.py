"""The old process's side of a handover, which gives the mount away."""

from __future__ import annotations

import socket
import time
from concurrent.futures import ThreadPoolExecutor, wait

import structlog
from google.protobuf.message import DecodeError

from holdfast.errors import DeadlineExceeded, HoldfastError
from holdfast_gateways.fuse.connection import Connection
from holdfast_gateways.fuse.file_system import FileSystem
from holdfast_gateways.fuse.handover.channel import Channel
from holdfast_proto import handover_pb2 as pb

_LOG = structlog.get_logger("mount")
_TERMS_S, _RESTORE_S = 5.0, 30.0
"""How long the successor may take for its first message, and for its second."""
_PAUSE_S, _PAUSES_S, _TICK_S, _POLL_S = 2.0, 30.0, 0.25, 0.002
_REFUSALS = {
    "format": "the two releases cannot pass a mount on to each other",
    "volume": "it is a mount of another volume or cluster",
    "directory": "it is a mount of another directory",
    "read_only": "one of the two is read-only: pass the same --read-only, and a key that fits",
    "allow_other": "--allow-other must stay as it is",
    "write_back": "--write-back must stay as it is",
}


def hand_over(
    peer: socket.socket, terms: pb.Terms, connection: Connection, file_system: FileSystem
) -> bool:
    """Returns True if the process at `peer` serves the mount from now on.

    The caller must then exit without touching the mount or its locks. Otherwise it goes on serving.
    """
    channel = Channel(peer)
    if not channel.is_own_user():
        return False
    try:
        peer.settimeout(_TERMS_S)
        theirs = pb.Terms.FromString(channel.receive())
        peer.settimeout(_RESTORE_S)
        offer, descriptors = _offer(theirs, terms, connection, file_system)
        channel.send(offer.SerializeToString())
        if not offer.refusal:
            channel.send_descriptors(descriptors)
            channel.receive()  # The successor is ready, and waits for permission to begin.
            channel.send(b"")
            return True
        reason = offer.refusal
    except (OSError, DecodeError) as error:
        reason = str(error)
    except Exception:  # The mount must keep serving, whatever broke the handover.
        reason = "an unexpected error"
        _LOG.exception("a handover failed unexpectedly")
    file_system.resume()
    _LOG.warning("the mount was not handed over, and goes on", reason=reason)
    return False


def _offer(
    theirs: pb.Terms, terms: pb.Terms, connection: Connection, file_system: FileSystem
) -> tuple[pb.Offer, list[int]]:
    for name, refusal in _REFUSALS.items():
        if getattr(theirs, name) != getattr(terms, name):
            return pb.Offer(refusal=refusal), []
    assert connection.listener is not None, "the successor has connected to it"
    offer, descriptors = pb.Offer(), [connection.session.device, connection.listener.fileno()]
    state = offer.state
    try:
        _pause(file_system)
        file_system.save(state, descriptors)
    except HoldfastError as error:
        return pb.Offer(refusal=error.message), []
    except OSError as error:
        return pb.Offer(refusal=f"it cannot move its unlinked files to $TMPDIR: {error}"), []
    state.kernel_minor, state.kernel_flags = connection.session.kernel_offer
    state.requested_flags = connection.requested_flags
    if connection.covered_directory is not None:
        state.covered_directory = len(descriptors)
        descriptors.append(connection.covered_directory)
    offer.descriptors = len(descriptors)
    return offer, descriptors


def _pause(file_system: FileSystem) -> None:
    """Pauses the mount. A running request may be waiting for another request, which a pausing mount
    no longer reads. So if the pause takes too long, the mount resumes and tries again."""
    end_s = time.monotonic() + _PAUSES_S
    while time.monotonic() < end_s:
        with ThreadPoolExecutor(1) as thread:
            settled = thread.submit(file_system.settle)
            while wait([settled], _TICK_S).not_done:
                file_system.tick()
        settled.result()
        file_system.pause()
        paused_until_s = time.monotonic() + _PAUSE_S
        while time.monotonic() < paused_until_s:
            if file_system.is_paused():
                return
            time.sleep(_POLL_S)
        file_system.resume()
        file_system.tick()
        time.sleep(_TICK_S)
    raise DeadlineExceeded(
        f"its requests did not end within {_PAUSES_S:g} s: see `holdfast status`, and try again"
    )
