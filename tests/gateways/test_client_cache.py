"""The cache of clients that gateways share."""

from contextlib import closing

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.runtime.client import REOPEN_AFTER_S
from holdfast_gateways.runtime.client_cache import IDLE_S_MAX, ClientCache
from holdfast_gateways.runtime.config import Upstream


@pytest.fixture
def clock():
    return [0.0]


@pytest.fixture
def cache(served, clock):
    connect = Upstream(served.address, metadata_s=30).connect
    with closing(ClientCache(connect, 1, lambda: clock[0])) as opened:
        yield opened


def used(cache, key):
    with cache.lease("", key) as client:
        client.cluster.volumes()
        return client


def test_a_client_is_evicted_only_when_no_call_uses_it(cache, served, library):
    other = library.keys.create().token
    with cache.lease("", served.key) as busy:
        evicted = used(cache, other)
        assert used(cache, served.key) is busy
        cache.close()
        busy.cluster.volumes()
    for client in (evicted, busy):
        with pytest.raises(holdfast.Closed):
            client.cluster.volumes()


def test_a_wrong_key_is_not_kept_and_displaces_no_other(cache, served):
    good = used(cache, served.key)
    with pytest.raises(holdfast.Unauthenticated):
        used(cache, "hf_wrong")
    assert (len(cache), used(cache, served.key)) == (1, good)


def test_idle_clients_are_closed(cache, served, clock):
    used(cache, served.key)
    cache.sweep()
    assert len(cache) == 1
    clock[0] += IDLE_S_MAX + 1
    cache.sweep()
    assert len(cache) == 0


def test_calls_on_blocks_notice_that_a_tenants_own_key_was_revoked(cache, served, clock):
    key = served.admin.create_tenant("rotated").api_key

    def match():
        with cache.lease("", key) as client:
            return client.spaces.run("space", lambda space: space.match([b"k"]))

    used(cache, key).cluster.space("space", block_bytes=4096, create=True)
    assert match() == 0
    served.admin.rotate_key("rotated")
    served.admin.revoke_old_keys("rotated")
    clock[0] += REOPEN_AFTER_S
    with pytest.raises(holdfast.Unauthenticated):
        match()


def test_a_revoked_key_is_dropped_at_its_next_call_or_without_one(cache, library):
    called, silent = library.keys.create(), library.keys.create()
    used(cache, called.token)
    library.keys.revoke(called.id)
    with pytest.raises(holdfast.Unauthenticated):
        used(cache, called.token)
    assert len(cache) == 0
    used(cache, silent.token)
    library.keys.revoke(silent.id)
    wait_for("the end of the client", lambda: cache.sweep() or not len(cache), 120)
