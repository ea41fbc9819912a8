"""A tenant at its share or its limit gets each protocol's own "busy", and others are served."""

import contextlib
import itertools

import grpc
import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.objects.access import Action
from tests.support.gateways.grpc_gateway import own_gateway
from tests.support.gateways.storage_client import fails
from tests.support.patience import PATIENT
from tests.support.s3 import clients as s3

_numbers = itertools.count()


@pytest.fixture
def other(served):
    """The name and the API key of a further tenant."""
    name = f"busy-{next(_numbers)}"
    return name, served.admin.create_tenant(name).api_key


def test_one_tenant_cannot_take_all_slots_of_the_grpc_gateway(served, storage, other):
    with own_gateway(served, storage.volume, calls_max=4) as (_, greedy):
        streams = [greedy.Changes(follow=True) for _ in range(3)]
        for stream in streams:
            stream.initial_metadata()
        with fails("RESOURCE_EXHAUSTED", "busy", "its share"):
            greedy.DescribeVolume()
        assert list(greedy.with_key(other[1]).ListVolumes()) == []
        for stream in streams:
            stream.cancel()


def test_blocks_beyond_a_limit_are_resource_exhausted(served, storage, other):
    limited = storage.with_key(other[1])
    limited.OpenSpace(space="s", block_bytes=1 << 20, create=True)
    limited.PutBlocks(space="s", keys=[b"a"], blocks=[bytes(1 << 20)])
    served.admin.set_tenant_qos(other[0], max_bandwidth=1024)

    def refusal():
        try:
            limited.GetBlocks(space="s", keys=[b"a"])
        except grpc.RpcError as error:
            return error.code()

    assert wait_for("a refusal", refusal, 60) is grpc.StatusCode.RESOURCE_EXHAUSTED
    served.admin.delete_space(other[0], "s")


@pytest.mark.full
def test_requests_beyond_a_limit_get_slow_down(served, other):
    with holdfast.connect(
        served.address, tenant=other[0], key=other[1], timeouts=PATIENT
    ) as client:
        key, volume = client.keys.create(actions=list(Action)), client.volume("slow", create=True)
        served.admin.set_tenant_qos(other[0], max_ops=1)
        volume.batch.put({str(number): b"x" for number in range(300)})
        url = f"http://{served.gateway_address('s3')}"
        with contextlib.closing(s3.boto(url, key)) as boto, s3.fails("SlowDown", "limit of 1 "):
            boto.get_object(Bucket="slow", Key="0")
        served.admin.set_tenant_qos(other[0], max_ops=0)
        client.delete_volume("slow", force=True)
