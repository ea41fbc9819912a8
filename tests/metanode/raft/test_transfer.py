"""A checkpoint's transfer over gRPC gives up a stream that stalls, and resumes."""

from __future__ import annotations

import threading
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import grpc
import pytest

from holdfast_kvstore.security.secret import load_secret
from holdfast_metanode.clock import SystemClock
from holdfast_metanode.raft import transfer
from holdfast_metanode.raft.channels import Channels
from holdfast_metanode.store import LmdbStore
from holdfast_metanode.store.interface import PIECE_BYTES
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.meta_pb2_grpc import RaftServicer, add_RaftServicer_to_server
from tests.support.metanode.store_rows import SIZE, get, put

VALUE = bytes(range(256)) * 3_000


class StallingSender(RaftServicer):
    """Its first stream stalls after one piece."""

    def __init__(self, store, heeds_offset):
        self.offsets = []
        self._store, self._heeds_offset = store, heeds_offset

    def FetchSnapshot(self, request, context):
        self.offsets.append(request.offset)
        offset = request.offset if self._heeds_offset else 0
        end = self._store.newest_checkpoint().length_bytes
        for piece in list(self._store.pieces(request.index, offset)):
            last = offset + len(piece) == end
            yield meta.SnapshotPiece(offset=offset, bytes=piece, crc32=zlib.crc32(piece), last=last)
            offset += len(piece)
            if len(self.offsets) == 1:
                ended = threading.Event()
                context.add_callback(ended.set)
                ended.wait(60)


@pytest.mark.parametrize("heeds_offset", [True, False], ids=["this release", "earlier release"])
def test_a_stalled_transfer_resumes(tmp_path, heeds_offset):
    (tmp_path / "secret").write_text("0123456789abcdef" * 2)
    channels = Channels(load_secret(f"file:{tmp_path / 'secret'}"), SystemClock(), None)
    downloads = transfer.Downloads(channels, 2.0, threading.Event())
    with (
        closing(LmdbStore(tmp_path / "source", SIZE)) as source,
        closing(LmdbStore(tmp_path / "target", SIZE)) as target,
        ThreadPoolExecutor(2) as pool,
    ):
        put(source, 9, big=VALUE)
        sender, server = StallingSender(source, heeds_offset), grpc.server(pool)
        add_RaftServicer_to_server(sender, server)
        address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        server.start()

        def fetch(offset):
            return downloads.pieces(address, meta.FetchSnapshotRequest(index=9, offset=offset))

        try:
            transfer.stage(target, source.take_checkpoint(), fetch)
        finally:
            server.stop(None)
        target.install(9)
        assert get(target, "big") == VALUE
        assert sender.offsets == [0, PIECE_BYTES]
