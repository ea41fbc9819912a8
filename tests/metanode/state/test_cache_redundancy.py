"""The redundancy that "auto" gives a cache space."""

from __future__ import annotations

import numpy as np
import pytest

from holdfast.engines.vllm.settings import VllmSettings
from holdfast_kvstore.cluster.cluster_map import ClusterMap, Node, NodeState
from holdfast_metanode.state.topology.cache_redundancy import cache_redundancy


def cluster(hosts, groups=4, state=NodeState.UP):
    nodes = (Node(n + 1, 1, "127.0.0.1:1", host=host, state=state) for n, host in enumerate(hosts))
    table = np.full((groups, 1), -1, np.int32)
    return ClusterMap(bytes(16), 1, tuple(nodes), table, table)


@pytest.mark.parametrize("hosts", [*range(2, 12), 64, 400])
def test_a_space_survives_a_host_and_is_cheap_from_eight_on(hosts):
    chosen = cache_redundancy(cluster([f"host{n // 2}" for n in range(2 * hosts)]))
    assert chosen.owners <= hosts
    assert chosen.failures == (2 if hosts >= 6 else 1)
    assert hosts < 8 or chosen.owners * chosen.chunk_bytes(1 << 20) <= 1.35 * (1 << 20)


def test_small_and_huge_clusters():
    assert str(cache_redundancy(cluster("a"))) == "single"
    assert str(cache_redundancy(cluster("aaa"))) == "ec:2+1"
    assert str(cache_redundancy(cluster("abcdefgh", state=NodeState.DOWN))) == "ec:6+2"
    assert str(cache_redundancy(cluster("abcdefgh", state=NodeState.OUT))) == "single"
    assert str(cache_redundancy(cluster("abcdefgh", groups=409_600))) == "ec:5+2"


def test_gpudirect_gets_whole_blocks():
    automatic = VllmSettings(gpu_direct=True).space_redundancy
    assert str(cache_redundancy(cluster("abcdefgh"), automatic)) == "mirror:2"
    assert str(cache_redundancy(cluster("a"), automatic)) == "single"
