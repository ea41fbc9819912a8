"""`Segments.copy_from`, which scatters packed blocks into a layout."""

import numpy as np
import pytest

import holdfast_native as native

BLOCK_BYTES = 16


def paged(region: native.Region, indices: list[int]) -> native.Segments:
    """Blocks of two runs of 8 bytes, one in each half of a region of 128 bytes."""
    return native.Segments([(region, 0, 8, 2, 64, 8)], np.array(indices, np.int64).data)


def test_blocks_are_scattered_from_the_first_block_on() -> None:
    memory = np.zeros((2, 8, 8), np.uint8)
    region = native.Region(memory.data)
    source = bytes(range(1, 2 * BLOCK_BYTES + 1))
    paged(region, [7, 5, 0, 3]).copy_from(1, source)
    expected = np.zeros_like(memory)
    expected[:, 5], expected[:, 0] = np.frombuffer(source, np.uint8).reshape(2, 2, 8)
    assert (memory == expected).all()
    assert region.close(0)


@pytest.mark.parametrize(
    ("first_block", "source", "message"),
    [
        (0, memoryview(b"x" * 17), "no multiple"),
        (1, memoryview(b"x" * 32), "2 blocks from block 1"),
        (-1, memoryview(b"x" * 16), "from block -1"),
        (0, memoryview(b"x" * 32)[::2], "C-contiguous"),
    ],
)
def test_a_source_that_does_not_fit_copies_nothing(
    first_block: int, source: memoryview, message: str
) -> None:
    memory = bytearray(128)
    with pytest.raises(native.SegmentsError, match=message):
        paged(native.Region(memory), [0, 1]).copy_from(first_block, source)
    assert not any(memory)


def test_memory_that_cannot_be_written_is_refused() -> None:
    source = bytes(BLOCK_BYTES)
    with pytest.raises(native.SegmentsError, match="read-only"):
        paged(native.Region(bytes(128)), [0]).copy_from(0, source)
    with pytest.raises(native.SegmentsError, match="device memory"):
        paged(native.Region.on_device(4096, 128, None), [0]).copy_from(0, source)
    region = native.Region(bytearray(128))
    segments = paged(region, [0])
    assert region.close(0)
    with pytest.raises(native.ClientError, match="closed"):
        segments.copy_from(0, source)
