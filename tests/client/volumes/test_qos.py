"""Tenants' limits in a running cluster."""

import itertools
from dataclasses import replace

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.patience import PATIENT

BLOCK_BYTES = 1 << 20
_numbers = itertools.count()


@pytest.fixture
def tenant(flash_cluster):
    """A new tenant: a function that sets its QoS, and one that connects as it."""
    name = f"limited-{next(_numbers)}"
    admin = flash_cluster.admin
    key = admin.create_tenant(name).api_key
    return (
        lambda **settings: admin.set_tenant_qos(name, **settings),
        lambda **options: holdfast.connect(flash_cluster.address, tenant=name, key=key, **options),
    )


@pytest.mark.parametrize("transport", ["tcp", "shm"])
def test_a_bandwidth_limit_comes_and_goes_while_a_client_runs(tenant, client, transport):
    set_qos, connect = tenant
    with connect(timeouts=PATIENT, transport=transport) as limited:
        space = limited.space("blocks", block_bytes=BLOCK_BYTES, create=True)
        blocks = space.allocate(BLOCK_BYTES).blocks()
        assert space.put([b"a"], blocks).stored == 1
        set_qos(max_bandwidth=1024)
        wait_for("busy", lambda: space.get([b"a"], blocks).count_of(holdfast.Status.BUSY), 60)
        assert space.exists([b"a"]).count == 1
        other = client.space("beside-a-limit", block_bytes=BLOCK_BYTES, create=True)
        assert other.put([transport.encode()], other.allocate(BLOCK_BYTES).blocks()).stored == 1
        client.delete_space("beside-a-limit")
        set_qos(max_bandwidth=0)
        wait_for("a hit", lambda: space.get([b"a"], blocks).all_hit, 60)
        limited.delete_space("blocks")


def test_a_metadata_batch_counts_by_its_operations(tenant, volume):
    set_qos, connect = tenant
    with connect(timeouts=PATIENT) as patient:
        files = patient.volume("files", create=True)
        set_qos(max_ops=1)
        files.batch.put({f"file-{number}": b"x" for number in range(300)})
        hasty = connect(timeouts=replace(PATIENT, metadata_s=3))
        with hasty, pytest.raises(holdfast.Busy, match="limit of 1 metadata operations"):
            hasty.volume("files")
        volume.put("of-another-tenant", b"x")
        set_qos(max_ops=0)
        assert files.get("file-299") == b"x"
