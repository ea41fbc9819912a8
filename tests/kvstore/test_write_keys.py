"""Write keys: the native tests derive the same chunks from the same golden file."""

from holdfast_kvstore.objects.slices import (
    SLICE_CHUNKS_MAX,
    WRITE_SECRET_BYTES,
    chunk_key,
    slice_id_of,
    write_key,
)
from tests.support.kvstore.golden_file import golden


def test_write_keys_are_those_of_the_golden_file():
    vectors = [
        {
            "write_key": write_key(secret, index).hex(),
            "chunk_key": chunk_key(slice_id_of(secret), index).hex(),
        }
        for secret in (bytes(WRITE_SECRET_BYTES), bytes(range(WRITE_SECRET_BYTES)))
        for index in (0, 1, SLICE_CHUNKS_MAX - 1)
    ]
    assert golden("write_keys.json", {"vectors": vectors}) == {"vectors": vectors}
