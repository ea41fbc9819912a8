"""Who, from where and through which protocol, behind the gRPC and S3 gateways."""

import contextlib
import http.client
from dataclasses import asdict, replace
from urllib.parse import urlsplit

import grpc
import pytest
from botocore.exceptions import ClientError

import holdfast
from holdfast_gateways.grpc.daemon import GrpcGateway
from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream, default_workers
from tests.support.client.audit_tenants import wait_for_refusals
from tests.support.gateways.storage_client import NO_PROXY, Storage, fails
from tests.support.s3.clients import Bucket, boto

CALLER = "127.0.0.9"
"""Another address of the loopback interface than the one that gateways call from."""


@pytest.fixture
def key(tenant):
    tenant.cluster.volume("data", create=True, audit="all")
    return tenant.cluster.keys.create(prefixes=["public/"])


@pytest.fixture
def bucket_as(audited_cluster, monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    url = f"http://{audited_cluster.gateway_address('s3')}"
    with contextlib.ExitStack() as clients:
        yield lambda key: Bucket(
            clients.enter_context(contextlib.closing(boto(url, key, signature_version="s3v4"))),
            "data",
        )


def send(url, method="GET", body=None):
    """Sends a request from `CALLER`, with headers that claim another address."""
    parts = urlsplit(url)
    claims = {"X-Forwarded-For": "192.0.2.1", "holdfast-client-address": "192.0.2.1"}
    connection = http.client.HTTPConnection(parts.netloc, timeout=120, source_address=(CALLER, 0))
    with contextlib.closing(connection):
        connection.request(method, f"{parts.path}?{parts.query}", body, claims)
        return connection.getresponse().status


def origins(records):
    return {(it.key, it.protocol, it.address, it.claimed_address, it.gateway) for it in records}


def test_s3_requests_are_recorded_with_their_callers_address(tenant, key, bucket_as):
    bucket = bucket_as(key)
    assert send(bucket.url("put_object", "public/small"), "PUT", b"1") == 200
    assert send(bucket.url("put_object", "public/large"), "PUT", bytes(9 << 20)) == 200
    assert send(bucket.url("get_object", "public/small")) == 200
    assert send(bucket.url("get_object", "private/a")) == 403
    (denied,) = tenant.wait_for_refusals(1, category="refusal")
    done = tenant.records(prefix="public/")
    assert [(it.action, it.path) for it in done] == [
        ("Put", "public/small"),
        ("Put", "public/large"),
        ("Open", "public/small"),
    ]
    assert (denied.action, denied.path) == ("Open", "private/a")
    assert origins([*done, denied]) == {(key.id, "s3", CALLER, "", "127.0.0.1")}
    lookups = tenant.wait_for_refusals(1, action="GetAccessKeySecret")
    assert len(lookups) <= default_workers()  # Each worker asks for the secret once.
    assert {(it.outcome, it.target) for it in lookups} == {("done", f"id={key.id}")}


def test_wrong_s3_credentials_are_recorded_without_secrets(tenant, admin, key, bucket_as):
    start = admin.audit.page(newest_first=True, limit=1).cursor
    forged = bucket_as(replace(key, secret="wrong")).url("get_object", "public/a")
    assert [send(forged) for _ in range(20)] == [403] * 20
    records = tenant.wait_for_refusals(20, outcome="denied")
    assert sum(record.count for record in records) == 20
    assert {(it.actor, it.detail, it.volume, it.path) for it in records} == {
        ("unauthenticated", "SignatureDoesNotMatch", "data", "public/a")
    }
    assert origins(records) == {(key.id, "s3", CALLER, "", "127.0.0.1")}
    with pytest.raises(ClientError, match="InvalidAccessKeyId"):
        bucket_as(replace(key, id=key.secret, secret=key.id)).get("public/a")
    assert send(forged.partition("?")[0]) == 403
    everything = wait_for_refusals(admin.audit, 22, cursor=start, outcome="denied")
    assert {it.detail for it in everything if not it.tenant} >= {
        "InvalidAccessKeyId",
        "AccessDenied",
    }
    assert key.secret not in str([asdict(record) for record in everything])


def test_grpc_calls_are_recorded_and_cannot_choose_their_address(tenant, key, audited_cluster):
    with grpc.insecure_channel(audited_cluster.gateway_address("grpc"), NO_PROXY) as channel:
        storage = Storage(channel, key.token, "data")
        storage.metadata += [("holdfast-client-address", "192.0.2.1"), ("holdfast-protocol", "s3")]
        storage.Put(path="public/a", data=b"1")
        storage.Stat(path="public/a")
        assert storage.with_key(tenant.key, tenant.name).UpdateVolume(audit="off").audit == "off"
        for wrong in ("wrong", "mal/formed"):
            with fails("UNAUTHENTICATED", "unauthenticated"):
                storage.with_key(wrong, tenant.name).Stat(path="a")
    done = tenant.records(prefix="public/")
    assert [record.action for record in done] == ["Put", "Stat"]
    assert origins(done) == {(key.id, "grpc", "127.0.0.1", "", "127.0.0.1")}
    assert tenant.records(action="UpdateVolume")[0].protocol == "grpc"
    refused = tenant.wait_for_refusals(2, category="authentication")
    assert origins(refused) == {("", "grpc", "127.0.0.1", "", "127.0.0.1")}


def test_a_gateway_without_a_token_only_claims_addresses(tenant, key, audited_cluster):
    upstream = Upstream(audited_cluster.address, metadata_s=60)
    gateway = GrpcGateway(GatewayConfig(upstream, Listener("127.0.0.1:0")))
    address = gateway.start()
    try:
        with grpc.insecure_channel(address, NO_PROXY) as channel:
            Storage(channel, key.token, "data").Put(path="public/a", data=b"1")
    finally:
        gateway.stop()
    assert origins(tenant.records(action="Put")) == {(key.id, "grpc", "127.0.0.1", "127.0.0.1", "")}


def test_an_invalid_gateway_token_vouches_for_nothing(tenant, key, connect):
    invalid = f"hfgateway_{2**40}_{'0' * 16}_{'0' * 64}"
    with holdfast.on_behalf_of("192.0.2.1"):
        connect(key=key.token, gateway_token=lambda: invalid).volume("data").put("public/a", b"1")
    assert origins(tenant.records(action="Put")) == {
        (key.id, "native", "127.0.0.1", "192.0.2.1", "")
    }
