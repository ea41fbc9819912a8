"""The keys of partial blocks, and the zeroing of their memory."""

from types import SimpleNamespace

import numpy as np

from holdfast.engines.vllm.scheduler.groups import KvGroup
from holdfast.engines.vllm.scheduler.record import Hashing, Record
from holdfast.engines.vllm.scheduler.tails import Tails
from holdfast.engines.vllm.worker.kv_memory import Page, zero_block


def tails_of(weights=b"", lookahead=0):
    def media_before(request, _begin, end):
        return [it for it in request.mm_features if it.mm_position.offset < end]

    spaces = SimpleNamespace(generation=SimpleNamespace(salt=weights))
    hashing = Hashing(16, lookahead, has_tails=True, extra_keys=media_before)
    return Tails([KvGroup(0, 16)], 16, hashing, spaces, None, None)


def record_of(tokens=range(31), parent=b"parent", adapter=None):
    image = SimpleNamespace(mm_position=SimpleNamespace(offset=22))
    request = SimpleNamespace(all_token_ids=[*tokens], block_hashes=[parent], mm_features=[image])
    return Record(request, 0.0, salt=adapter)


def test_a_key_depends_on_the_weights_the_adapter_the_prefix_and_the_lookahead():
    tails = [
        tails_of().of(record_of(), 20),
        tails_of().of(record_of(), 21),
        tails_of(weights=b"new").of(record_of(), 20),
        tails_of().of(record_of(adapter=b"new"), 20),
        tails_of().of(record_of(parent=b"other"), 20),
        tails_of(lookahead=1).of(record_of([*range(20), 77]), 20),
        tails_of(lookahead=1).of(record_of([*range(20), 78]), 20),
    ]
    assert len({tail.key(1) for tail in tails}) == len(tails)
    assert tails_of().of(record_of([*range(20), 77]), 20) == tails[0]


def test_a_search_has_the_keys_under_which_each_length_is_stored():
    tails, record, lengths = tails_of(), record_of(), range(17, 32)
    assert [*tails.each(record, lengths)] == [tails.of(record, length) for length in lengths]


def test_only_the_bytes_of_one_block_are_zeroed():
    keys_and_values = np.ones((2, 5, 8), np.uint8)
    zero_block([Page(0, 0, 8, 8, runs=2, run_stride=40)], 3, lambda _: keys_and_values.reshape(-1))
    assert keys_and_values.sum(axis=2).tolist() == [[8, 8, 8, 0, 8]] * 2
