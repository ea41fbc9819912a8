"""A secret in the field of an id or a name reaches no log, audit record, metric or error."""

import base64
import json
from contextlib import closing
from functools import partial
from types import SimpleNamespace
from urllib.parse import urlencode

import grpc
import pytest
from botocore.exceptions import ClientError
from kio.schema.sasl_authenticate.v1.request import SaslAuthenticateRequest
from kio.schema.sasl_handshake.v1.request import SaslHandshakeRequest

from holdfast.local_cluster.waiting import wait_for
from tests.support.gateways.processes import WAIT_S, gateway_processes
from tests.support.gateways.storage_client import NO_PROXY, Storage, fails
from tests.support.kafka.clients import Wire
from tests.support.live_folders import files_below
from tests.support.s3 import clients as s3
from tests.support.vectors import clients as vectors

PART = 12


def basic(user, password):
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def through_s3(address, user, password):
    client = s3.boto(f"http://{address}", SimpleNamespace(id=user, secret=password))
    with closing(client):
        with pytest.raises(ClientError) as caught:
            client.list_buckets()
        yield caught.value.response
        url = client.generate_presigned_url("get_object", {"Bucket": "abc", "Key": "a"})
        yield s3.send("GET", url).body


def through_vectors(address, user, password):
    with vectors.boto(f"http://{address}", SimpleNamespace(id=user, secret=password)) as client:
        with pytest.raises(ClientError) as caught:
            client.list_vector_buckets()
    yield caught.value.response


def through_kafka(address, user, password):
    with Wire(address) as wire:
        wire.call(SaslHandshakeRequest(mechanism="PLAIN"))
        reply = wire.call(
            SaslAuthenticateRequest(auth_bytes=f"{user}\0{user}\0{password}".encode())
        )
    assert reply.error_code
    yield reply


def through_iceberg(address, user, password):
    form = urlencode({"client_id": user, "client_secret": password})
    for path, body, headers in (
        ("oauth/tokens", form, {}),
        ("oauth/tokens", "", {"Authorization": basic(user, password)}),
        ("config", None, {"Authorization": f"Bearer hfk_{user}_{password}"}),
    ):
        reply = s3.send(
            "GET" if body is None else "POST", f"http://{address}/v1/{path}", body, headers
        )
        assert reply.status == 401
        yield reply.body


def through_rpc(method, address, user, password):
    with grpc.insecure_channel(address, NO_PROXY) as channel:
        for metadata in (
            [("authorization", basic(user, password))],
            [("authorization", f"Bearer hfk_{user}_{password}")],
            [("authorization", f"Bearer {password}"), ("holdfast-tenant", user)],
            [("holdfast-tenant", user)],
        ):
            try:
                yield channel.unary_unary(method)(b"", metadata=metadata, timeout=WAIT_S)
            except grpc.RpcError as error:
                yield error.details()


def through_console(address, user, password):
    for login in ({"tenant": user, "key": password}, {"key": f"hfk_{user}_{password}"}):
        headers = {"Content-Type": "application/json"}
        reply = s3.send("POST", f"http://{address}/api/login", json.dumps(login), headers)
        assert reply.status in (400, 401)
        yield reply.body


LOGINS = {
    "s3": through_s3,
    "vectors": through_vectors,
    "kafka": through_kafka,
    "iceberg": through_iceberg,
    "grpc": partial(through_rpc, "/holdfast.v1.Storage/ListVolumes"),
    "sql": partial(through_rpc, "/arrow.flight.protocol.FlightService/GetFlightInfo"),
    "console": through_console,
}


def test_no_part_of_a_misplaced_secret_is_written_anywhere(served, library, tmp_path):
    key, own = library.keys.create(), {"kafka": [], "vectors": [], "sql": []}
    own["iceberg"] = ["--s3-url", f"http://{served.gateway_address('s3')}"]
    mistakes = [
        (key.secret, key.id),
        (key.token, key.secret),
        (served.key, library.tenant),
        (key.secret[:24], key.token),
        (f"{key.id}:{key.secret}", key.token),
    ]
    with gateway_processes(served, tmp_path, **own) as gateways:
        written = []
        for name, log_in in LOGINS.items():
            address = gateways[name].address if name in own else served.gateway_address(name)
            written += [repr(it) for each in mistakes for it in log_in(address, *each)]

        def protocols():
            return {it.protocol for it in served.admin.audit.records(category="authentication")}

        wait_for("audited refusals", lambda: protocols() >= set(LOGINS), WAIT_S)
    written += map(repr, served.admin.audit.records(category="authentication"))
    logs = files_below(served.directory, "*.log") + files_below(tmp_path, "*.log")
    written += [log.read_text() for log in logs]
    for secret in (key.secret, served.key):
        parts = [secret[at : at + PART] for at in range(len(secret) - PART)]
        assert not [
            line
            for text in written
            for line in text.splitlines()
            if any(map(line.__contains__, parts))
        ]


def test_a_tenant_whose_name_looks_like_a_secret_can_log_in(served, channel):
    name = "abcdefghij" * 4
    key = served.admin.create_tenant(name).api_key
    try:
        assert list(Storage(channel, key, tenant=name).ListVolumes()) == []
        with fails("UNAUTHENTICATED", "unauthenticated", "does not belong"):
            list(Storage(channel, served.key, tenant=name).ListVolumes())
    finally:
        served.admin.delete_tenant(name)
