"""Files from and to device arrays."""

import asyncio

import numpy as np
import pytest

import holdfast
from tests.support.cuda.simulated_cupy import WAIT_S

pytestmark = [pytest.mark.usefixtures("shared_gpu", "stream")]
LARGE_BYTES = (3 << 20) + 5_000


@pytest.fixture
def volume(client, new_name):
    return client.volume(new_name(), create=True)


def values_of(nbytes):
    return np.random.default_rng(nbytes).integers(1, 256, nbytes, np.uint8)


@pytest.mark.parametrize("is_registered", [False, True])
@pytest.mark.parametrize("nbytes", [0, 100, 70_000, LARGE_BYTES])
def test_a_round_trip(volume, cupy, nbytes, is_registered):
    values = values_of(nbytes)
    array = cupy.asarray(values)
    memory = volume.register(array) if is_registered else array
    assert volume.put("file", memory).size == nbytes
    assert volume.get("file") == values.tobytes()
    array.fill(0)
    assert volume.read_into("file", memory) == nbytes
    assert np.array_equal(cupy.asnumpy(array), values)


def test_whole_chunks_of_an_erasure_coded_file_are_staged(client, new_name, cupy, shared_gpu):
    volume = client.volume(new_name(), create=True, redundancy="ec:4+2")
    values = values_of(9 << 20)
    volume.put("file", cupy.asarray(values))
    staged = shared_gpu.stats()["staged_blocks"]
    array = cupy.empty(len(values), np.uint8)
    volume.read_into("file", array)
    assert np.array_equal(cupy.asnumpy(array), values)
    assert shared_gpu.stats()["staged_blocks"] == 2 * staged > 0


def test_a_range_with_a_hole_fills_only_its_part(volume, cupy):
    values = values_of(LARGE_BYTES)
    volume.put("file", values)
    volume.write("file", LARGE_BYTES + 300, cupy.asarray(values[:50]))
    array = cupy.adopt(np.full(LARGE_BYTES + 1_000, 7, np.uint8))
    assert volume.read_into("file", array, offset=13) == LARGE_BYTES + 337
    expected = [values[13:], np.zeros(300), values[:50], np.full(663, 7)]
    assert np.array_equal(cupy.asnumpy(array), np.concatenate(expected))


def test_file_objects_and_batches_take_device_arrays(volume, cupy):
    values = values_of(70_000)
    volume.batch.put({"a": cupy.asarray(values)})
    for mode in ("wb", "ab"):
        with volume.open("b", mode) as file:
            file.write(cupy.asarray(values))
    assert volume.batch.get(["a", "b"]) == [values.tobytes(), 2 * values.tobytes()]


def test_asyncio_calls_wait_for_the_stream_of_the_loops_thread(volume, cupy):
    values = values_of(LARGE_BYTES)
    array = cupy.asarray(values)

    async def main():
        await volume.aio.put("a", data=array)
        await volume.aio.put_many([("b", cupy.asarray(values))])
        await volume.aio.put_many({"c": cupy.asarray(values)})
        array.fill(0)
        await volume.aio.read_into("a", array)

    asyncio.run(main())
    assert np.array_equal(cupy.asnumpy(array), values)
    assert volume.batch.get(["b", "c"]) == [values.tobytes()] * 2


def test_asyncio_calls_do_not_wait_for_the_default_stream(volume, cupy):
    values = values_of(LARGE_BYTES)
    gate = cupy.hold(0)
    with holdfast.Gpu(staging_bytes=16 << 20, stream_wait_s=WAIT_S) as gpu:

        async def main():
            putting = asyncio.ensure_future(volume.aio.put("a", gpu.register(cupy.asarray(values))))
            done, _ = await asyncio.wait([putting], timeout=WAIT_S / 3)
            gate.set()
            await putting
            assert done

        asyncio.run(main())
    assert volume.get("a") == values.tobytes()


def test_asyncio_refuses_arrays_whose_stream_it_cannot_know(volume, cupy):
    values = values_of(70_000)
    asyncio.run(volume.aio.put_many({"a": cupy.asarray(values)}.items()))
    assert volume.get("a") == values.tobytes()
    with pytest.raises(holdfast.InvalidArgument, match="in a list or a dict"):
        asyncio.run(volume.aio.put_many(zip(["b"], [cupy.asarray(values)], strict=True)))
    assert not volume.exists("b")
    asyncio.run(volume.aio.put_many(zip(["b"], [values], strict=True)))


def test_no_thread_creates_a_context_on_another_gpu(volume, cupy):
    with cupy.cuda.Device(1):
        cupy.contexts = 0
        array = cupy.asarray(values_of(LARGE_BYTES))
        with holdfast.Gpu(1, staging_bytes=16 << 20) as gpu:
            asyncio.run(volume.aio.put("a", gpu.register(array)))
            volume.read_into("a", gpu.register(array))
        assert cupy.contexts == 0b10


def test_a_stream_that_never_ends_is_named(volume, cupy, stream):
    cupy.hold(stream)
    with holdfast.Gpu(staging_bytes=1 << 20, stream_wait_s=0.05) as gpu:
        with pytest.raises(holdfast.DeadlineExceeded, match="stream has not finished"):
            volume.put("file", gpu.register(cupy.empty(100, np.uint8)))
    assert not volume.exists("file")


def test_a_failed_copy_raises_and_stores_nothing(volume, cupy):
    cupy.is_broken = True
    with pytest.raises(holdfast.Unavailable, match="GPU memory failed"):
        volume.put("file", cupy.asarray(values_of(LARGE_BYTES)))
    assert not volume.exists("file")
