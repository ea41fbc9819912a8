"""The kernels and copies through CuPy."""

import contextlib
import ctypes
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import numpy as np
import pytest

import holdfast
from holdfast._gpu.cuda_device import CudaDevice, Slots, cuda_device
from holdfast._gpu.direct_probe import probe_gpu_direct
from holdfast._gpu.staging import Staging
from holdfast._gpu.tiles import Runs
from holdfast_native import crc32c

BLOCKS = 64


def paged(cupy, run_bytes):
    """Returns uint8[runs, blocks, run_bytes] on the host and on the GPU, and its layout there."""
    values = np.random.default_rng(run_bytes).integers(0, 256, (3, BLOCKS, run_bytes), np.uint8)
    array = cupy.asarray(values)
    cupy.cuda.get_current_stream().synchronize()
    address = array.__cuda_array_interface__["data"][0]
    return values, array, (Runs(address, run_bytes, run_bytes, 3, BLOCKS * run_bytes),)


def test_blocks_go_out_and_back_and_no_others_change(cupy):
    values, array, layout = paged(cupy, 6_000)
    device = cuda_device(0)
    staging = Staging(device, 1 << 20)
    copy = device.control.copy
    copy(layout, [9, 4, 63], Slots(staging.address, 18_176, [2, 0, 5]), into_pages=False)
    copy(layout, [10, 11, 0], Slots(staging.address, 18_176, [5, 2, 0]), into_pages=True)
    staging.close()
    values[:, [10, 11, 0]] = values[:, [63, 9, 4]]
    assert np.array_equal(cupy.asnumpy(array), values)


@pytest.mark.parametrize("run_bytes", [1, 3, 4, 2_047, 2_048, 2_050, 6_000])
def test_the_kernels_checksums_are_those_of_data_nodes(cupy, run_bytes):
    values, _array, layout = paged(cupy, run_bytes)
    for blocks in ([9, 4, 63], [0], [*range(BLOCKS)] * 4):
        expected = [crc32c(values[:, block].tobytes()) for block in blocks]
        assert cuda_device(0).control.checksums(layout, blocks) == expected


def test_remote_writes_are_flushed_before_they_are_read(cupy):
    values, _array, layout = paged(cupy, 16)
    flushes = []
    cupy.needs_flush = True
    cupy.before_checksums = lambda: flushes.append(cupy.flushes)
    assert cuda_device(0).control.checksums(layout, [1]) == [crc32c(values[:, 1].tobytes())]
    assert flushes == [1]
    cupy.flush_status = 801
    with pytest.raises(holdfast.Unsupported, match="cuFlushGPUDirectRDMAWrites failed with CUDA_"):
        cuda_device(0).control.checksums(layout, [1])


def test_a_thread_that_has_never_used_cuda_can_flush(cupy):
    cupy.needs_flush = True
    with ThreadPoolExecutor(1) as new_thread:
        new_thread.submit(cuda_device(0).flush_remote_writes).result()
    assert cupy.flushes == 1


def test_the_self_test_leaves_alone_memory_that_the_callers_stream_uses(cupy, stream, monkeypatch):
    class Nic:
        def register_gpu_memory(self, *_memory, readonly):
            return SimpleNamespace(rkey=0, close=lambda: None), "dma-buf"

        def read(self, address, _key, nbytes):
            stream.synchronize()  # The caller's earlier work runs at the worst moment.
            return ctypes.string_at(address, nbytes)

        def write(self, address, _key, data):
            ctypes.memmove(address, data, len(data))

    cupy.empty(2 << 20, np.uint8).fill(0xA5)  # Its memory returns to CuPy's pool at once.
    nic = Nic()
    nic.device = nic
    monkeypatch.setattr("holdfast._gpu.direct_probe.usable_ports", lambda _choice: [("nic",)])
    monkeypatch.setattr("holdfast._gpu.direct_probe.load_verbs", lambda: None)
    monkeypatch.setattr(
        "holdfast._gpu.direct_probe.loopback", lambda *_: contextlib.nullcontext(nic)
    )
    assert probe_gpu_direct(cuda_device(0), "").mechanism == "dma-buf"


def test_a_machine_without_cupy_is_told_what_to_install(monkeypatch):
    monkeypatch.setitem(sys.modules, "cupy", None)
    with pytest.raises(holdfast.Unsupported, match=r"install cupy-cuda13x.*into this environment"):
        holdfast.Gpu()


def test_a_kernel_that_cannot_be_built_is_unsupported(cupy, monkeypatch):
    def without_a_compiler(**_):
        raise RuntimeError("no libnvrtc.so.12")

    monkeypatch.setattr(cupy.module, "RawModule", without_a_compiler)
    with pytest.raises(holdfast.Unsupported, match=r"no libnvrtc\.so\.12"):
        CudaDevice(cupy.module, 0)


def test_memory_that_cannot_be_pinned_is_unsupported_with_the_setting(cupy):
    cupy.refuses_to_pin = True
    with pytest.raises(holdfast.Unsupported, match="lower staging_bytes"):
        holdfast.Gpu(staging_bytes=1 << 20)


def test_closing_unpins_the_staging_memory(cupy, gpu):
    assert sum(cupy.pinned.values()) == 1 << 20
    gpu.close()
    assert not cupy.pinned
