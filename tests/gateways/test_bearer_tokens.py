"""`authorization: Bearer` at the metadata nodes."""

import contextlib
import time

import grpc
import pytest

import holdfast
from holdfast_kvstore.errors import Unauthenticated
from holdfast_kvstore.security.bearer import issue_admin_token, verify_admin_token
from holdfast_kvstore.security.secret import Secret, load_secret
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import meta_pb2_grpc as stubs
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.gateway_pb2 import AccessKeySecretRequest
from holdfast_proto.gateway_pb2_grpc import GatewayStub
from holdfast_proto.namespace_pb2_grpc import NamespaceStub
from tests.support.client.command_runner import run_with
from tests.support.gateways.storage_client import CALL_S, NO_PROXY, fails

pytestmark = pytest.mark.process


@pytest.fixture
def member(served):
    with grpc.insecure_channel(served.address, NO_PROXY) as channel:
        yield channel


@pytest.fixture
def run(served, tmp_path):
    environment = {
        "XDG_CONFIG_HOME": str(tmp_path),
        "HOLDFAST_SECRET": f"file:{served.secret_path}",
    }
    return lambda *words, expect=0: run_with(environment, *words, expect=expect).output.strip()


def bearing(token):
    return {"metadata": [("authorization", f"Bearer {token}")], "timeout": CALL_S}


def test_an_admin_token_opens_admin_and_nothing_else(served, member, run):
    token = run("admin-token", "--expires-in", "1h")
    request = meta.CreateTenantRequest(name="by-token")
    assert stubs.AdminStub(member).CreateTenant(request, **bearing(token)).tenant.name == "by-token"
    log = served.members[0].log_path.read_text()
    assert f"admin-token:{token.split('_')[2]}" in log and token.split("_")[3] not in log
    for service in ("Raft", "Membership", "Tenancy"):
        for method in meta.DESCRIPTOR.services_by_name[service].methods:
            call = member.stream_stream(f"/holdfast.v1.{service}/{method.name}")
            with fails("UNAUTHENTICATED", "unauthenticated"):
                list(call(iter([b""]), **bearing(token)))
    assert "30 days" in run("admin-token", "--expires-in", "31d", expect=2)


def test_admin_refuses_every_other_token(served, member, library):
    secret, now_s = load_secret(f"file:{served.secret_path}"), int(time.time())
    expired = issue_admin_token(secret, now_s - 60, 59)
    for token, text in (
        (served.key, "not an admin token"),
        (library.keys.create().token, "not an admin token"),
        (secret.reveal().decode(), "not an admin token"),
        (expired, "has expired"),
        (expired.replace(str(now_s - 1), str(now_s + 999), 1), "this cluster's secret"),
        (issue_admin_token(Secret(bytes(32)), now_s, 999), "this cluster's secret"),
    ):
        with fails("UNAUTHENTICATED", "unauthenticated", text):
            stubs.AdminStub(member).Status(meta.StatusRequest(), **bearing(token))


def test_a_token_lasts_as_long_as_its_secret_is_accepted():
    old, new = Secret(b"o" * 32), b"n" * 32
    token = issue_admin_token(old, 100, 10)
    assert verify_admin_token(Secret(new, others=[old]), token, 109) in token
    with pytest.raises(Unauthenticated):
        verify_admin_token(Secret(new), token, 109)


def test_the_services_of_tenants_take_a_key_as_a_bearer_token(served, member, library, storage):
    who = stubs.TenancyStub(member).Authenticate(meta.AuthenticateRequest(), **bearing(served.key))
    assert who.tenant == served.tenant
    token = library.keys.create(volumes=[storage.volume]).token
    page = NamespaceStub(member).ListVolumes(ns.VolumeQuery(), **bearing(token))
    assert [volume.name for volume in page.volumes] == [storage.volume]


def test_a_gateway_token_only_looks_up_access_keys(served, member, library, run):
    token, key = run("gateway", "token"), library.keys.create()
    gone = library.keys.create()
    library.keys.revoke(gone.id)
    with contextlib.closing(
        holdfast.GatewayClient(served.address, lambda: token, CALL_S)
    ) as client:
        assert client.find_access_keys([key.id, gone.id, "nonsense"]) == {key.id}
        assert client.secret_of(key.id) == (served.tenant, key.secret)
        with pytest.raises(holdfast.NotFound):
            client.secret_of(gone.id)
    log = served.members[0].log_path.read_text()
    assert f"gateway-token:{token.split('_')[2]}" in log and key.secret not in log
    with fails("UNAUTHENTICATED", "unauthenticated", "not an admin token"):
        stubs.AdminStub(member).Status(meta.StatusRequest(), **bearing(token))
    with fails("UNAUTHENTICATED", "unauthenticated"):
        NamespaceStub(member).ListVolumes(ns.VolumeQuery(), **bearing(token))
    admin = run("admin-token")
    for other in (admin, admin.replace("hfadmin", "hfgateway"), served.key, key.token):
        with fails("UNAUTHENTICATED", "unauthenticated"):
            request = AccessKeySecretRequest(id=key.id)
            GatewayStub(member).GetAccessKeySecret(request, **bearing(other))
