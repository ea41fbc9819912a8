"""Fetches another member's checkpoint, for as long as that makes progress."""

from __future__ import annotations

import threading
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing

from holdfast_kvstore.errors import Corrupt, DeadlineExceeded, Unavailable
from holdfast_kvstore.metadata.calls import Method
from holdfast_metanode.raft.channels import Channels
from holdfast_metanode.store.interface import Checkpoint, Store
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta

_FETCH = Method("/holdfast.v1.Raft/FetchSnapshot", meta.SnapshotPiece)
_POLL_S = 0.1


def checkpoint_of(descriptor: records.CheckpointDescriptor) -> Checkpoint:
    """Returns the checkpoint that a descriptor describes."""
    return Checkpoint(
        descriptor.index, descriptor.term, descriptor.bytes, descriptor.sha256, descriptor.data_key
    )


def descriptor_of(checkpoint: Checkpoint, member_id: int) -> bytes:
    """Returns the serialized descriptor of a checkpoint that this member serves."""
    return records.CheckpointDescriptor(
        index=checkpoint.index,
        term=checkpoint.term,
        bytes=checkpoint.length_bytes,
        sha256=checkpoint.sha256,
        member=member_id,
        data_key=checkpoint.data_key,
    ).SerializeToString()


def stage(store: Store, checkpoint: Checkpoint, fetch: Callable[[int], Iterable[bytes]]) -> None:
    """Stages the bytes of `fetch(offset)`, resuming for as long as each attempt makes progress."""
    while True:
        offset = store.received_bytes(checkpoint)
        try:
            store.stage(
                checkpoint, fetch(offset) if offset < checkpoint.length_bytes else (), offset
            )
        except Unavailable:
            if store.received_bytes(checkpoint) <= offset:
                raise
        else:
            return


class Downloads:
    """Streams checkpoints. A stream ends when it stalls for `stall_s`, or `cancelled` is set."""

    def __init__(self, channels: Channels, stall_s: float, cancelled: threading.Event) -> None:
        self._channels = channels
        self._stall_s = stall_s
        self._cancelled = cancelled

    def pieces(self, address: str, request: meta.FetchSnapshotRequest) -> Iterator[bytes]:
        """Yields the content from `request.offset` on. Raises HoldfastError."""
        progressed, ended = threading.Event(), threading.Event()
        try:
            with closing(self._channels.stream(address, _FETCH, request)) as call:
                watched = (call.cancel, progressed, ended)
                threading.Thread(
                    target=self._watch, args=watched, name="download", daemon=True
                ).start()
                yield from _contents(call, request.offset, progressed)
        except DeadlineExceeded as error:  # `stage` resumes a stream that has made progress.
            raise Unavailable(error.message) from None
        finally:
            ended.set()

    def _watch(
        self, cancel: Callable[[], None], progressed: threading.Event, ended: threading.Event
    ) -> None:
        stalled_s = 0.0
        while not (stalled_s >= self._stall_s or self._cancelled.is_set() or ended.wait(_POLL_S)):
            stalled_s = 0.0 if progressed.is_set() else stalled_s + _POLL_S
            progressed.clear()
        cancel()


def _contents(
    pieces: Iterable[meta.SnapshotPiece], offset: int, progressed: threading.Event
) -> Iterator[bytes]:
    """Yields the verified bytes from `offset` on."""
    for piece in pieces:
        progressed.set()
        if piece.offset != offset or zlib.crc32(piece.bytes) != piece.crc32:
            raise Corrupt(
                f"the piece at offset {piece.offset} of checkpoint {piece.index} is corrupt or "
                f"out of order (expected offset {offset}): fetch it again"
            )
        offset += len(piece.bytes)
        yield piece.bytes
        if piece.last:
            return
    raise Corrupt(f"checkpoint ended after {offset} bytes without a last piece")
