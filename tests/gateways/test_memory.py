"""Small files and requests that claim much memory take it from neither a gateway nor others."""

import asyncio
import contextlib
import gzip
import json
import os
import select
import socket
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from threading import Event

import grpc
import lance
import pyarrow as pa
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2_grpc

import holdfast
from holdfast._vectors.version import schema_of
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.runtime.config import Listener
from holdfast_kvstore.runtime.http import HttpServer, Response
from holdfast_proto import storage_pb2 as pb
from tests.support.gateways.processes import MIB, WAIT_S, gateway_processes
from tests.support.gateways.storage_client import NO_PROXY, Storage, fails
from tests.support.iceberg.clients import ROWS, connect
from tests.support.patience import PATIENT
from tests.support.s3.clients import send
from tests.support.vectors.clients import Index, boto

pytestmark = pytest.mark.process
LIMIT = ["--worker-memory", "512MiB"]
TOO_LARGE = "it needs more than 256 MiB"


@pytest.fixture(scope="module")
def gateways(served, tmp_path_factory):
    iceberg = [*LIMIT, "--s3-url", f"http://{served.gateway_address('s3')}"]
    folder = tmp_path_factory.mktemp("gateways")
    grpc = ["--workers", "1"]  # The memory of one process is measured.
    with gateway_processes(served, folder, vectors=LIMIT, iceberg=iceberg, grpc=grpc) as running:
        yield running


@pytest.fixture(scope="module")
def neighbour(served):
    """Another tenant's client and access key. It has the volume `own`."""
    key = served.admin.create_tenant("memory-neighbour").api_key
    with holdfast.connect(served.address, tenant="*", key=key, timeouts=PATIENT) as cluster:
        cluster.volume("own", create=True)
        yield cluster.keys.create()
        cluster.delete_volume("own", force=True)
    served.admin.delete_tenant("memory-neighbour")


@pytest.fixture
def volume(library, new_name):
    created = library.volume(new_name(), create=True)
    yield created
    library.delete_volume(created.name, force=True)


def at_once(count, call):
    with ThreadPoolExecutor(count) as threads:
        return list(threads.map(lambda _: call(), range(count)))


@pytest.mark.full
def test_metadata_that_expands_ends_only_its_tenants_process(gateways, served, volume, neighbour):
    gateway, headers = gateways["iceberg"], {"Authorization": f"Bearer {served.key}"}
    with (
        connect(gateway.url, volume.name, token=served.key) as catalog,
        connect(gateway.url, "own", token=neighbour.token) as other,
    ):
        for each in (catalog, other):
            each.create_namespace("db")
        table = catalog.create_table("db.t", ROWS.schema)
        path = table.metadata_location.removeprefix(f"s3://{volume.name}/")
        original = volume.get(path)
        crafted = json.loads(original) | {"unknown": [[]] * 4_000_000}
        assert volume.put(path, gzip.compress(json.dumps(crafted).encode())).size < 32 << 10
        url = f"{gateway.url}/v1/{volume.name}/namespaces/db/tables/t"
        with gateway.growing_by_less_than(32 * MIB):
            loads = at_once(12, lambda: send("GET", url, headers=headers))
            commit = send("POST", url, b'{"requirements": [], "updates": []}', headers)
        assert {(it.status, TOO_LARGE.encode() in it.body) for it in loads} == {(503, True)}
        # After a 4xx, an engine would delete the files of a commit that may have succeeded.
        assert (commit.status, b"CommitStateUnknown" in commit.body) == (500, True)
        assert other.list_namespaces() == [("db",)]
        volume.put(path, original)
        assert catalog.load_table("db.t").metadata.table_uuid == table.metadata.table_uuid
    assert '"tenant": "memory-neighbour"' not in gateway.log.read_text()


@pytest.mark.full
def test_responses_that_nobody_reads_stay_out_of_the_catalog(gateways, served, volume):
    gateway, properties = gateways["iceberg"], {"large": "x" * 3_000_000}
    with connect(gateway.url, volume.name, token=served.key) as catalog:
        catalog.create_namespace("db")
        catalog.create_table("db.t", ROWS.schema, properties=properties)
        head = (
            f"GET /v1/{volume.name}/namespaces/db/tables/t HTTP/1.1\r\nHost: a\r\n"
            f"Authorization: Bearer {served.key}\r\n\r\n"
        )
        with gateway.growing_by_less_than(24 * MIB), contextlib.ExitStack() as stack:
            for _ in range(16):
                slow = stack.enter_context(connected(gateway))
                slow.sendall(head.encode())
                assert slow.recv(12) == b"HTTP/1.1 200"
        assert catalog.load_table("db.t").properties["large"] == properties["large"]


def connected(gateway):
    host, port = gateway.address.split(":")
    opened = socket.socket()
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    opened.settimeout(WAIT_S)
    opened.connect((host, int(port)))
    return opened


