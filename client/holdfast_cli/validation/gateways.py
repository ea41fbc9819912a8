"""Exercises each gateway as its clients do.

What a gateway stores is also read with the Python client, which shows that it serves this cluster.
"""

from __future__ import annotations

import http.client
import json
import os
import re
import ssl
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import grpc

from holdfast import AdminClient, Cluster, Tls, Volume
from holdfast.errors import Unavailable
from holdfast_cli.validation.data_path import BLOCK_BYTES, FILE_BYTES, SPACE, expect_equal
from holdfast_cli.validation.kafka import exercise_kafka
from holdfast_cli.validation.scratch import ScratchTenant
from holdfast_cli.validation.sigv4 import signed_headers
from holdfast_cli.validation.site import exercise_site
from holdfast_cli.validation.sql import exercise_sql
from holdfast_kvstore.security.tls_files import read_certificates
from holdfast_kvstore.settings.addresses import split_address
from holdfast_proto import storage_pb2 as pb
from holdfast_proto.storage_pb2_grpc import StorageStub


@dataclass(frozen=True, slots=True)
class GatewayTarget:
    """One gateway, and what a check may use."""

    address: str
    ca_file: str
    """Empty for a gateway without TLS."""
    tenant: ScratchTenant
    cluster: Cluster
    volume: Volume | None
    """None if the cluster cannot store volumes."""
    admin: AdminClient
    wait_s: float
    """How long a gateway's own connections may take to come up."""


def exercise_grpc(target: GatewayTarget) -> str:
    """Stores and reads a block and a file."""
    options = [("grpc.enable_http_proxy", 0)]
    channel = (
        grpc.secure_channel(target.address, Tls(Path(target.ca_file)).credentials(), options)
        if target.ca_file
        else grpc.insecure_channel(target.address, options)
    )
    try:
        with channel:
            return _grpc_calls(StorageStub(channel), target)
    except grpc.RpcError as error:
        raise Unavailable(f"{error.code().name}: {error.details()}") from None


def _grpc_calls(stub: StorageStub, target: GatewayTarget) -> str:
    tenant, volume = target.tenant, target.volume
    metadata = (("authorization", f"Bearer {tenant.key}"), ("holdfast-tenant", tenant.name))
    # The gateway's own calls to the cluster should time out first, because they name the cause.
    timeout = 2 * tenant.deadline_s
    keys, blocks = [os.urandom(16)], [os.urandom(BLOCK_BYTES)]
    put = pb.PutBlocksRequest(space=SPACE, keys=keys, blocks=blocks)
    (status,) = stub.PutBlocks(put, timeout, metadata).statuses
    if status != pb.BlocksReply.STORED:
        raise Unavailable(f"PutBlocks returned {pb.BlocksReply.Status.Name(status)}")
    got = stub.GetBlocks(pb.BlocksRequest(space=SPACE, keys=keys), timeout, metadata)
    expect_equal("the block", list(got.blocks), blocks)
    if volume is None:
        return "blocks work"
    path, content = os.urandom(8).hex(), os.urandom(FILE_BYTES)
    stub.Put(pb.PutRequest(volume=volume.name, path=path, data=content), timeout, metadata)
    expect_equal("the file in the volume", volume.get(path), content)
    read = stub.Get(pb.GetRequest(volume=volume.name, path=path), timeout, metadata)
    expect_equal("the file", read.data, content)
    return "blocks and files work"


def exercise_s3(target: GatewayTarget) -> str:
    """Lists buckets, and stores, reads and deletes an object, with signed requests."""
    key = target.cluster.keys.create(description="holdfast validate")

    def call(method: str, path: str, body: bytes = b"") -> bytes:
        headers = signed_headers(key, method, target.address, path, body)
        return _http_call(target, method, path, body, headers)[0]

    buckets, volume = call("GET", "/"), target.volume
    if volume is None:
        return "authentication works"
    expect_equal("the list of buckets", f"<Name>{volume.name}</Name>".encode() in buckets, True)
    name, content = os.urandom(8).hex(), os.urandom(FILE_BYTES)
    call("PUT", f"/{volume.name}/{name}", content)
    expect_equal("the file in the volume", volume.get(name), content)
    expect_equal("the object", call("GET", f"/{volume.name}/{name}"), content)
    call("DELETE", f"/{volume.name}/{name}")
    return "list, put, get and delete work"


