"""Users of the gRPC and S3 gateways. Each puts a file, and reads it back several times."""

from __future__ import annotations

import http.client
import random
import time
from abc import abstractmethod

import gevent
import grpc

from bench.load.job import SMALL_BYTES, VOLUME, Outcome, Step
from bench.load.users.base import JOB, TenantUser
from bench.peers.gateways.s3_client import Endpoint
from holdfast_proto import storage_pb2 as pb
from holdfast_proto.storage_pb2_grpc import StorageStub

_GETS_PER_PUT = 4
_TIMEOUT_S = 30.0


class _FileUser(TenantUser):
    abstract = True

    @abstractmethod
    def put(self, data: bytes) -> Outcome:
        """Replaces the file with `data`."""

    @abstractmethod
    def get(self, data: bytes) -> Outcome:
        """Fails unless the file holds `data`."""

    def run_step(self, step: Step) -> None:
        data = random.randbytes(SMALL_BYTES)
        for call in (self.put, *[self.get] * _GETS_PER_PUT):
            began_s = time.monotonic()
            # The calls block, so they run on a thread while the other users go on.
            outcome = gevent.get_hub().threadpool.apply(call, (data,))
            self.record(f"{call.__name__} 64 KiB", began_s, len(data), outcome)
            gevent.sleep(JOB.pause_s)
            if outcome is not Outcome.SERVED:
                return


class GrpcFiles(_FileUser):
    """Calls `holdfast.v1.Storage`."""

    def prepare(self) -> None:
        options = [("grpc.enable_http_proxy", 0)]
        self._stub = StorageStub(grpc.insecure_channel(JOB.tenant.gateways["grpc"], options))
        self._metadata = (("authorization", f"Bearer {JOB.tenant.key}"),)

    def put(self, data: bytes) -> Outcome:
        request = pb.PutRequest(volume=VOLUME, path="grpc", data=data)
        try:
            self._stub.Put(request, _TIMEOUT_S, self._metadata)
        except grpc.RpcError as error:
            return _grpc_outcome(error)
        return Outcome.SERVED

    def get(self, data: bytes) -> Outcome:
        request = pb.GetRequest(volume=VOLUME, path="grpc")
        try:
            reply = self._stub.Get(request, _TIMEOUT_S, self._metadata)
        except grpc.RpcError as error:
            return _grpc_outcome(error)
        return Outcome.SERVED if reply.data == data else Outcome.FAILED


def _grpc_outcome(error: grpc.RpcError) -> Outcome:
    return Outcome.BUSY if error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED else Outcome.FAILED


class S3Objects(_FileUser):
    """Makes signed S3 requests over one connection."""

    def prepare(self) -> None:
        port = int(JOB.tenant.gateways["s3"].rpartition(":")[2])
        self._endpoint = Endpoint(port, *JOB.tenant.access_key)
        self._connection = http.client.HTTPConnection("127.0.0.1", port, _TIMEOUT_S)

    def put(self, data: bytes) -> Outcome:
        return self._request("PUT", data, b"")

    def get(self, data: bytes) -> Outcome:
        return self._request("GET", b"", data)

    def _request(self, method: str, body: bytes, expected: bytes) -> Outcome:
        path = f"/{VOLUME}/s3"
        lines = self._endpoint.head(method, path, len(body)).decode().split("\r\n")[1:-2]
        try:
            self._connection.request(method, path, body, dict(it.split(":", 1) for it in lines))
            response = self._connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException):
            self._connection.close()
            return Outcome.FAILED
        if response.status == 503 and b"SlowDown" in content:
            return Outcome.BUSY
        return Outcome.SERVED if (response.status, content) == (200, expected) else Outcome.FAILED
