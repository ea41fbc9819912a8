"""Decodes the `aws-chunked` content encoding, with or without signatures and trailers.

    HEX_SIZE[;chunk-signature=SIGNATURE] CRLF DATA CRLF ... 0[;...] CRLF [NAME:VALUE CRLF ...] CRLF

A chunk's data is returned before its signature is verified, so nothing may be committed before
`finish` has returned.
"""

from __future__ import annotations

import hashlib
import re

from holdfast_gateways.s3.auth.sigv4 import ChunkChain
from holdfast_gateways.s3.protocol.errors import S3Error

_LINE_BYTES_MAX = 1024
_CHUNK_BYTES_MIN = 1024
_SMALL_CHUNKS_MAX = 16_384
"""The most chunks below `_CHUNK_BYTES_MIN` in a body. Each one costs time on the event loop."""
_CHUNK_HEAD = re.compile(rb"([0-9a-fA-F]{1,16})(?:;chunk-signature=([0-9a-f]{64}))?\r\n")
_TRAILER_SIGNATURE = "x-amz-trailer-signature"


def _malformed(reason: str) -> S3Error:
    return S3Error("IncompleteBody", f"the aws-chunked body is malformed: {reason}")


class ChunkDecoder:
    """Decodes a body that arrives in pieces of any size. Raises S3Error.

    Args:
        verifier: Checks the chunks' signatures. It is None if they are not signed.
    """

    def __init__(self, verifier: ChunkChain | None) -> None:
        self._verifier = verifier
        self._line = b""
        self._left_bytes = 0
        self._small_chunks = 0
        self._hash = hashlib.sha256()
        self._signature: str | None = None
        """The signature of the chunk that is being read, or None between chunks."""
        self._trailer: bytes | None = None
        """The bytes after the last chunk, or None until that chunk has been read."""

    def feed(self, piece: bytes) -> list[memoryview]:
        view, at, data = memoryview(piece), 0, []
        while at < len(piece):
            if self._left_bytes:
                part = view[at : at + self._left_bytes]
                if self._verifier is not None:
                    self._hash.update(part)
                data.append(part)
                self._left_bytes -= len(part)
                at += len(part)
                continue
            end = piece.find(b"\n", at, at + _LINE_BYTES_MAX) + 1 or len(piece)
            self._line += view[at:end]
            at = end
            if len(self._line) + len(self._trailer or b"") > _LINE_BYTES_MAX:
                raise _malformed("a chunk's header or the trailer is too long")
            if self._line.endswith(b"\n"):
                line, self._line = self._line, b""
                self._take_line(line)
        return data

    def finish(self) -> dict[str, str]:
        if self._trailer is None:
            raise _malformed("it ends before its last chunk")
        lines = (self._trailer + self._line).decode("latin-1").split("\n")
        pairs = [line.partition(":") for line in lines if line.strip()]
        trailers = {name.strip().lower(): value.strip() for name, _, value in pairs}
        if len(trailers) < len(pairs):
            raise _malformed("a trailer is repeated")
        if self._verifier is not None and trailers:
            signature = trailers.pop(_TRAILER_SIGNATURE, "")
            text = "".join(f"{name}:{value}\n" for name, value in sorted(trailers.items()))
            self._verifier.verify_trailer(hashlib.sha256(text.encode()).hexdigest(), signature)
        return trailers

    def _take_line(self, line: bytes) -> None:
        if self._trailer is not None:
            self._trailer += line
        elif self._signature is not None:
            if line != b"\r\n":
                raise _malformed("a chunk is longer than its header says")
            self._end_chunk()
        elif (head := _CHUNK_HEAD.fullmatch(line)) is None:
            raise _malformed("a chunk does not start with its size")
        else:
            self._left_bytes, self._signature = int(head[1], 16), (head[2] or b"").decode()
            self._small_chunks += self._left_bytes < _CHUNK_BYTES_MIN
            if self._small_chunks > _SMALL_CHUNKS_MAX:
                raise S3Error("InvalidChunkSizeError", "the body has too many chunks below 1 KiB")
            if not self._left_bytes:
                self._end_chunk()
                self._trailer = b""

    def _end_chunk(self) -> None:
        if self._verifier is not None:
            self._verifier.verify_chunk(self._hash.hexdigest(), self._signature or "")
            self._hash = hashlib.sha256()
        self._signature = None