def exercise_vectors(target: GatewayTarget) -> str:
    """Creates a vector index, stores a vector, finds it and deletes the index."""
    key = target.cluster.keys.create(description="holdfast validate")

    def call(operation: str, **fields: object) -> bytes:
        path, body = f"/{operation}", json.dumps(fields).encode()
        headers = signed_headers(key, "POST", target.address, path, body, "s3vectors")
        return _http_call(target, "POST", path, body, headers)[0]

    call("ListVectorBuckets")
    if (volume := target.volume) is None:
        return "authentication works"
    name, data = os.urandom(8).hex(), {"float32": [1.0, 2.0]}
    index = {"vectorBucketName": volume.name, "indexName": name}
    call("CreateIndex", **index, dataType="float32", dimension=2, distanceMetric="cosine")
    expect_equal("the list of indexes", name in target.cluster.vector_indexes(volume.name), True)
    call("PutVectors", **index, vectors=[{"key": name, "data": data}])
    found = call("QueryVectors", **index, topK=1, queryVector=data)
    expect_equal("the nearest vector", name.encode() in found, True)
    call("DeleteIndex", **index)
    return "put and query work"


def exercise_console(target: GatewayTarget) -> str:
    """Loads the page, logs in as the tenant, lists its volumes and logs out."""
    _http_call(target, "GET", "/", b"", {})
    headers = {"content-type": "application/json"}
    login = json.dumps({"tenant": target.tenant.name, "key": target.tenant.key}).encode()
    body, cookie = _http_call(target, "POST", "/api/login", login, headers)
    try:
        headers |= {"cookie": cookie, "x-holdfast-csrf": json.loads(body)["csrf_token"]}
    except (ValueError, KeyError, TypeError):
        raise Unavailable("the response to the login is not that of a console") from None
    volumes, _ = _http_call(target, "GET", "/api/volumes", b"", headers)
    _http_call(target, "POST", "/api/logout", b"{}", headers)
    if target.volume is not None:
        expect_equal("the list of volumes", f'"{target.volume.name}"'.encode() in volumes, True)
    return "the page, login and the list of volumes work"


def exercise_iceberg(target: GatewayTarget) -> str:
    """Creates and purges a table, and checks that the cluster accepts the vended key."""
    if target.volume is None:
        _http_call(target, "GET", "/-/healthy", b"", {})
        return "it responds"
    headers = {"authorization": f"Bearer {target.tenant.key}"}
    name, namespaces = os.urandom(8).hex(), f"/v1/{target.volume.name}/namespaces"
    _http_call(target, "POST", namespaces, json.dumps({"namespace": [name]}).encode(), headers)
    schema = {"type": "struct", "fields": [{"id": 1, "name": "a", "type": "int", "required": True}]}
    request = json.dumps({"name": "t", "schema": schema}).encode()
    created, _ = _http_call(target, "POST", f"{namespaces}/{name}/tables", request, headers)
    expect_equal("the table in the volume", target.volume.exists(f"{name}/t.iceberg"), True)
    is_vended = any(key.id.encode() in created for key in target.cluster.keys.list())
    expect_equal("the vended key", is_vended, True)
    _http_call(target, "DELETE", f"{namespaces}/{name}/tables/t?purgeRequested=true", b"", headers)
    return "creating a table, vending a key and purging work"


def _http_call(
    target: GatewayTarget, method: str, path: str, body: bytes, headers: Mapping[str, str]
) -> tuple[bytes, str]:
    """Returns the body and cookie of a successful response. Raises Unavailable and OSError."""
    host, port = split_address(target.address)
    timeout = 2 * target.tenant.deadline_s
    connection = http.client.HTTPConnection(host, port, timeout)
    if target.ca_file:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        pem = read_certificates(Path(target.ca_file), "CA file")
        tls.load_verify_locations(cadata=pem.decode("ascii", errors="ignore"))
        connection = http.client.HTTPSConnection(host, port, timeout=timeout, context=tls)
    try:
        with closing(connection):
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            content = response.read(2 * FILE_BYTES)
    except http.client.HTTPException as error:
        raise Unavailable(f"{method} {path} got no valid HTTP response: {error!r}") from None
    if response.status >= 300:
        text = re.sub(r"(<[^>]*>|\s)+", " ", content[:1000].decode(errors="replace")).strip()
        raise Unavailable(f"{method} {path} returned {response.status}: {text[:300]}")
    return content, response.getheader("set-cookie", "").partition(";")[0]


EXERCISES: dict[str, Callable[[GatewayTarget], str]] = {
    "grpc": exercise_grpc,
    "s3": exercise_s3,
    "iceberg": exercise_iceberg,
    "console": exercise_console,
    "vectors": exercise_vectors,
    "kafka": exercise_kafka,
    "sql": exercise_sql,
    "site": exercise_site,
}
"""By protocol. Each returns what it has shown, or raises HoldfastError or OSError."""
