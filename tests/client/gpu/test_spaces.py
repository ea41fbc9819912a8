"""Gets and puts of device arrays against a real cluster."""

import asyncio
import gc
import weakref
from threading import Event

import numpy as np
import pytest

import holdfast
from holdfast import Plane, Segments, Status
from holdfast._gpu.transfer import Request
from holdfast.local_cluster.waiting import wait_for
from tests.support.cuda.imitation import Array
from tests.support.cuda.simulated_cupy import WAIT_S, OnlyCudaArrayInterface, OnlyDlpack
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
BLOCK_BYTES = 20_000
COUNT = 60
"""More than the staging memory of the fixture `gpu` holds."""
KEYS = [b"%02d" % number for number in range(COUNT)]
VALUES = np.random.default_rng(1).integers(1, 256, (COUNT, BLOCK_BYTES), np.uint8)
BFLOAT, FLOAT8_E4M3FN = 4, 10


@pytest.fixture
def space(client, new_name):
    return client.space(new_name(), block_bytes=BLOCK_BYTES, create=True)


@pytest.fixture
def stored(space):
    with space.register(VALUES) as region:
        assert space.put(KEYS, region.blocks()).stored == COUNT
    return space


def on_host(space):
    found = np.zeros_like(VALUES)
    with space.register(found) as region:
        assert space.get(KEYS, region.blocks()).all_hit
    return found


def zeros(cupy):
    return cupy.adopt(np.zeros_like(VALUES))


@pytest.mark.parametrize("transport", ["tcp", "shm"])
@pytest.mark.parametrize(
    "settings",
    [
        {"redundancy": "single"},
        {"redundancy": "mirror:2"},
        {"redundancy": "ec:4+2"},
        {"redundancy": "mirror:2", "storage_class": "durable"},
    ],
    ids=lambda settings: "-".join(settings.values()),
)
@pytest.mark.usefixtures("shared_gpu", "stream")
def test_a_round_trip(wide_cluster, cupy, new_name, transport, settings):
    with wide_cluster.connect(transport=transport, timeouts=PATIENT) as cluster:
        space = cluster.space(
            new_name(), block_bytes=BLOCK_BYTES, create=True, force=True, **settings
        )
        array = cupy.asarray(VALUES)
        with space.register(array) as region:
            assert space.put(KEYS, region.blocks()).stored == COUNT
            array.fill(0)
            segments = region.blocks(indices=range(COUNT)[::-1])
            assert space.get(KEYS, segments).all_hit
        assert np.array_equal(cupy.asnumpy(array)[::-1], VALUES)
        assert np.array_equal(on_host(space), VALUES)
        report = segments.gpu_report()
        assert (report.direct_blocks, report.staged_blocks) == (0, COUNT)


@pytest.mark.variations
@pytest.mark.usefixtures("shared_gpu", "stream")
@pytest.mark.parametrize(
    "kind",
    [
        lambda cupy, host: Array(host.view(np.uint16), BFLOAT),
        lambda cupy, host: Array(host, FLOAT8_E4M3FN),
        lambda cupy, host: OnlyCudaArrayInterface(cupy.adopt(host.view(np.float32))),
        lambda cupy, host: OnlyCudaArrayInterface(cupy.adopt(host.view(np.uint16)), typestr="<V2"),
        lambda cupy, host: OnlyCudaArrayInterface(cupy.adopt(host), typestr="<f1"),
        lambda cupy, host: cupy.adopt(host.view("u2,u2")),
        lambda cupy, host: OnlyDlpack(cupy.adopt(host)),
    ],
    ids=[
        *("bfloat16", "float8", "interface", "interface-bfloat16", "interface-float8"),
        *("not-in-dlpack", "like-jax"),
    ],
)
def test_any_array_is_passed_without_a_region(space, cupy, kind):
    memory = zeros(cupy)
    array = kind(cupy, memory.host)
    cupy.copyto(memory, cupy.asarray(VALUES))
    assert space.put(KEYS, array).stored == COUNT
    memory.fill(0)
    assert space.get(KEYS, array).all_hit
    assert np.array_equal(cupy.asnumpy(memory), VALUES)


def test_ranks_that_share_a_get_fetch_it_once(client, stored, cupy, gpu):
    before = client.stats()["bytes_read"]
    with holdfast.HostShare(client, 1, lag=WAIT_S) as one, holdfast.HostShare(client, 1) as two:
        for share in (one, two):
            array = zeros(cupy)
            with gpu.register(array, BLOCK_BYTES) as region:
                assert share.get(stored, KEYS, region.blocks()).result().all_hit
            assert np.array_equal(cupy.asnumpy(array), VALUES)
    assert client.stats()["bytes_read"] - before == VALUES.nbytes


