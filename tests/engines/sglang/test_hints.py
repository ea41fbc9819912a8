"""Retention, prefetch and touch by SGLang's backend, on a real cluster."""

import pytest

from holdfast.engines.sglang.backend import Transfer
from holdfast.local_cluster.waiting import wait_for
from tests.engines.sglang.test_sglang import WAIT_S, backend_of, page_keys
from tests.support.engines.advice import hints
from tests.support.engines.sglang_pools import mha_pool

pytestmark = pytest.mark.process
POOL = mha_pool()
KEYS = page_keys(6)


def raw(keys):
    return [bytes.fromhex(key) for key in keys]


@pytest.fixture
def backend(reach):
    made = backend_of(reach)
    made.add_pool("kv", POOL, lambda slots: slots)
    yield made
    made.close()


def write(backend, prefix, keys, pool="kv", policy="all_pages"):
    assert all(backend.save(pool, keys, POOL.slots(list(range(len(keys)))), len(prefix or ())))
    backend.saved(pool, prefix, keys, policy)


def test_a_lease_covers_stored_later_and_generated_pages_until_it_is_released(backend, advice):
    write(backend, [], KEYS[:2])
    envelope = hints("retain", lease_id="agent")
    backend.follow_hints(envelope, KEYS[:1], KEYS[1:4])
    backend.follow_hints(envelope, KEYS[:1], KEYS[1:2])
    write(backend, KEYS[:2], [KEYS[2], *page_keys(1, "another prompt")])
    write(backend, KEYS[:3], KEYS[3:5])
    write(backend, KEYS[:5], KEYS[5:])
    wait_for("the retention", lambda: set(advice.retained("agent")) == set(raw(KEYS)), WAIT_S)
    backend.follow_hints(hints("release", lease_id="agent"), [], page_keys(1, "last"))
    wait_for("the release", lambda: not advice.retained("agent"), WAIT_S)


def test_a_short_request_does_not_drop_the_later_pages_of_a_long_one(backend, advice):
    write(backend, [], KEYS[:1])
    backend.follow_hints(hints("retain", lease_id="agent"), KEYS[:1], KEYS[1:])
    backend.follow_hints(hints("retain", lease_id="agent"), [], page_keys(1, "short"))
    write(backend, KEYS[:1], KEYS[1:])
    wait_for("the retention", lambda: set(advice.retained("agent")) == set(raw(KEYS)), WAIT_S)


def test_a_lookup_prefetches_what_each_pool_will_load(backend, advice):
    backend.add_pool("swa", POOL, lambda slots: slots)
    write(backend, [], KEYS)
    write(backend, KEYS[:1], KEYS[1:4], "swa", "trailing_pages")
    assert backend.match_prefix(KEYS, [Transfer("swa", "trailing_pages", 2)]).pages == 4
    assert advice.keys("prefetch") == raw(KEYS[:4] + KEYS[2:4])
    assert not advice.keys("touch")


def test_the_prefetch_action_adds_the_pages_that_the_engine_has(backend, advice):
    write(backend, [], KEYS)
    backend.follow_hints(hints("prefetch"), KEYS[:2], KEYS[2:])
    assert advice.keys("prefetch") == raw(KEYS[:2])


def test_the_writes_of_a_continuation_touch_its_prefix_once(backend, advice):
    backend.match_prefix(KEYS, [])
    backend._stores["kv"]._clock = lambda: 0.0
    write(backend, KEYS[:2], KEYS[2:4])
    write(backend, KEYS[:4], KEYS[4:])
    assert advice.keys("touch") == raw(KEYS[:2])


def test_without_prefix_keys_hints_are_ignored_and_one_warning_says_why(backend, caplog):
    write(backend, None, KEYS[:2])
    write(backend, None, KEYS[2:])
    backend.follow_hints(hints("malformed"), [], KEYS)
    assert not backend.counters.total("hints_malformed")
    assert sum("hicache_storage_pass_prefix_keys" in line for line in caplog.messages) == 1
