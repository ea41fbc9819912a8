"""A checkpoint's transfer gives up a stream that stalls, and resumes."""

from __future__ import annotations

import threading
import zlib
from contextlib import closing

from holdfast_kvstore.metadata.frames import Kind, frame
from holdfast_kvstore.security.secret import load_secret
from holdfast_metanode.clock import SystemClock
from holdfast_metanode.raft import transfer
from holdfast_metanode.raft.channels import Channels
from holdfast_metanode.store import LmdbStore
from holdfast_metanode.store.interface import PIECE_BYTES
from holdfast_proto import meta_pb2 as meta
from tests.support.client.fake_members import FramedMember
from tests.support.metanode.store_rows import SIZE, get, put

VALUE = bytes(range(256)) * 3_000


class StallingSender(FramedMember):
    """Its first stream stalls after one piece."""

    def __init__(self, store):
        super().__init__(self._pieces)
        self.offsets, self._store = [], store

    def _pieces(self, name, body):
        request = meta.FetchSnapshotRequest.FromString(body)
        self.offsets.append(offset := request.offset)
        end = self._store.newest_checkpoint().length_bytes
        for piece in list(self._store.pieces(request.index, offset)):
            last = offset + len(piece) == end
            item = meta.SnapshotPiece(
                offset=offset, bytes=piece, crc32=zlib.crc32(piece), last=last
            )
            yield frame(Kind.ITEM, item.SerializeToString())
            offset += len(piece)
            if len(self.offsets) == 1:
                return


def test_a_stalled_transfer_resumes(tmp_path):
    (tmp_path / "secret").write_text("0123456789abcdef" * 2)
    channels = Channels(load_secret(f"file:{tmp_path / 'secret'}"), SystemClock().unix_ms, None)
    downloads = transfer.Downloads(channels, 2.0, threading.Event())
    with (
        closing(LmdbStore(tmp_path / "source", SIZE)) as source,
        closing(LmdbStore(tmp_path / "target", SIZE)) as target,
        closing(channels),
    ):
        put(source, 9, big=VALUE)
        sender = StallingSender(source)
        address = sender.address

        def fetch(offset):
            return downloads.pieces(address, meta.FetchSnapshotRequest(index=9, offset=offset))

        try:
            transfer.stage(target, source.take_checkpoint(), fetch)
        finally:
            sender.stop()
        target.install(9)
        assert get(target, "big") == VALUE
        assert sender.offsets == [0, PIECE_BYTES]
