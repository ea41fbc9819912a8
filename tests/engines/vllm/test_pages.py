"""A page names exactly the bytes of one block's heads, whatever the order of the tensor's axes."""

import numpy as np
import pytest

from holdfast.engines.vllm.model.heads import Heads
from holdfast.engines.vllm.worker.kv_memory import TensorView, page_of
from holdfast.errors import Unsupported

BLOCKS = 3


def view_of(array, whole):
    return TensorView(0, array.ctypes.data - whole.ctypes.data, array.shape, array.strides, 2)


@pytest.mark.parametrize("rows", [1, 2])
@pytest.mark.parametrize("heads_outermost", [True, False])
@pytest.mark.parametrize("heads", [Heads(1), Heads(1, 2, 1), Heads(1, 4, 2)])
def test_the_page_of_a_slice(rows, heads_outermost, heads):
    whole = np.arange(2 * BLOCKS * rows * 4 * 5 * 6, dtype=np.uint16)
    shape = (2, BLOCKS * rows, 4, 5, 6) if heads_outermost else (2, BLOCKS * rows, 5, 4, 6)
    layer = whole.reshape(shape)[1].swapaxes(1, 1 if heads_outermost else 2)
    page = page_of("layer", view_of(layer, whole), BLOCKS, heads)
    begins = [page.base + 2 * page.stride + run * page.run_stride for run in range(page.runs)]
    named = np.concatenate([whole[it // 2 : (it + page.run_bytes) // 2] for it in begins])
    wanted = np.split(layer[2 * rows : 3 * rows], heads.slices, axis=1)[heads.index]
    assert named.tolist() == sorted(wanted.flat)


def test_tensors_that_cannot_be_divided_are_refused():
    whole = np.zeros((BLOCKS, 3, 4, 6), np.uint16)
    with pytest.raises(Unsupported, match="no axis of heads"):
        page_of("layer", view_of(whole, whole), BLOCKS, Heads(1, 2))
    with pytest.raises(Unsupported, match="not contiguous"):
        page_of("layer", view_of(whole[:, :, :3, :5], whole), BLOCKS, Heads(1))
    with pytest.raises(Unsupported, match="3 rows for 2 blocks"):
        page_of("layer", view_of(whole, whole), 2, Heads(1))