def test_a_lance_file_that_expands_ends_only_its_tenants_process(
    gateways, library, volume, neighbour, tmp_path
):
    schema = schema_of(library.vector_index(volume.name, "books", create=True, dimension=1).info())
    rows = 4096
    columns = [["k" * 4096] * rows, [[1.0]] * rows, ["{}"] * rows, [[]] * rows]
    batches = [pa.record_batch(columns, schema)] * 24
    lance.write_dataset(iter(batches), tmp_path / "books", schema, data_storage_version="2.2")
    files = [it for it in (tmp_path / "books").rglob("*") if it.is_file()]
    stored = [volume.put(f".vectors/{it.relative_to(tmp_path)}", it.read_bytes()) for it in files]
    assert sum(it.size for it in stored) < MIB
    gateway = gateways["vectors"]
    with boto(gateway.url, library.keys.create()) as api, boto(gateway.url, neighbour) as theirs:
        other = Index(theirs, "own").create()
        other.put("kept")

        def refusal():
            with pytest.raises(ClientError) as caught:
                Index(api, volume.name).list_vectors()
            return caught.value.response["Error"]["Code"], TOO_LARGE in str(caught.value)

        with gateway.growing_by_less_than(32 * MIB):
            assert set(at_once(4, refusal)) == {("ServiceUnavailableException", True)}
        assert other.keys() == ["kept"]
        assert Index(api, volume.name, "sound").create().keys() == []
    assert '"tenant": "memory-neighbour"' not in gateway.log.read_text()


@pytest.mark.full
def test_unverified_bodies_take_one_share_of_memory(gateways, library, neighbour):
    """Anyone who knows a key's id can send them, so they are not even charged to its tenant."""
    gateway, key, size = gateways["vectors"], library.keys.create(), 16 * MIB
    request = AWSRequest("POST", f"{gateway.url}/PutVectors")
    SigV4Auth(Credentials(key.id, "wrong"), "s3vectors", "us-east-1").add_auth(request)
    headers = {**request.headers, "Host": gateway.address, "Content-Length": size}
    head = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    large = [{"key": str(n), "data": {"float32": [0.125] * 1024}} for n in range(200)]
    with gateway.growing_by_less_than(64 * MIB), contextlib.ExitStack() as stack:
        left = {stack.enter_context(connected(gateway)): size - 1 for _ in range(24)}
        for sender in left:
            sender.sendall(f"POST /PutVectors HTTP/1.1\r\n{head}\r\n".encode())
        while ready := select.select([], [it for it in left if left[it]], [], 0.5)[1]:
            for sender in ready:
                left[sender] -= sender.send(bytes(min(left[sender], 64 << 10)))
        with boto(gateway.url, neighbour) as theirs:
            other = Index(theirs, "own", "wide").create(1024)
            other.put_vectors(vectors=large)
            assert len(other.list_vectors(returnData=True)["vectors"]) == 200


@pytest.fixture
def grpc_channel(gateways):
    with grpc.insecure_channel(gateways["grpc"].address, NO_PROXY) as opened:
        yield opened


def test_a_grpc_request_of_countless_items_is_not_parsed(gateways, grpc_channel, served, volume):
    storage = Storage(grpc_channel, served.key, volume.name)
    call = grpc_channel.unary_unary("/holdfast.v1.Storage/BatchPut")
    body = pb.BatchPutRequest(files=[{}]).SerializeToString() * 4_000_000
    storage.Put(path="small", data=b"1")
    with gateways["grpc"].growing_by_less_than(96 * MIB):
        with fails("INVALID_ARGUMENT", "invalid_argument", "fields and items"):
            call(body, metadata=storage.metadata, timeout=WAIT_S)
    files = [{"path": f"f{n}", "data": bytes([n]) * 10_000} for n in range(100)]
    assert not any(it.HasField("error") for it in storage.BatchPut(files=files).results)
    assert volume.get("f7") == files[7]["data"]


def test_calls_without_a_key_are_limited(grpc_channel, served, volume):
    reflection, is_over = reflection_pb2_grpc.ServerReflectionStub(grpc_channel), Event()

    def silence():
        is_over.wait(WAIT_S)
        yield from ()

    calls = [reflection.ServerReflectionInfo(silence(), timeout=WAIT_S) for _ in range(12)]
    try:
        wait_for("refusals", lambda: sum(it.done() for it in calls) == 6, WAIT_S)
        assert {it.code().name for it in calls if it.done()} == {"RESOURCE_EXHAUSTED"}
        check = health_pb2_grpc.HealthStub(grpc_channel).Check
        assert check(health_pb2.HealthCheckRequest(), timeout=WAIT_S).status == 1
        assert Storage(grpc_channel, served.key, volume.name).Put(path="a", data=b"1").size == 1
    finally:
        is_over.set()


@pytest.mark.full
@pytest.mark.parametrize("codec", [grpc.Compression.Gzip, grpc.Compression.Deflate])
def test_a_compressed_request_is_expanded_only_up_to_the_limit(gateways, served, volume, codec):
    with grpc.insecure_channel(gateways["grpc"].address, NO_PROXY, codec) as channel:
        with gateways["grpc"].growing_by_less_than(96 * MIB):
            with fails("INVALID_ARGUMENT", None, "when decompressed"):
                channel.unary_unary("/grpc.health.v1.Health/Check")(bytes(128 * MIB), WAIT_S)
        storage = Storage(channel, served.key, volume.name)
        with fails("INVALID_ARGUMENT", "invalid_argument", "when decompressed"):
            storage.Put(path="a", data=bytes(33 * MIB))
        storage.Put(path="a", data=b"text" * MIB)
    assert volume.get("a") == b"text" * MIB


def test_bodies_that_nobody_has_asked_for_are_not_buffered():
    buffered = SimpleQueue()

    async def ignore(exchange):
        while exchange.buffered_bytes <= 64 << 10:
            await asyncio.to_thread(os.sched_yield)
        for _ in range(100):
            await asyncio.to_thread(os.sched_yield)
        buffered.put(exchange.buffered_bytes)
        await exchange.respond(Response(403))

    server = HttpServer(Listener("127.0.0.1:0"), ignore)
    try:
        assert send("PUT", f"http://{server.start()}/", bytes(4 * MIB)).status == 403
    finally:
        server.stop()
    assert buffered.get() <= 320 << 10