def test_pages_in_several_arrays_are_gathered_and_scattered(space, cupy, gpu):
    halves = VALUES.reshape(COUNT, 2, 4, -1).transpose(1, 2, 0, 3)
    layers = [cupy.asarray(half) for half in halves]
    run = BLOCK_BYTES // 8
    planes = [Plane(gpu.register(layer), 0, run, run, 4, COUNT * run) for layer in layers]
    packed = holdfast.PackedKeys(b"".join(KEYS), 2)
    assert space.put(packed, Segments.paged(planes, range(COUNT))).stored == COUNT
    assert np.array_equal(on_host(space), VALUES)
    assert space.get(packed, Segments.paged(planes, range(COUNT)[::-1])).all_hit
    assert np.array_equal([cupy.asnumpy(layer) for layer in layers], halves[:, :, ::-1])
    assert gpu.stats() == {"direct_blocks": 0, "staged_blocks": 2 * COUNT}


def test_a_put_keeps_the_positions_of_its_blocks(space, client, new_name, cupy, gpu):
    other = client.space(new_name(), block_bytes=BLOCK_BYTES, create=True)
    assert other.put(KEYS, other.register(VALUES).blocks(), 3).all_kept
    assert space.put(KEYS, gpu.register(cupy.asarray(VALUES), BLOCK_BYTES).blocks(), 3).all_kept
    ours, theirs = ([it.position_class for it in each.stat(KEYS).blocks] for each in (space, other))
    assert ours == theirs


def test_a_miss_leaves_its_memory_and_the_blocks_behind_it_are_read(stored, cupy, gpu):
    stored.delete(KEYS[:1])
    array = zeros(cupy)
    result = stored.get(KEYS, gpu.register(array, BLOCK_BYTES).blocks())
    assert result.statuses.tolist() == [Status.MISS] + [Status.HIT] * (COUNT - 1)
    assert result.reasons == {"absent": 1}
    assert not array.host[0].any()
    assert np.array_equal(array.host[1:], VALUES[1:])


def test_an_empty_array_is_contiguous_whatever_its_strides(cupy, gpu):
    array = cupy.adopt(np.zeros((3, 4), np.uint8)[:, :0])
    assert gpu.register(OnlyCudaArrayInterface(array, strides=(1, 1))).nbytes == 0
    assert gpu.register(array).nbytes == 0


def test_no_keys_are_no_work(space, cupy, gpu):
    segments = gpu.register(zeros(cupy), BLOCK_BYTES).blocks(indices=[])
    assert len(space.get([], segments)) == len(space.put([], segments)) == 0


@pytest.mark.parametrize("named_by", ["library", "dlpack", "interface", "on_stream"])
def test_calls_wait_for_the_callers_stream_and_for_no_other(space, cupy, gpu, named_by):
    array, source = zeros(cupy), cupy.adopt(VALUES)
    busy = cupy.cuda.Stream(non_blocking=True)
    wrappers = {"dlpack": OnlyDlpack, "interface": OnlyCudaArrayInterface}
    exported = wrappers[named_by](array) if named_by in wrappers else array
    segments = gpu.register(exported, BLOCK_BYTES).blocks(indices=range(8))
    spare = gpu.register(zeros(cupy), BLOCK_BYTES).blocks(indices=[0])

    def behind(work, start):
        gate = cupy.hold(busy)
        with busy:
            work()
            if named_by != "on_stream":
                pending = start(KEYS[:8], segments)
        if named_by == "on_stream":
            pending = start(KEYS[:8], segments.on_stream(busy))
        assert space.put([b"spare"], spare).all_kept
        assert space.get([b"spare"], spare).all_hit
        assert not pending.done()
        gate.set()
        return pending.result()

    assert behind(lambda: cupy.copyto(array, source), space.futures.put).stored == 8
    assert behind(lambda: array.fill(0), space.futures.get).all_hit
    busy.synchronize()
    assert np.array_equal(array.host[:8], VALUES[:8])


