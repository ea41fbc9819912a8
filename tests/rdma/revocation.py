"""Data nodes end the access of a revoked key or a suspended tenant over RDMA too."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import replace

from ops.soft_roce.cluster import ClusterAccess, RigCluster
from ops.soft_roce.waiting import wait_for
from tests.rdma.blocks_over_rdma import contents, keys, over_rdma

BLOCK_BYTES = 64 << 10
COUNT = 24
SOON_S = 25
"""Less than half of the shortest ticket's life, so that no expiry can pass for a revocation."""


@contextlib.contextmanager
def stubborn(access: ClusterAccess) -> Iterator[Callable[[], bool]]:
    """Yields whether any block is served to a client that never asks the metadata nodes again."""
    names = keys("revoked", COUNT)
    with over_rdma(access) as connected:
        space = connected.space("kv", block_bytes=BLOCK_BYTES, create=True)
        with space.register(contents(8, COUNT, BLOCK_BYTES)) as region:
            assert space.put(names, region.blocks()).all_kept
            assert space.get(names, region.blocks()).all_hit
            connected._live().watch.stop()

            def is_served() -> bool:
                has_read = space.get(names, region.blocks()).hits > 0
                return has_read or space.put(names, region.blocks()).all_kept

            yield is_served


def scenario_rdma_revocation(cluster: RigCluster) -> None:
    """Queue pairs that are already connected stop serving, and those of another key go on."""
    admin, name = cluster.admin, "rdma-revoked"
    old = replace(cluster.access, tenant=name, key=admin.create_tenant(name).api_key)
    new = replace(old, key=admin.rotate_key(name).api_key)
    with stubborn(old) as serves_old, stubborn(new) as serves_new:
        assert serves_old()
        admin.revoke_old_keys(name, created="keep")
        wait_for("the end of the old key", lambda: not serves_old(), SOON_S)
        assert serves_new()
        admin.suspend_tenant(name)
        wait_for("the end of the tenant's access", lambda: not serves_new(), SOON_S)
