"""What ends with a key, a role or a tenant, and how its end reaches the data nodes."""

import contextlib
import uuid
from threading import Event

import pytest
from pyarrow import flight

import holdfast
from holdfast import _map_watch
from holdfast.errors import FailedPrecondition, InvalidArgument, PermissionDenied, Unauthenticated
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_kvstore.sql.flight import pack
from holdfast_proto.flight_pb2 import CommandStatementQuery
from tests.support.client.blocks import keys, put_blocks
from tests.support.patience import PATIENT
from tests.support.security.issuer import SUBJECT

SOON_S = 25
"""Less than half of the shortest ticket's life, so that no expiry can pass for a revocation."""
DATA = bytes(range(256)) * 400


class Tenant:
    """A new tenant with one block and one file."""

    def __init__(self, local, stack):
        self.local, self.name, self._stack = local, f"t{uuid.uuid4().hex[:8]}", stack
        self.key = local.admin.create_tenant(self.name).api_key
        self.owner = self.connect(self.key)
        put_blocks(self.owner.space("kv", block_bytes=4096, create=True), 0, 1)
        self.owner.volume("lake", create=True).put("in/file", DATA)

    def connect(self, key=None, **options):
        options |= {"tenant": self.name, "key": key} if key else {}
        opened = holdfast.connect(self.local.address, timeouts=PATIENT, **options)
        return self._stack.enter_context(opened)

    def stubborn(self, key, **options):
        """Returns whether a client is served that never asks the metadata nodes again."""
        cluster = self.connect(key, **options)
        space = cluster.space("kv")
        cluster._live().watch.stop()
        region = space.allocate(4096)

        def is_served():
            return space.get(keys(0, 1), region.blocks()).all_hit or bool(
                space.put([b"more"], region.blocks()).all_kept
            )

        assert is_served()
        return is_served

    def refusals(self):
        found = self.local.admin.audit.records(tenant=self.name, outcome="denied")
        return sum(it.count for it in found if not it.node)


@pytest.fixture
def tenant(trusting_cluster):
    with contextlib.ExitStack() as stack:
        yield Tenant(trusting_cluster, stack)


def ends(*served):
    wait_for("the refusals of the data nodes", lambda: not any(it() for it in served), SOON_S)


def raises(error, call):
    def has_raised():
        try:
            call()
        except error:
            return True
        return False

    wait_for(error.__name__, has_raised, SOON_S)


@pytest.mark.parametrize("transport", ["tcp", "shm"])
def test_data_nodes_refuse_revoked_keys_and_serve_the_others(tenant, transport):
    admin, access = tenant.local.admin, [tenant.owner.keys.create() for _ in range(2)]
    tokens = [*(it.token for it in access), tenant.key, admin.rotate_key(tenant.name).api_key]
    revoked, kept, old, new = (tenant.stubborn(it, transport=transport) for it in tokens)
    tenant.owner.keys.revoke(access[0].id)
    ends(revoked)
    assert kept() and old() and new()
    admin.revoke_old_keys(tenant.name, created="keep")
    ends(old)
    assert kept() and new() and not revoked()


@pytest.mark.parametrize("ended", ["derived key", "its parent", "the role"])
def test_an_open_file_ends_with_whatever_its_key_comes_from(tenant, issuer, exchange, ended):
    trust = {"issuer": issuer.url, "audience": "holdfast", "claims": {"sub": SUBJECT}}
    role = tenant.owner.roles.create("agent", rules=["read volume=lake"], **trust)
    parent = exchange.assume_role(role.arn, issuer.token())
    derived = tenant.connect(parent.token).keys.derive("lake", "in/")
    cluster = tenant.connect(derived.token)
    volume = cluster.volume("lake")
    assert volume.get("in/file") == DATA
    cluster._live().watch.stop()
    with contextlib.ExitStack() as stack:
        files = [stack.enter_context(volume.open("in/file", "rb")) for _ in range(SOON_S * 10)]
        if ended == "the role":
            tenant.owner.roles.create("agent", rules=["list volume=lake"], replace=True, **trust)
        else:
            tenant.owner.keys.revoke(derived.id if ended == "derived key" else parent.id)
        with pytest.raises(holdfast.HoldfastError, match="refused"):
            _ = [(file.read(), Event().wait(0.1)) for file in files]


def test_a_client_goes_on_when_its_role_is_changed(tenant, issuer, token_file):
    trust = {"issuer": issuer.url, "audience": "holdfast", "claims": {"sub": SUBJECT}}
    tenant.owner.roles.create("agent", rules=["read"], **trust)
    cluster = tenant.connect(role=f"{tenant.name}/agent", token_file=token_file)
    space, volume = cluster.space("kv"), cluster.volume("lake")
    assert volume.get("in/file") == DATA and space.match(keys(0, 1)) == 1
    first = tenant.stubborn(cluster._key())
    tenant.owner.roles.create("agent", rules=["read,list"], replace=True, **trust)
    ends(first)
    assert volume.get("in/file") == DATA
    wait_for("new tickets", lambda: space.match(keys(0, 1)) == 1, SOON_S)


