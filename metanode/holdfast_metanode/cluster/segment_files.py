"""Encodes the segments of the audit archive, and reads and writes them on the data nodes.

Each segment is encrypted with a key in the metadata store. Its records therefore stay secret even
on a data node without encryption, and cannot be changed without changing the store too.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Sequence

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from holdfast_kvstore.errors import Corrupt, Unavailable
from holdfast_kvstore.objects.slices import chunk_key, chunks_for
from holdfast_metanode.cluster.chunks import Chunks, SpaceAccess, space_access
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.slices import find_slice
from holdfast_metanode.state.view import ARCHIVE_TENANT, StateView
from holdfast_native import NativeError
from holdfast_proto import audit_pb2 as audit

KEY_BYTES = 32
_NONCE = bytes(12)
"""A fixed nonce is safe, because each key encrypts only one message."""
_VERSION = b"holdfast audit segment 1"


class AuditSegmentFiles:
    """Reads and writes the given audit segments, even after `view` has been closed.

    Calls block, and can raise Unavailable. Leaving the context closes the connections. The tickets
    expire by the Unix time `until_ms`. `redundancy` selects a pool other than the segments' own.
    """

    def __init__(
        self,
        member: MemberContext,
        view: StateView,
        segments: Iterable[audit.AuditSegment],
        until_ms: int | None = None,
        redundancy: str = "",
    ) -> None:
        self._chunks = Chunks(view.map(), member.node_ca())
        self.spaces: dict[bytes, SpaceAccess] = {}
        opened: dict[int, SpaceAccess] = {}
        for segment in segments:
            record = find_slice(view.reader, segment.slice)
            if record and (
                pool := catalog.find_pool(
                    view.reader, ARCHIVE_TENANT, redundancy or record.redundancy
                )
            ):
                number = pool.spaces[record.size_class]
                if number not in opened:
                    opened[number] = space_access(member, view, ARCHIVE_TENANT, number, until_ms)
                self.spaces[segment.slice] = opened[number]

    def read(self, segment: audit.AuditSegment) -> Sequence[audit.AuditEntry]:
        """Returns a segment's records. Raises Corrupt if the segment is missing or was changed."""
        return decode(self.read_bytes(segment), segment.key).entries

    def read_bytes(self, segment: audit.AuditSegment) -> bytes:
        """Returns what `write` was given. Raises Corrupt if a chunk is missing."""
        keys, space = _keys(segment), self.spaces.get(segment.slice)
        try:
            found = self._chunks.get(space, keys) if space else {}
        except (NativeError, Unavailable) as error:
            raise Unavailable(f"the audit archive cannot be read now: {error}") from None
        if len(found) < len(keys):
            raise Corrupt("is missing")
        return b"".join([found[key] for key in keys])[: segment.length]

    def write(self, segment: audit.AuditSegment, data: bytes) -> None:
        """Writes a segment, and returns once it is durable."""
        try:
            self._chunks.put(self.spaces[segment.slice], _keys(segment), data)
        except NativeError as error:
            raise Unavailable(str(error)) from None

    def __enter__(self) -> AuditSegmentFiles:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._chunks.__exit__()


def _keys(segment: audit.AuditSegment) -> list[bytes]:
    count = chunks_for(segment.length, segment.size_class)
    return [chunk_key(segment.slice, index) for index in range(count)]


def encode(content: audit.AuditSegmentContent, key: bytes) -> bytes:
    """Compresses and encrypts records."""
    return AESGCM(key).encrypt(_NONCE, zlib.compress(content.SerializeToString()), _VERSION)


def decode(data: bytes, key: bytes) -> audit.AuditSegmentContent:
    """Decrypts and decompresses what `encode` returned. Raises Corrupt if it was changed."""
    try:
        compressed = AESGCM(key).decrypt(_NONCE, data, _VERSION)
    except (InvalidTag, ValueError):
        raise Corrupt("was changed") from None
    return audit.AuditSegmentContent.FromString(zlib.decompress(compressed))