def test_gets_behind_a_busy_stream_neither_time_out_nor_delay_others(stored, cupy, gpu):
    arrays, busy = [zeros(cupy) for _ in range(4)], cupy.cuda.Stream(non_blocking=True)
    *behind, beside = (gpu.register(array, BLOCK_BYTES).blocks() for array in arrays)
    gate = cupy.hold(busy)
    pendings = [stored.futures.get(KEYS, it.on_stream(busy), deadline=3) for it in behind]
    assert stored.get(KEYS, beside, deadline=10).all_hit
    with pytest.raises(holdfast.DeadlineExceeded, match="still in flight"):
        pendings[-1].result(timeout=3.1)
    gate.set()
    assert [pending.result().hits for pending in pendings] == [COUNT] * 3
    assert all(np.array_equal(array.host, VALUES) for array in arrays)


def test_a_get_by_gpudirect_asks_no_node_before_the_stream_is_ready(cupy, gpu, stream):
    segments, asked = gpu.register(zeros(cupy), BLOCK_BYTES).blocks(indices=[0]), Event()

    def start_call(*_arguments):
        asked.set()
        raise holdfast.Busy("there is no NIC")

    gate = cupy.hold(stream)
    _, transfer = gpu._start(Request(segments, False, True, WAIT_S, start_call))
    assert not asked.wait(0.5)
    gate.set()
    assert asked.wait(WAIT_S) and transfer.ended.wait(WAIT_S)


def test_segments_keep_their_stream_alive(stored, cupy, gpu):
    blocks = gpu.register(zeros(cupy), BLOCK_BYTES).blocks()
    segments = blocks.on_stream(cupy.cuda.Stream(non_blocking=True))
    assert stored.get(KEYS, segments).all_hit


def test_an_interface_without_a_stream_waits_for_the_default_one(space, cupy, gpu):
    array = OnlyCudaArrayInterface(cupy.asarray(VALUES), version=2, stream=None)
    assert space.put(KEYS, gpu.register(array, BLOCK_BYTES).blocks()).all_kept
    assert np.array_equal(on_host(space), VALUES)


def test_the_wait_for_the_stream_does_not_count_against_the_deadline(space, cupy, gpu, stream):
    gate = cupy.hold(stream)
    segments = gpu.register(cupy.asarray(VALUES), BLOCK_BYTES).blocks(indices=[0])
    pending = space.futures.put(KEYS[:1], segments, deadline=1.5)
    with pytest.raises(holdfast.DeadlineExceeded, match="still in flight"):
        pending.result(timeout=1.6)
    gate.set()
    assert pending.result().stored == 1
    assert segments.gpu_report().stream_wait_s > 1.5


@pytest.mark.parametrize("call", ["get", "put"])
def test_a_stream_that_never_ends_times_the_keys_out(stored, cupy, stream, call):
    array = zeros(cupy)
    cupy.hold(stream)
    with holdfast.Gpu(staging_bytes=1 << 20, stream_wait_s=0.05) as gpu:
        result = getattr(stored, call)(KEYS, gpu.register(array, BLOCK_BYTES).blocks())
    assert result.count_of(Status.TIMED_OUT) == COUNT
    assert result.reasons == {"stream_busy": COUNT}
    assert not array.host.any()


def test_a_cancelled_get_writes_nothing_later_and_frees_its_region(stored, cupy, gpu, stream):
    array, gate, called = zeros(cupy), cupy.hold(stream), Event()
    region = gpu.register(array, BLOCK_BYTES)
    pending = stored.futures.get(KEYS, region.blocks())
    pending.add_done_callback(lambda _pending: called.set())
    with pytest.raises(holdfast.DeadlineExceeded, match="still used by calls"):
        region.close(deadline=0.01)
    pending.cancel()
    assert pending.done() and called.wait(WAIT_S)
    assert pending.result().count_of(Status.CANCELLED) == COUNT
    region.close()
    gate.set()
    assert stored.get(KEYS, gpu.register(zeros(cupy), BLOCK_BYTES).blocks()).all_hit
    assert not array.host.any()


@pytest.mark.usefixtures("shared_gpu")
def test_asyncio_calls_are_awaited_and_cancelled(space, cupy, stream):
    array = cupy.adopt(VALUES.copy())

    async def main():
        assert (await space.aio.put(KEYS, array)).all_kept
        array.fill(0)
        assert (await space.aio.get(KEYS, array)).all_hit
        assert np.array_equal(cupy.asnumpy(array), VALUES)
        array.host[:] = 0
        gate = cupy.hold(stream)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(space.aio.get(KEYS, array), 0.05)
        gate.set()
        assert (await space.aio.get(KEYS, zeros(cupy))).all_hit

    asyncio.run(main())
    assert not array.host.any()


