"""Kafka's four compression codecs, by the `cramjam` library."""

from __future__ import annotations

import mmap
from collections.abc import Iterator
from typing import Any

from holdfast_kvstore.errors import Corrupt, InvalidArgument, Unsupported

CODECS = (None, "gzip", "snappy", "lz4", "zstd")
"""By their number in the attributes of a batch."""
_XERIAL_MAGIC, _XERIAL_HEADER_BYTES = b"\x82SNAPPY\0", 16


def codec_number(codec: str | None) -> int:
    """Raises InvalidArgument for an unknown codec."""
    if codec not in CODECS:
        raise InvalidArgument(f"compression {codec!r} is not known: use gzip, snappy, lz4 or zstd")
    return CODECS.index(codec)


def compress(codec: str, data: bytes) -> bytes:
    """Returns `data` in the form that Kafka's clients read."""
    library = _library(codec)
    if codec == "snappy":
        return bytes(library.compress_raw(data))
    if codec == "lz4":  # The Java client refuses linked blocks.
        compressor = library.Compressor(block_linked=False)
        compressor.compress(data)
        return bytes(compressor.finish())
    return bytes(library.compress(data))


def decompress(codec: str, data: memoryview, bytes_max: int) -> bytes:
    """Raises Corrupt if `data` is damaged or expands beyond the limit."""
    library = _library(codec)
    # Only the pages that are written take memory.
    with mmap.mmap(-1, bytes_max, mmap.MAP_PRIVATE) as output:
        try:
            if codec != "snappy":
                return output[: library.decompress_into(data, output)]
            size = 0
            for block in _snappy_blocks(data):
                with memoryview(output)[size:] as rest:
                    size += library.decompress_raw_into(block, rest)
            return output[:size]
        except _library("DecompressionError") as error:
            raise Corrupt(
                f"a {codec} record batch is damaged, or expands to more than "
                f"{bytes_max >> 20} MiB: {error}"
            ) from None


def _snappy_blocks(data: memoryview) -> Iterator[memoryview]:
    """The Java client frames its blocks, and librdkafka writes a single one."""
    if data[: len(_XERIAL_MAGIC)] != _XERIAL_MAGIC:
        yield data
        return
    at = _XERIAL_HEADER_BYTES
    while at < len(data):
        end = at + 4 + int.from_bytes(data[at : at + 4])
        if end == at + 4:
            raise Corrupt("a snappy record batch has an empty block")
        yield data[at + 4 : end]
        at = end


def _library(name: str) -> Any:
    try:
        import cramjam
    except ImportError:
        raise Unsupported(
            "compressed record batches need the extra: pip install '.[streams]' in a checkout"
        ) from None
    return getattr(cramjam, name)
