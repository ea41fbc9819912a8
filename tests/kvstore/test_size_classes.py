"""The choice of a slice's size class."""

import pytest

from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.objects.slices import (
    CHUNK_BYTES,
    FITTED_CHUNK_BYTES,
    SLICE_CHUNKS_MAX,
    STANDARD_CLASSES,
    chunk_redundancy,
    chunks_for,
    size_class_for,
)

KIB, PAGE, SEAL_BYTES = 1024, 4096, 32
ALL = len(CHUNK_BYTES)


def flash_bytes(nbytes, classes, text):
    size_class = size_class_for(nbytes, classes, text)
    scheme = chunk_redundancy(Redundancy.parse(text), CHUNK_BYTES[size_class])
    pages = -(-scheme.chunk_bytes(CHUNK_BYTES[size_class]) // PAGE)
    return chunks_for(nbytes, size_class) * scheme.owners * pages * PAGE


def test_the_sizes_are_part_of_the_stored_format():
    assert CHUNK_BYTES[:STANDARD_CLASSES] == (4096, 16_384, 65_536, 262_144, 1_048_576)
    assert CHUNK_BYTES[STANDARD_CLASSES:] == (48_640, 81_408, 114_176, 130_560, 179_712)


@pytest.mark.parametrize("text", ["ec:2+2", "ec:4+2"])
def test_an_encrypted_shard_of_a_fitted_chunk_nearly_fills_its_last_page(text):
    for chunk_bytes in FITTED_CHUNK_BYTES:
        assert -(Redundancy.parse(text).chunk_bytes(chunk_bytes) + SEAL_BYTES) % PAGE < 256


def test_small_files_take_little_more_than_their_code():
    sizes = range(64 * KIB, 400 * KIB, 101)
    assert sum(flash_bytes(size, ALL, "ec:4+2") for size in sizes) <= 1.6 * sum(sizes)
    assert max(flash_bytes(size, ALL, "ec:4+2") / size for size in sizes) <= 1.9


@pytest.mark.parametrize("text", ["ec:2+2", "ec:4+2", "ec:6+3", "ec:10+4"])
def test_fitted_classes_never_take_much_more_flash(text):
    for size in range(1, 1100 * KIB, 997):
        assert flash_bytes(size, ALL, text) <= 1.1 * flash_bytes(size, STANDARD_CLASSES, text)


@pytest.mark.parametrize("text", ["single", "mirror:3", ""])
def test_whole_copies_keep_to_the_standard_classes(text):
    for size in range(1, 1100 * KIB, 997):
        assert size_class_for(size, ALL, text) == size_class_for(size, STANDARD_CLASSES)


@pytest.mark.parametrize("readers", [2, 5, 32])
def test_a_chunk_is_no_larger_than_the_share_of_a_reader(readers):
    for size in range(1, 1100 * KIB, 997):
        size_class = size_class_for(size, ALL, "ec:4+2", readers)
        assert CHUNK_BYTES[size_class] <= max(PAGE, size // readers)
        assert chunks_for(size, size_class) <= SLICE_CHUNKS_MAX