@pytest.mark.usefixtures("shared_gpu")
def test_a_call_lets_its_array_go_without_the_garbage_collector(stored, cupy):
    array = zeros(cupy)
    alive = weakref.ref(array)
    gc.disable()
    try:
        assert stored.get(KEYS, array).all_hit
        del array
        wait_for("the end of the array", lambda: alive() is None, WAIT_S)
    finally:
        gc.enable()


def test_a_failed_copy_is_never_a_hit(stored, cupy, gpu):
    cupy.is_broken = True
    result = stored.get(KEYS, gpu.register(zeros(cupy), BLOCK_BYTES).blocks())
    assert (result.hits, result.reasons) == (0, {"device_error": COUNT})


def test_closing_the_gpu_cancels_its_calls(stored, cupy, gpu, stream):
    cupy.hold(stream)
    segments = gpu.register(zeros(cupy), BLOCK_BYTES).blocks()
    pending = stored.futures.get(KEYS, segments)
    gpu.close()
    assert pending.result().reasons == {"cancelled": COUNT}
    with pytest.raises(holdfast.Closed, match="Gpu object"):
        stored.get(KEYS, segments)


def test_a_call_raises_if_its_cluster_object_is_closed_meanwhile(
    wide_cluster, space, cupy, gpu, stream
):
    gate = cupy.hold(stream)
    with wide_cluster.connect(transport="tcp", timeouts=PATIENT) as cluster:
        segments = gpu.register(zeros(cupy), BLOCK_BYTES).blocks()
        pending = cluster.space(space.name).futures.put(KEYS, segments)
    gate.set()
    with pytest.raises(holdfast.Closed):
        pending.result()


class OnRocm:
    def __dlpack_device__(self):
        return (10, 1)


@pytest.mark.usefixtures("shared_gpu")
def test_bad_arrays_are_refused_with_the_cause(space, cupy):
    strided = cupy.adopt(np.zeros((8, 8), np.uint8)[:, ::2])
    for array, says in (
        (strided, "not C-contiguous"),
        (OnlyCudaArrayInterface(strided), "not C-contiguous"),
        (OnlyCudaArrayInterface(zeros(cupy), typestr="u"), "no valid data, shape and typestr"),
        (OnlyCudaArrayInterface(zeros(cupy), mask=strided), "masked"),
        (OnlyCudaArrayInterface(zeros(cupy), data=(4096, False)), "0x1000 .* not GPU memory"),
        (Array(np.zeros(1, "O")), "failed to export its memory through DLPack"),
    ):
        with pytest.raises(holdfast.InvalidArgument, match=says):
            space.register(array)
    with pytest.raises(holdfast.Unsupported, match="on ROCm 1"):
        space.register(OnRocm())
    with pytest.raises(holdfast.InvalidArgument, match="1200000 bytes, but 2 blocks"):
        space.get(KEYS[:2], zeros(cupy))
    frozen = Array(np.zeros_like(VALUES))
    frozen.host.flags.writeable = False
    with pytest.raises(holdfast.InvalidArgument, match="read-only"):
        space.get(KEYS, frozen)
    assert space.put(KEYS, frozen).all_kept


def test_bad_segments_are_refused_with_the_cause(space, cupy, gpu):
    half = BLOCK_BYTES // 2
    on_gpu, in_host = gpu.register(zeros(cupy)), space.register(VALUES)
    mixed = Segments.paged([Plane(it, 0, half, half) for it in (on_gpu, in_host)], [0])
    with pytest.raises(holdfast.InvalidArgument, match="all be in host memory, or all"):
        space.put(KEYS[:1], mixed)
    with pytest.raises(holdfast.InvalidArgument, match="device arrays can have a stream"):
        in_host.blocks().on_stream(0)
    with pytest.raises(holdfast.InvalidArgument, match="the stream is 'main'"):
        on_gpu.blocks(half).on_stream("main")
    with pytest.raises(holdfast.Unavailable, match="InvalidResourceHandle"):
        space.put(KEYS, on_gpu.blocks(BLOCK_BYTES).on_stream(1 << 40))
    with pytest.raises(holdfast.Unsupported, match="set staging_bytes to 8388608 or more"):
        gpu.register(zeros(cupy), 1 << 20)
    with pytest.raises(holdfast.InvalidArgument, match="not an array in GPU memory"):
        gpu.register(VALUES)
    with cupy.cuda.Device(1), pytest.raises(holdfast.InvalidArgument, match="on GPU 1, but"):
        gpu.register(zeros(cupy))
