"""The gRPC gateway as a server: health, reflection, TLS, its limits and its shutdown."""

import queue
from contextlib import contextmanager

import grpc
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

import holdfast
from holdfast_gateways.grpc.daemon import GrpcGateway
from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from holdfast_proto import storage_pb2 as pb
from tests.chaos.certificate import write_self_signed
from tests.support.client.command_runner import run_with
from tests.support.gateways.grpc_gateway import own_gateway
from tests.support.gateways.storage_client import CALL_S, NO_PROXY, fails, until_status

pytestmark = pytest.mark.process
SERVING = health_pb2.HealthCheckResponse.SERVING


@contextmanager
def open_stream(storage, *requests):
    """Yields a PutStream that has sent `requests` and stays open."""
    pending = queue.SimpleQueue()
    for request in requests:
        pending.put(request)
    try:
        yield storage.stub.PutStream.future(
            iter(pending.get, None), metadata=storage.metadata, timeout=CALL_S
        )
    finally:
        pending.put(None)


def test_health_and_reflection_need_no_key(channel):
    health = health_pb2_grpc.HealthStub(channel)
    for service in ("", "holdfast.v1.Storage"):
        request = health_pb2.HealthCheckRequest(service=service)
        assert health.Check(request, timeout=CALL_S).status == SERVING
    watch = health.Watch(request, timeout=CALL_S)
    assert next(watch).status == SERVING
    watch.cancel()
    query = reflection_pb2.ServerReflectionRequest(file_containing_symbol="holdfast.v1.Storage")
    stub = reflection_pb2_grpc.ServerReflectionStub(channel)
    (reply,) = stub.ServerReflectionInfo(iter([query]), timeout=CALL_S)
    (file,) = reply.file_descriptor_response.file_descriptor_proto
    contract = FileDescriptorProto.FromString(file)
    assert (contract.service[0].name, list(contract.dependency)) == ("Storage", [])


def test_tls(served, storage, tmp_path):
    certificate, key = tmp_path / "gateway.pem", tmp_path / "gateway.key"
    write_self_signed(["127.0.0.1"], certificate, key)
    listener = Listener("127.0.0.1:0", certificate, key)
    with own_gateway(served, storage.volume, listener) as (_, secure):
        secure.Put(path="f", data=b"1")
    assert storage.Get(path="f").data == b"1"


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (["--listen", "0.0.0.0:7310"], "pass --tls-cert"),
        (["--listen", "7310"], "host:port"),
        (["--tls-cert", "a.pem"], "give both"),
        (["--stall-timeout", "soon"], "soon"),
    ],
)
def test_wrong_options_are_refused_before_anything_listens(options, text, tmp_path):
    environment = {"XDG_CONFIG_HOME": str(tmp_path)}
    assert text in run_with(environment, "gateway", "grpc", *options, expect=2).output


def test_a_port_in_use_is_reported(served):
    listener = Listener(served.gateway_address("grpc"))
    with pytest.raises(holdfast.Unavailable, match="cannot listen"):
        GrpcGateway(GatewayConfig(Upstream(served.address), listener)).start()


def test_calls_are_bounded_and_a_cancelled_upload_stores_nothing(served, storage):
    first = pb.PutRequest(volume=storage.volume, path="f", data=bytes(9 << 20))
    with own_gateway(served, storage.volume, calls_max=1) as (_, limited):
        followed = limited.Changes(follow=True)
        followed.initial_metadata()
        with fails("RESOURCE_EXHAUSTED", "busy", "limit of 1 calls"):
            limited.DescribeVolume()
        followed.cancel()
        until_status("OK", limited.DescribeVolume)

        def broken():
            yield first
            yield first
            raise OSError("the source of the upload failed")

        with pytest.raises(grpc.RpcError):
            limited.PutStream(broken())
        until_status("OK", limited.DescribeVolume)
    assert list(storage.Changes()) == []


def test_stalled_streams_are_cancelled(served, storage):
    storage.Put(path="large")
    storage.Truncate(path="large", size=1 << 30)
    first = pb.PutRequest(volume=storage.volume, path="f", data=b"1")
    with own_gateway(served, storage.volume, calls_max=1, stall_s=0.3) as (_, limited):
        for requests in ([], [first]):
            with open_stream(limited, *requests) as call:
                assert call.code() == grpc.StatusCode.CANCELLED
            until_status("OK", limited.DescribeVolume)
        unread = limited.GetStream(path="large")
        unread.initial_metadata()
        until_status("OK", limited.DescribeVolume)
        with fails("CANCELLED", None):
            sum(len(reply.data) for reply in unread)
    assert [entry.path for entry in storage.List().entries] == ["large"]


def test_a_stopping_gateway_tells_followers_to_call_again(served, storage):
    with own_gateway(served, storage.volume, grace_s=CALL_S) as (gateway, client):
        followed = client.Changes(follow=True)
        followed.initial_metadata()
        gateway.stop()
        with fails("UNAVAILABLE", "unavailable", "stopping"):
            next(followed)


def test_a_single_reply_keeps_its_slot_until_it_is_read(served, storage):
    storage.Put(path="large", data=bytes(4_000_000))
    request = pb.GetRequest(volume=storage.volume, path="large").SerializeToString()
    with own_gateway(served, storage.volume, calls_max=1) as (gateway, limited):
        options = [*NO_PROXY, ("grpc.http2.bdp_probe", 0)]
        with grpc.insecure_channel(gateway.address, options) as slow:
            get = slow.unary_stream("/holdfast.v1.Storage/Get")
            unread = get(request, metadata=storage.metadata, timeout=CALL_S)
            unread.initial_metadata()
            with fails("RESOURCE_EXHAUSTED", "busy"):
                limited.DescribeVolume()
        until_status("OK", limited.DescribeVolume)
