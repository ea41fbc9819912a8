"""Fetches another member's checkpoint, for as long as that makes progress."""

from __future__ import annotations

import threading
import zlib
from collections.abc import Callable, Iterable, Iterator

import grpc

from holdfast_kvstore.errors import Corrupt, Unavailable
from holdfast_metanode.raft.channels import Channels, error_of
from holdfast_metanode.store.interface import Checkpoint, Store
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.meta_pb2_grpc import RaftStub

_FETCH = "/holdfast.v1.Raft/FetchSnapshot"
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
        metadata = self._channels.signed(_FETCH, request.SerializeToString())
        progressed, ended = threading.Event(), threading.Event()
        with self._channels.open(address) as channel:
            call = RaftStub(channel).FetchSnapshot(request, metadata=metadata)
            threading.Thread(
                target=self._watch, args=(call, progressed, ended), name="download", daemon=True
            ).start()
            try:
                yield from _contents(call, request.offset, progressed)
            except grpc.RpcError as error:
                raise error_of(error) from error
            finally:
                ended.set()

    def _watch(self, call: grpc.Call, progressed: threading.Event, ended: threading.Event) -> None:
        stalled_s = 0.0
        while not (stalled_s >= self._stall_s or self._cancelled.is_set() or ended.wait(_POLL_S)):
            stalled_s = 0.0 if progressed.is_set() else stalled_s + _POLL_S
            progressed.clear()
        call.cancel()


def _contents(
    pieces: Iterable[meta.SnapshotPiece], offset: int, progressed: threading.Event
) -> Iterator[bytes]:
    """Yields the verified bytes from `offset` on. An old release also sends the bytes before
    `offset`, and these are skipped."""
    for piece in pieces:
        progressed.set()
        if piece.offset > offset or zlib.crc32(piece.bytes) != piece.crc32:
            raise Corrupt(
                f"the piece at offset {piece.offset} of checkpoint {piece.index} is corrupt or "
                f"out of order (expected offset {offset}): fetch it again"
            )
        if content := piece.bytes[offset - piece.offset :]:
            offset += len(content)
            yield content
        if piece.last:
            return
    raise Corrupt(f"checkpoint ended after {offset} bytes without a last piece")
