"""A call leaves the caller's CUDA state as it found it, and works in whatever state that is."""

import asyncio
import gc
import os
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

import holdfast
from tests.support.cuda.simulated_cupy import IS_REAL, OnlyCudaArrayInterface
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
BLOCK_BYTES = 50_000
KEYS = [b"%02d" % number for number in range(30)]
VALUES = np.random.default_rng(2).integers(1, 256, (len(KEYS), BLOCK_BYTES), np.uint8)


@pytest.fixture
def space(client, new_name):
    return client.space(new_name(), block_bytes=BLOCK_BYTES, create=True)


@pytest.fixture
def volume(client, new_name):
    return client.volume(new_name(), create=True)


def every_call(space, volume, gpu, array):
    """Makes each kind of call with an array that holds VALUES, and yields after each."""
    region = gpu.register(array, BLOCK_BYTES)
    yield "register"
    assert space.put(KEYS, region.blocks()).all_kept
    yield "put"
    assert space.futures.get(KEYS, region.blocks()).result().all_hit
    yield "get"
    volume.put("file", region)
    yield "volume.put"
    assert volume.get("file") == VALUES.tobytes()
    asyncio.run(volume.aio.read_into("file", region))
    yield "read_into"
    region.close()
    gpu.close()
    gc.collect()
    yield "close"


@pytest.mark.parametrize("kind", [lambda it: it, OnlyCudaArrayInterface], ids=["own", "interface"])
@pytest.mark.parametrize("current", [None, 0, 1])
@pytest.mark.parametrize("index", [0, 1])
def test_the_threads_gpu_and_the_contexts_stay(space, volume, cupy, index, current, kind):
    """current: the thread's GPU, or None for a thread that has never used CUDA."""
    with cupy.cuda.Device(index):
        array = kind(cupy.adopt(VALUES.copy()))

    def use():
        cupy.contexts = 1 << index
        if current is not None:
            cupy.cuda.Device(current).use()
        contexts, (context, device, mode) = cupy.contexts, cupy.thread_state()
        gpu = holdfast.Gpu(index, staging_bytes=8 << 20)
        for call in every_call(space, volume, gpu, array):
            assert (cupy.contexts, *cupy.thread_state()[1:]) == (contexts, device, mode), call
            # CUDA itself binds the context of a thread's current GPU when it is first used.
            assert cupy.thread_state()[0] == context or (current, index) == (None, 0), call

    with ThreadPoolExecutor(1) as new_thread:
        new_thread.submit(use).result()


def test_a_stream_in_use_stays_current_and_is_waited_for(space, volume, cupy):
    def use():
        stream = cupy.cuda.Stream(non_blocking=True)
        stream.use()
        array = cupy.asarray(VALUES)  # The stream has yet to write it.
        for call in every_call(space, volume, holdfast.Gpu(staging_bytes=8 << 20), array):
            assert cupy.cuda.get_current_stream().ptr == stream.ptr, call

    with ThreadPoolExecutor(1) as new_thread:
        new_thread.submit(use).result()


def test_calls_in_other_streams_leave_a_graph_capture_intact(space, volume, cupy, stream):
    array, captured = cupy.adopt(VALUES.copy()), cupy.cuda.Stream(non_blocking=True)
    with cupy.capturing(captured):
        assert list(every_call(space, volume, holdfast.Gpu(staging_bytes=8 << 20), array))


def test_a_call_in_the_stream_of_a_capture_is_refused(space, cupy, gpu, stream):
    segments = gpu.register(cupy.adopt(VALUES.copy()), BLOCK_BYTES).blocks()
    with cupy.capturing(stream):
        for each in (segments.on_stream(stream), *[segments] * IS_REAL):
            with pytest.raises(holdfast.InvalidArgument, match="being captured into a CUDA graph"):
                space.put(KEYS, each)
    assert space.put(KEYS, segments).all_kept


def test_a_gpu_that_does_not_exist_is_named(cupy):
    with pytest.raises(holdfast.Unsupported, match="no GPU 2: this process sees 2"):
        holdfast.Gpu(2)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_is_refused_at_once_and_harms_no_parent(wide_cluster, space, cupy, gpu):
    array = cupy.adopt(VALUES.copy())
    region = gpu.register(array, BLOCK_BYTES)

    def in_child():
        with wide_cluster.connect(transport="tcp", timeouts=PATIENT) as own:
            same, files = own.space(space.name), own.volume(space.name, create=True)
            for call in (
                lambda: same.put(KEYS, region.blocks()),
                lambda: same.put(KEYS, array),
                lambda: files.put("a", region),
                lambda: holdfast.Gpu(1),
            ):
                with pytest.raises(holdfast.ForkedError, match='"spawn"'):
                    call()
            assert same.put(KEYS, same.register(VALUES).blocks()).stored == len(KEYS)
        gpu.close()

    if (child := os.fork()) == 0:
        status = 1
        try:
            in_child()
            status = 0
        except BaseException as error:
            os.write(2, repr(error).encode())
        finally:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0
    array.host[:] = 0
    assert space.get(KEYS, region.blocks()).all_hit
    assert np.array_equal(array.host, VALUES)
