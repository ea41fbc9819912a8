"""Reads the tensors of a stored model in parallel, with a bounded amount of memory."""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from threading import Lock
from typing import Any

import numpy as np
from numpy.typing import NDArray

from holdfast import HostShare
from holdfast.engines.vllm.loader.header import CHUNK_BYTES, TensorInfo
from holdfast.engines.vllm.loader.stored_model import StoredModel
from holdfast.errors import HoldfastError

Bytes = NDArray[np.uint8]

READ_AHEAD_BYTES = 256 << 20
_READERS = 4
_SHARING_READERS = 2
"""A `HostShare` has less than one batch in flight, so more readers would only hold more buffers."""
_LAG_S = 10.0
"""How long a worker keeps bytes for the others, which may still be building their model."""
_BATCH_BYTES = 32 << 20
_COPIED_BYTES_MAX = 1 << 20
"""Smaller tensors are copied, so that a model that keeps one does not keep a whole buffer alive."""


@dataclass(frozen=True, slots=True)
class _Batch:
    """Neighbouring tensors of one file, which one read fetches."""

    file: str
    tensors: list[TensorInfo]
    is_shared: bool
    carried_bytes: int
    """The leading bytes that are not fetched, because the batch before ends with them."""

    @property
    def start(self) -> int:
        return self.tensors[0].start // CHUNK_BYTES * CHUNK_BYTES

    @property
    def nbytes(self) -> int:
        return -(-self.tensors[-1].end // CHUNK_BYTES) * CHUNK_BYTES - self.start


class _BufferPool:
    """Reuses a buffer once no tensor refers to it, which saves the page faults of new memory."""

    def __init__(self, bytes_min: int) -> None:
        self._bytes_min = bytes_min
        self._lock = Lock()
        self._free: deque[Bytes] = deque(maxlen=2)

    def take(self, nbytes: int) -> Bytes:
        """Returns an array of `nbytes`. Any thread may call it, and any may drop the arrays."""
        with self._lock:
            while self._free:
                buffer = self._free.popleft()
                if nbytes <= len(buffer) <= 2 * max(nbytes, self._bytes_min):
                    break
            else:
                # Pages that are never touched take no memory.
                buffer = np.empty(max(nbytes, self._bytes_min), np.uint8)
        # Go through a memoryview, so that NumPy makes `array`, not `buffer`, the base of its
        # slices. The finalizer then runs only when all slices are gone.
        array = np.frombuffer(buffer.data[:nbytes], np.uint8)
        weakref.finalize(array, self._free.append, buffer)
        return array


class TensorReader:
    """Yields each tensor of some safetensors files with its bytes, in the order of the files.

    The bytes stay valid for as long as the caller keeps them. After the last tensor, the iteration
    raises ConditionFailed if the model's directory has changed.

    Args:
        model: Must stay open until the iteration has ended.
        files: Names within `model.files`. Their headers are validated at once.
        read_ahead_bytes: The most that is being read or waits for the caller, unless a single
            tensor is larger.
        is_wanted: Takes a tensor's name. Tensors that are not wanted are not read.
        workers: The number of this host's processes that read the model, and so fetch it together.
        is_common: Takes a tensor's name, and returns whether all those processes want it.
    """

    def __init__(
        self,
        model: StoredModel,
        files: Sequence[str],
        read_ahead_bytes: int = READ_AHEAD_BYTES,
        is_wanted: Callable[[str], bool] = lambda name: True,
        *,
        workers: int = 1,
        is_common: Callable[[str], bool] = lambda name: True,
    ) -> None:
        self._model = model
        self._workers = workers
        self._read_ahead_bytes = read_ahead_bytes
        self._batch_bytes = min(_BATCH_BYTES, read_ahead_bytes // _READERS)
        self._batches: list[_Batch] = []
        self.nbytes = 0
        for file in files:
            wanted = [tensor for tensor in model.header(file).tensors if is_wanted(tensor.name)]
            # The batches of common tensors must not depend on what else this worker wants.
            for is_shared in (True, False):
                some = [it for it in wanted if is_shared == (workers > 1 and is_common(it.name))]
                self._batches += _batches(file, some, self._batch_bytes, is_shared)
            self.nbytes += sum(tensor.nbytes for tensor in wanted)

    def __iter__(self) -> Iterator[tuple[TensorInfo, Bytes]]:
        with ExitStack() as stack:
            share = None
            if self._workers > 1:
                share = HostShare(self._model.cluster, self._workers, lag=_LAG_S)
                stack.enter_context(share)
            yield from self._tensors(share)
        self._model.check_unchanged()

    def _tensors(self, share: HostShare | None) -> Iterator[tuple[TensorInfo, Bytes]]:
        pool, waiting = _BufferPool(self._batch_bytes + 2 * CHUNK_BYTES), deque(self._batches)
        running: deque[tuple[_Batch, Future[Bytes]]] = deque()
        readers = ThreadPoolExecutor(
            _READERS if share is None else _SHARING_READERS, "holdfast-weights"
        )

        def read_ahead() -> None:
            room = self._read_ahead_bytes - sum(batch.nbytes for batch, _ in running)
            while waiting and (waiting[0].nbytes <= room or not running):
                batch = waiting.popleft()
                running.append((batch, readers.submit(self._read, batch, pool, share)))
                room -= batch.nbytes

        try:
            read_ahead()
            last_chunk = np.empty(0, np.uint8)
            while running:
                # No timeout is needed, because the client's calls have deadlines.
                batch, data = running[0][0], running.popleft()[1].result()
                read_ahead()
                data[: batch.carried_bytes] = last_chunk[: batch.carried_bytes]
                last_chunk = data[-CHUNK_BYTES:].copy()
                for tensor in batch.tensors:
                    yield tensor, _bytes_of(tensor, data, tensor.start - batch.start)
        finally:
            readers.shutdown(cancel_futures=True)

    def _read(self, batch: _Batch, pool: _BufferPool, share: HostShare | None) -> Bytes:
        data = pool.take(batch.nbytes)
        file, offset = self._model.files[batch.file], batch.start + batch.carried_bytes
        rest = data[batch.carried_bytes :]
        try:
            if share is not None and batch.is_shared:
                share.read_into(file, rest, offset)
            elif len(rest):
                # RDMA can write only to registered memory.
                with self._model.volume.register(rest) as region:
                    file.read_into(region, offset)
        except HoldfastError as error:
            error.add_note(f"while reading {self._model.url.directory}{batch.file}")
            raise
        return data


def as_torch(tensor: TensorInfo, data: Bytes) -> Any:
    """Returns a CPU tensor that shares the memory of `data`."""
    import torch

    dtype, shape = getattr(torch, tensor.dtype.torch_name), list(tensor.shape)
    if tensor.dtype.bits == 4:
        shape[-1] //= 2  # PyTorch counts a pair of values as one element.
    if not tensor.nbytes:
        return torch.empty(shape, dtype=dtype, device="cpu")
    return torch.from_numpy(data).view(dtype).reshape(shape)


def _batches(
    file: str, tensors: Sequence[TensorInfo], batch_bytes: int, is_shared: bool
) -> list[_Batch]:
    batches: list[_Batch] = []
    for tensor in tensors:
        last = batches[-1].tensors if batches else None
        if (
            last
            and tensor.end - last[0].start <= batch_bytes
            and tensor.start - last[-1].end < CHUNK_BYTES
        ):
            last.append(tensor)
        else:
            end = batches[-1].start + batches[-1].nbytes if batches else 0
            carried_bytes = CHUNK_BYTES if tensor.start < end else 0
            batches.append(_Batch(file, [tensor], is_shared, carried_bytes))
    return batches


def _bytes_of(tensor: TensorInfo, data: Bytes, offset: int) -> Bytes:
    part = data[offset : offset + tensor.nbytes]
    is_aligned = offset * 8 % tensor.dtype.bits == 0
    return part if is_aligned and tensor.nbytes >= _COPIED_BYTES_MAX else part.copy()
