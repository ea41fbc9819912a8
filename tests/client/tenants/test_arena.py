"""Tenants take turns when they outnumber the extents of a data node's arena."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest

pytestmark = [pytest.mark.xdist_group("tenants")]


def test_more_tenants_than_extents_all_write_and_read(new_tenant):
    volumes = [new_tenant().volume("v", create=True) for _ in range(7)]  # The arena has four.

    def content(tenant, n):
        return random.Random(f"{tenant}/{n}").randbytes(100_000 if n % 2 else 9000)

    def work(tenant):
        for n in range(20):
            volumes[tenant].put(f"f{n}", content(tenant, n))
        return [volumes[tenant].get(f"f{n}") == content(tenant, n) for n in range(20)]

    with ThreadPoolExecutor(len(volumes)) as pool:
        assert list(pool.map(work, range(7))) == [[True] * 20] * 7