def test_a_suspension_stops_open_clients_until_the_tenant_is_resumed(tenant):
    stubborn, space = tenant.stubborn(tenant.key), tenant.owner.space("kv")
    tenant.local.admin.suspend_tenant(tenant.name)
    ends(stubborn)
    raises(PermissionDenied, lambda: space.match(keys(0, 1)))
    tenant.local.admin.resume_tenant(tenant.name)

    def is_served():
        with contextlib.suppress(PermissionDenied):
            return space.match(keys(0, 1)) == 1
        return False

    wait_for("the resumption", is_served, SOON_S)
    assert tenant.owner.volume("lake").get("in/file") == DATA


@pytest.mark.parametrize("error", [Unauthenticated, PermissionDenied])
def test_an_idle_client_adds_no_audit_records_once_it_is_refused(tenant, monkeypatch, error):
    monkeypatch.setattr(_map_watch, "RETRY", Backoff(0.01, 0.02))
    monkeypatch.setattr(_map_watch, "WATCH_S_MAX", 0.5)
    key = tenant.owner.keys.create()
    tenant.owner.close()
    space = tenant.connect(key.token).space("kv")
    if error is Unauthenticated:
        tenant.connect(tenant.key).keys.revoke(key.id)
    else:
        tenant.local.admin.suspend_tenant(tenant.name)
    raises(error, lambda: space.match(keys(0, 1)))
    Event().wait(2.5)  # The time for a hundred retries, and for storing their records.
    assert tenant.refusals() <= 3


def test_revoking_an_api_key_ends_or_lists_what_it_has_created(tenant, issuer):
    admin, old = tenant.local.admin, tenant.owner
    new = tenant.connect(admin.rotate_key(tenant.name).api_key)
    trust = {"issuer": issuer.url, "audience": "holdfast", "claims": {"sub": SUBJECT}}
    made = {}
    for name, cluster in (("old", old), ("new", new)):
        made[name] = cluster.keys.create(description=f"of the {name} key")
        cluster.roles.create(name, rules=["read"], **trust)
        cluster.topic(name, create=True, table=f"lake.db.{name}")
        cluster.triggers.create(name, volume="lake", prefix="in/", topic=name)
    for cluster in (old, new):  # Registering a trigger again takes it over.
        cluster.triggers.create("both", volume="lake", prefix="in/", topic="new", replace=True)
    with pytest.raises(InvalidArgument, match="'revoke' or 'keep'"):
        admin.revoke_old_keys(tenant.name, created="perhaps")
    with pytest.raises(FailedPrecondition, match="nothing was revoked") as refusal:
        admin.revoke_old_keys(tenant.name, created=None)
    listed = (made["old"].id, "role old", "table of topic old", "trigger old")
    assert all(it in refusal.value.message for it in listed)
    assert "new" not in refusal.value.message and "both" not in refusal.value.message
    assert old.volumes() == ["lake"]

    assert admin.revoke_old_keys(tenant.name).created == len(listed)
    left = {it.description for it in new.keys.list()}
    assert left == {"of the new key", "writes the table of topic new"}
    assert [it.name for it in new.roles.list()] == ["new"]
    assert [it.name for it in new.triggers.list() if "revoked" in it.problem] == ["old"]
    assert not new.triggers.create(
        "old", volume="lake", prefix="in/", topic="old", replace=True
    ).problem
    assert admin.revoke_old_keys(tenant.name, created=None).created == 0


def test_a_result_that_a_sql_worker_holds_stops_with_its_key(tenant):
    key = tenant.owner.keys.create()
    query = CommandStatementQuery(query="SELECT * FROM range(1000000000000)")
    login = flight.FlightCallOptions(headers=[(b"authorization", f"Bearer {key.token}".encode())])
    command = flight.FlightDescriptor.for_command(pack("CommandStatementQuery", query))
    with flight.connect(f"grpc://{tenant.local.gateway_address('sql')}") as client:
        info = client.get_flight_info(command, login)
        result = client.do_get(info.endpoints[0].ticket, login)
        result.read_chunk()
        tenant.owner.keys.revoke(key.id)
        raises(flight.FlightUnauthenticatedError, lambda: [result.read_chunk() for _ in range(50)])


@pytest.mark.parametrize("verified", [None, False, "false", [True, False], True, "true"])
def test_an_address_counts_only_if_the_issuer_has_verified_it(put_role, exchange, issuer, verified):
    for claim in ("email", "phone_number"):
        role = put_role(claims={claim: "a*"})
        token = issuer.token(**{claim: "a@example.com", f"{claim}_verified": verified})
        if verified in (True, "true"):
            assert exchange.assume_role(role.arn, token).role == "agent"
        else:
            with pytest.raises(Unauthenticated, match=f"{claim}_verified must be true"):
                exchange.assume_role(role.arn, token)


@pytest.mark.parametrize("claim", ["name", "preferred_username", "/address/country"])
def test_a_role_cannot_trust_what_users_say_of_themselves(put_role, claim):
    with pytest.raises(InvalidArgument, match="users may choose"):
        put_role(claims={"sub": SUBJECT, claim: "alice"})
