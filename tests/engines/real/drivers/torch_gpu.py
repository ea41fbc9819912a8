"""Moves PyTorch's tensors with the real PyTorch and CuPy, on the simulated CUDA.

PyTorch's kernels do nothing there, so tensors are only ever filled and read by copies.
"""

import contextlib
import json
import logging
import multiprocessing
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor

import numpy as np

import holdfast
from holdfast.engines._core.counters import Counters
from holdfast.engines.vllm.gpu.device_memory import device_memory_of
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.worker.kv_memory import Page
from tests.engines.real.driven import RESULT
from tests.support.cuda.simulated_cupy import SimulatedCupy

cupy = SimulatedCupy()  # PyTorch must find the simulation when it is imported.
import torch  # noqa: E402
from torch.utils._python_dispatch import TorchDispatchMode  # noqa: E402

BLOCK_BYTES = 1 << 20
COUNT = 50
"""A tensor spans three of PyTorch's expandable segments."""
KEYS = [b"%02d" % number for number in range(COUNT)]
VALUES = np.random.default_rng(3).integers(1, 256, (COUNT, BLOCK_BYTES), np.uint8)


def written_later(index, values=VALUES):
    """Returns a tensor that the GPU's current stream has yet to write."""
    tensor = torch.empty(values.shape, dtype=torch.uint8, device=index)
    return tensor.copy_(torch.from_numpy(values), non_blocking=True)


def holds_values(tensor):
    return np.array_equal(tensor.view(torch.uint8).cpu().numpy(), VALUES)


def round_trip(space, index, dtype=torch.uint8):
    stored = space.put(KEYS, written_later(index).view(dtype)).stored
    target = written_later(index, np.zeros_like(VALUES)).view(dtype)
    return stored == COUNT and space.get(KEYS, target).all_hit and holds_values(target)


def on_a_new_thread(space, index):
    """Returns the thread's state and the contexts, before and after calls on GPU `index`."""
    tensor = written_later(index)

    def use():
        cupy.contexts = 1 << index
        before = (cupy.contexts, cupy.thread_state())
        assert space.put(KEYS, tensor).all_kept and space.get(KEYS, tensor).all_hit
        return (cupy.contexts, cupy.thread_state()), before

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(use).result()


def in_a_side_stream(space, index, current):
    stream = torch.cuda.Stream(index)
    with torch.cuda.stream(stream), torch.cuda.device(current):
        is_right = round_trip(space, index)
        devices = torch.cuda.current_device(), cupy.cuda.runtime.getDevice()
        return (is_right, devices, torch.cuda.current_stream(index) == stream)


def beside_a_capture(space):
    """Returns whether calls worked, and the refusals of calls in the captured stream."""
    source, target, other = (
        written_later(0),
        written_later(0, VALUES[::-1].copy()),
        torch.cuda.Stream(),
    )
    copied, refusals = torch.empty_like(target), 0
    graph = torch.cuda.CUDAGraph()
    with torch.cuda.graph(graph):
        copied.copy_(target)
        regions = [space.register(it).blocks().on_stream(other) for it in (source, target)]
        is_kept = space.futures.put(KEYS, regions[0]).result().all_kept
        is_hit = space.futures.get(KEYS, regions[1]).result().all_hit
        try:
            space.put(KEYS, source)
        except holdfast.InvalidArgument:
            refusals += 1
    graph.replay()
    return is_kept and is_hit and holds_values(copied), refusals, cupy.forbidden_calls


def after_its_neighbors_are_unmapped(space):
    before, tensor, after = (written_later(0) for _ in range(3))
    with space.register(tensor) as region:
        del before, tensor, after
        torch.cuda.synchronize()
        torch.cuda.empty_cache()
        target = written_later(0, np.zeros_like(VALUES))
        is_kept = space.put(KEYS, region.blocks()).all_kept
    return is_kept and space.get(KEYS, target).all_hit and holds_values(target)


def in_a_forked_child(space, reach):
    """Returns the child's exit status, and whether the parent goes on working."""
    tensor = written_later(0)

    def put():
        with holdfast.connect(**reach) as own, contextlib.suppress(holdfast.ForkedError):
            own.space(space.name).put(KEYS, tensor)
            sys.exit("the put was not refused")

    child = multiprocessing.get_context("fork").Process(target=put)
    child.start()
    child.join(60)
    return child.exitcode, round_trip(space, 0)


def ranges_of_a_cleared_block():
    """Returns the offset, length and value of each fill with which the connector zeroes a block."""
    storage, fills = written_later(0).view(-1), []

    class Fills(TorchDispatchMode):
        def __torch_dispatch__(self, operation, _types, arguments=(), named=None):
            if "fill_" in operation.__name__:
                target, value = arguments
                fills.append([target.data_ptr() - storage.data_ptr(), target.nbytes, int(value)])
            return operation(*arguments, **named or {})

    pages = {0: [Page(0, base=1000, stride=100, run_bytes=100, runs=2, run_stride=5000)]}
    settings, log = VllmSettings(staging_bytes=2 << 20), logging.getLogger()
    memory = device_memory_of([storage], 10, pages, settings, Counters(), log)
    with contextlib.closing(memory), Fills():
        memory.clear(0, 3)
    return fills


def main():
    reach = json.loads(sys.stdin.readline())
    with holdfast.connect(**reach) as cluster:

        def space():
            return cluster.space(uuid.uuid4().hex, block_bytes=BLOCK_BYTES, create=True)

        checks = {"a new thread's state": on_a_new_thread(space(), 1)}
        for index, current in ((0, 0), (0, 1), (1, 0), (1, 1)):
            seen = in_a_side_stream(space(), index, current)
            checks[f"GPU {index} while {current} is current"] = seen, (True, (current,) * 2, True)
        for dtype in (torch.bfloat16, torch.float8_e4m3fn):
            checks[str(dtype)] = round_trip(space(), 0, dtype), True
        checks["a graph capture"] = beside_a_capture(space()), (True, 1, 0)
        checks["freed neighbors"] = after_its_neighbors_are_unmapped(space()), True
        checks["a cleared block"] = ranges_of_a_cleared_block(), [[1300, 100, 0], [6300, 100, 0]]
        checks["a fork"] = in_a_forked_child(space(), reach), (0, True)
    is_expandable = any(it["is_expandable"] for it in torch.cuda.memory_snapshot())
    sys.stdout.write(RESULT + json.dumps({"checks": checks, "is_expandable": is_expandable}) + "\n")


if __name__ == "__main__":
    main()
