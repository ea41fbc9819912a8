"""Roles at the limits of their tenant, of its audit log, and of keys that may only create."""

from contextlib import closing

import pytest

import holdfast
from holdfast.errors import Busy, PermissionDenied, QuotaExceeded
from holdfast.local_cluster.waiting import wait_for
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process


def create_role(cluster, issuer, **options):
    trust = {"issuer": issuer.url, "audience": "holdfast", "claims": {"sub": "*"}}
    return cluster.roles.create("agent", rules=["read,list,delete"], **trust, **options)


@pytest.fixture
def connect(trusting_cluster):
    def connect_with(key, tenant=None):
        return holdfast.connect(trusting_cluster.address, tenant=tenant, key=key, timeouts=PATIENT)

    return connect_with


@pytest.mark.full
def test_a_full_tenant_reads_and_deletes_through_a_role(
    trusting_cluster, connect, exchange, issuer
):
    admin = trusting_cluster.admin
    with connect(admin.create_tenant("full").api_key, "full") as owner:
        role, volume = create_role(owner, issuer), owner.volume("data", create=True)
        admin.set_tenant_limits("full", metadata_bytes=1 << 20)

        def fill():
            for number in range(2000):
                volume.put(str(number), b"x" * 1000)

        with pytest.raises(QuotaExceeded, match="share of the metadata store"):
            fill()
        keys = [exchange.assume_role(role.arn, issuer.token()) for _ in range(10)]
        with connect(keys[-1].token) as agent:
            assert agent.volume("data").get("0") == b"x" * 1000
            agent.volume("data").delete("0")
        assert not volume.exists("0")


def test_the_keys_of_a_deleted_role_make_room_for_others(
    trusting_cluster, connect, exchange, issuer
):
    with connect(trusting_cluster.admin.create_tenant("swept").api_key, "swept") as owner:

        def bytes_after_ten_keys():
            for _ in range(10):
                owner.keys.revoke(owner.keys.create().id)
            return owner.describe_tenant().account.metadata_bytes

        role = create_role(owner, issuer)
        for _ in range(200):
            exchange.assume_role(role.arn, issuer.token(sub="s" * 255))
        before = bytes_after_ten_keys()
        owner.roles.delete("agent")
        assert bytes_after_ten_keys() < before


def test_an_upload_belongs_to_the_subject_and_not_to_one_key(
    owner, put_role, connect, exchange, issuer
):
    role = put_role(rules=["create volume=lake"], claims={"sub": "*"})
    first, renewed, other = (exchange.assume_role(role.arn, issuer.token(sub=it)) for it in "aab")
    with connect(first.token) as agent:
        upload_id = agent.volume("lake").create_upload("dropped").id
    with connect(other.token) as agent, pytest.raises(PermissionDenied, match="another key's"):
        agent.volume("lake").upload("dropped", upload_id).abort()
    with connect(renewed.token) as agent:
        upload = agent.volume("lake").upload("dropped", upload_id)
        upload.complete([upload.put_part(1, b"whole")])
    assert owner.volume("lake").get("dropped") == b"whole"


@pytest.mark.full
def test_a_client_renews_while_the_audit_log_refuses_new_keys(issuer, token_file):
    layout = holdfast.LocalLayout(flash_mib=256, issuers=[{"url": issuer.url}])
    with (
        holdfast.LocalCluster(layout) as local,
        local.connect(timeouts=PATIENT) as owner,
        closing(holdfast.TokenExchange(local.address, deadline_s=2)) as exchange,
    ):
        role, token = create_role(owner, issuer, lifetime=15), issuer.token()
        local.admin.audit.set_retention(max_log_bytes=64 << 10)
        owner.volume("data", create=True)
        local.data_nodes[0].kill()  # The records now have to wait in the metadata store.

        def is_refused():
            try:
                for _ in range(100):
                    exchange.assume_role(role.arn, token, session_name="s" * 64)
            except Busy as error:
                return "audit log" in error.message
            return False

        with holdfast.connect(
            local.address, role=role.arn, token_file=token_file, timeouts=PATIENT
        ) as agent:
            (key,) = agent.keys.list()
            wait_for("a full log", is_refused, 120)
            end_ms = agent.keys.list()[0].expires_at_ms
            wait_for("a renewal", lambda: agent.keys.list()[0].expires_at_ms > end_ms, 60)
            assert (agent.keys.list()[0].id, is_refused()) == (key.id, True)
