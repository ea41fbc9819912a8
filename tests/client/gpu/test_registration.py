"""GPU memory is registered as a dma-buf first. Stand-ins play CUDA's driver and the NIC."""

import errno
import mmap
import os

import pytest

import holdfast
from holdfast._memory import cuda_driver
from holdfast._rdma import device as rdma_device
from holdfast._rdma.device import register_gpu_memory
from holdfast_kvstore.runtime import memfd

ADDRESS = 7 * mmap.PAGESIZE + 512


class Driver:
    """The functions of libcuda that an export calls."""

    def __init__(self):
        self.supports_dma_buf = True
        self.export_status = 0
        self.contexts = []
        self.exported = []

    def cuPointerGetAttribute(self, value, attribute, _address):
        assert attribute == 9
        value._obj.value = 3

    def cuDeviceGet(self, device, ordinal):
        device._obj.value = ordinal.value

    def cuDeviceGetAttribute(self, value, attribute, device):
        assert (attribute, device.value) == (124, 3)
        value._obj.value = self.supports_dma_buf

    def cuDevicePrimaryCtxRetain(self, _context, _device):
        self.contexts.append("retained")

    def cuCtxPushCurrent_v2(self, _context):
        self.contexts.append("current")

    def cuCtxPopCurrent_v2(self, _context):
        assert self.contexts.pop() == "current"

    def cuDevicePrimaryCtxRelease_v2(self, _device):
        assert self.contexts.pop() == "retained"

    def cuMemGetHandleForAddressRange(self, handle, address, nbytes, kind, flags):
        assert (self.contexts[-1], kind, flags.value) == ("current", 1, 0)
        if not self.export_status:
            handle._obj.value = memfd.create("dma-buf")
            self.exported.append((handle._obj.value, address.value, nbytes.value))
        return self.export_status

    def cuThreadExchangeStreamCaptureMode(self, _mode):
        pass

    def cuGetErrorName(self, _status, text):
        text._obj.value = b"CUDA_ERROR_INVALID_VALUE"


class Domain:
    """A NIC that fails with these error numbers, or registers."""

    def __init__(self, dma_buf_error=0, plain_error=0):
        self._dma_buf_error, self._plain_error = dma_buf_error, plain_error

    def register_dma_buf(self, descriptor, *memory):
        os.fstat(descriptor)
        return self._registered(self._dma_buf_error, memory)

    def register(self, *memory):
        return self._registered(self._plain_error, memory)

    def _registered(self, code, memory):
        if code:
            raise OSError(code, os.strerror(code))
        return memory


@pytest.fixture
def driver(monkeypatch, tmp_path):
    made = Driver()
    monkeypatch.setattr(cuda_driver, "library", lambda: made)
    monkeypatch.setattr(rdma_device, "PEER_MEMORY_MODULE", tmp_path / "nvidia_peermem")
    yield made
    assert not made.contexts


def test_whole_pages_are_exported_and_only_the_array_is_registered(driver):
    found = register_gpu_memory(Domain(), ADDRESS, mmap.PAGESIZE, readonly=True)
    assert found == ((512, ADDRESS, mmap.PAGESIZE, True), "dma-buf")
    ((descriptor, *pages),) = driver.exported
    assert pages == [7 * mmap.PAGESIZE, 2 * mmap.PAGESIZE]
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)


@pytest.mark.usefixtures("driver")
def test_peer_memory_is_the_fallback():
    found = register_gpu_memory(Domain(errno.EOPNOTSUPP), ADDRESS, 100, readonly=False)
    assert found == ((ADDRESS, 100, False), "nvidia-peermem")


@pytest.mark.parametrize(
    ("state", "code", "says"),
    [
        ({"supports_dma_buf": False}, 0, "GPU 3 does not export dma-bufs.*open kernel modules"),
        ({"export_status": 1}, 0, "ForAddressRange failed with CUDA_ERROR_INVALID_VALUE"),
        ({"cuMemGetHandleForAddressRange": None}, 0, "driver is too old"),
        ({}, errno.ENOSYS, "older than rdma-core 34"),
        ({}, errno.EOPNOTSUPP, "Linux 5.12"),
        ({}, errno.ENOMEM, "BAR1"),
    ],
)
def test_a_failure_names_the_cause_of_both_mechanisms(driver, state, code, says):
    vars(driver).update(state)
    with pytest.raises(holdfast.Unsupported, match=f"{says}.*not loaded.*MLNX_OFED or DOCA"):
        register_gpu_memory(Domain(code, errno.EFAULT), ADDRESS, 100, readonly=False)


@pytest.mark.usefixtures("driver")
@pytest.mark.parametrize(
    ("code", "says"), [(errno.EFAULT, "virtual memory"), (errno.ENOMEM, "ulimit")]
)
def test_a_module_that_is_loaded_is_not_blamed_for_missing(code, says):
    rdma_device.PEER_MEMORY_MODULE.mkdir()
    with pytest.raises(holdfast.Unsupported, match=f"nvidia-peermem: ibv_reg_mr failed.*{says}"):
        register_gpu_memory(Domain(errno.EOPNOTSUPP, code), ADDRESS, 100, readonly=False)
