"""Device arrays over real verbs. The stand-in GPU's memory is the host's, which the native client
is forbidden to touch as it is a real one's."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Iterator
from unittest import mock

import numpy as np
import pytest

import holdfast
from holdfast import Gpu, Region, Status
from holdfast._gpu.cuda_device import CudaStream
from holdfast._rdma import device as rdma_device
from holdfast.rdma import open_loopback, usable_ports
from holdfast_kvstore.runtime import memfd
from holdfast_native import crc32c
from ops.soft_roce.cluster import RigCluster, serving_cluster
from ops.soft_roce.device import RdmaDevice
from ops.soft_roce.waiting import wait_for
from tests.rdma.blocks_over_rdma import LIMIT_S, contents, keys, over_rdma
from tests.support.cuda.simulated_cupy import SimulatedCupy

BLOCK_BYTES = 40_000
COUNT = 8
VALUES = contents(36, COUNT, BLOCK_BYTES)


@contextlib.contextmanager
def stand_in() -> Iterator[SimulatedCupy]:
    with SimulatedCupy().installed() as cupy, Gpu.shared(0), cupy.cuda.Stream(non_blocking=True):
        yield cupy


def scenario_rdma_device_arrays(cluster: RigCluster) -> None:
    """NICs move an array in place behind its stream. A damaged block is staged instead."""
    with stand_in() as cupy, over_rdma(cluster) as connected:
        for redundancy in ("single", "mirror:2", "ec:1+1"):
            name = f"arrays-{redundancy.partition(':')[0]}"
            space = connected.space(
                name, block_bytes=BLOCK_BYTES, redundancy=redundancy, create=True, force=True
            )
            names, array = keys(name, COUNT), cupy.asarray(VALUES)
            expected = (0, COUNT) if redundancy == "ec:1+1" else (COUNT, 0)
            with space.register(array) as region:
                segments = region.blocks()
                assert space.put(names, segments).stored == COUNT, connected.node_errors()
                assert paths(segments) == expected, connected.node_errors()
                array.fill(0)
                assert space.get(names, segments).all_hit
                assert paths(segments) == expected
                assert np.array_equal(cupy.asnumpy(array), VALUES)
        space = connected.space("arrays-single")
        with space.register(array) as region:
            cupy.before_checksums = lambda: array.host[3].fill(0)
            segments = region.blocks()
            assert space.get(keys("arrays-single", COUNT), segments).all_hit
            assert paths(segments) == (COUNT - 1, 1)
            assert np.array_equal(cupy.asnumpy(array), VALUES)


def paths(segments: holdfast.Segments) -> tuple[int, int]:
    report = segments.gpu_report()
    assert report is not None
    return report.direct_blocks, report.staged_blocks


def scenario_rdma_device_arrays_in_files(device: RdmaDevice) -> None:
    """NICs move the whole chunks of a file in place."""
    values = contents(21, 1, (2 << 20) + 5000)
    with (
        stand_in() as cupy,
        serving_cluster(device.address, flash_mib=64) as cluster,
        over_rdma(cluster) as connected,
    ):
        volume, array = connected.volume("weights", create=True), cupy.asarray(values)
        with volume.register(array) as region:
            volume.put("model.bin", region)
            array.fill(0)
            assert volume.read_into("model.bin", region) == values.nbytes
        assert np.array_equal(cupy.asnumpy(array), values)
        stats = Gpu.shared(0).stats()
        assert stats["direct_blocks"] > 0 == stats["staged_blocks"], stats


def scenario_rdma_device_addresses(cluster: RigCluster) -> None:
    """Gets into `Region.on_device` are verified: by a kernel, or by the NIC without CuPy."""
    names, checksums = keys("addresses", COUNT), [crc32c(block) for block in VALUES]
    for cupy in (SimulatedCupy(), None):
        memory = VALUES.copy()
        owner = cupy.adopt(memory) if cupy else memory
        with (
            mock.patch.dict(sys.modules, cupy=cupy and cupy.module),
            over_rdma(cluster) as connected,
            Region.on_device(memory.ctypes.data, memory.nbytes, owner, LIMIT_S) as region,
        ):
            space = connected.space("addresses", block_bytes=BLOCK_BYTES, create=True)
            segments = space.preregister(region).blocks(BLOCK_BYTES)
            segments.set_device_checksums(checksums)
            assert space.put(names, segments).all_kept, connected.node_errors()
            memory[:] = 0
            segments = region.blocks(BLOCK_BYTES)
            assert space.get(names, segments).all_hit
            assert np.array_equal(memory, VALUES)
            assert segments.device_checksums() == checksums
            pending = space.futures.get(names, segments)
            wait_for("the get", pending.done, LIMIT_S)
            memory[5, -1] ^= 1
            result = pending.result()
            assert (result.status(5), result.hits) == (Status.CORRUPT, COUNT - 1)
            assert result.reasons == {"corrupt": 1}
            unread = space.futures.get(names, segments)
        assert unread.result().all_hit, "a result can still be read once its region is closed"


def scenario_rdma_device_reach(device: RdmaDevice) -> None:
    """The test of GPUDirect passes, and fails with the cause where it should."""
    with SimulatedCupy().installed() as cupy:

        def check() -> str:
            with Gpu(staging_bytes=1 << 20) as gpu:
                return gpu.check_direct(device.name)

        assert check() == "nvidia-peermem"
        cupy.ignores_copies = True
        with pytest.raises(holdfast.Unsupported, match=r"read different bytes.*IOMMU"):
            check()
        with (
            mock.patch.object(CudaStream, "allocate", return_value=mock.Mock(ptr=4096)),
            pytest.raises(holdfast.Unsupported, match=r"dma-buf: .*nvidia-peermem: .*not loaded"),
        ):
            check()


def scenario_rdma_dma_buf_is_tried_first(device: RdmaDevice) -> None:
    """libibverbs is asked, and refuses: soft-RoCE has no dma-buf, and a memory file is none."""
    descriptor = memfd.create("no dma-buf")
    exported = contextlib.nullcontext((descriptor, 0))
    with (
        open_loopback(usable_ports(device.name)[0]) as pair,
        mock.patch.object(rdma_device, "exported_dma_buf", return_value=exported),
        pytest.raises(holdfast.Unsupported, match="dma-buf: ibv_reg_dmabuf_mr failed"),
    ):
        pair.device.register_gpu_memory(4096, 4096, readonly=False)
    os.close(descriptor)
