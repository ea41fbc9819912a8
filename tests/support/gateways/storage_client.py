"""A plain gRPC client of `holdfast.v1.Storage`."""

from contextlib import contextmanager

import grpc
import pytest
from google.protobuf.message_factory import GetMessageClass

from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import storage_pb2 as pb
from holdfast_proto.storage_pb2_grpc import StorageStub

CALL_S = 120
NO_PROXY = [("grpc.enable_http_proxy", 0)]
_METHODS = pb.DESCRIPTOR.services_by_name["Storage"].methods_by_name


class Storage:
    """`storage.Put(path="a")` builds the request, with `volume` if it has such a field."""

    def __init__(self, channel, key, volume="", tenant=None):
        self.channel, self.volume = channel, volume
        self.stub = StorageStub(channel)
        self.metadata = [("authorization", f"Bearer {key}")]
        self.metadata += [("holdfast-tenant", tenant)] if tenant else []

    def with_key(self, key, tenant=None):
        return Storage(self.channel, key, self.volume, tenant)

    def __getattr__(self, name):
        kind = GetMessageClass(_METHODS[name].input_type)
        defaults = {"volume": self.volume} if "volume" in kind.DESCRIPTOR.fields_by_name else {}

        def call(requests=None, **fields):
            request = kind(**defaults | fields) if requests is None else iter(requests)
            return getattr(self.stub, name)(request, metadata=self.metadata, timeout=CALL_S)

        return call


@contextmanager
def fails(status, code, text=""):
    """Expects a gRPC status, the trailer `holdfast-code`, and a part of the message."""
    with pytest.raises(grpc.RpcError) as caught:
        yield
    error = caught.value
    trailer = dict(error.trailing_metadata()).get("holdfast-code")
    assert (error.code().name, trailer) == (status, code), error.details()
    assert text in error.details()


def until_status(status, call):
    """Repeats `call` until it ends with `status`."""

    def has_status():
        try:
            call()
        except grpc.RpcError as error:
            return error.code().name == status
        return status == "OK"

    wait_for(f"status {status}", has_status, CALL_S)
