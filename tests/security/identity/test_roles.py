"""Which tokens get a key, what it permits, and when it ends."""

import time
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest

import holdfast
from holdfast.errors import (
    AlreadyExists,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unauthenticated,
)
from holdfast.local_cluster.waiting import wait_for
from tests.support.patience import PATIENT
from tests.support.security.issuer import SUBJECT


@pytest.fixture
def read(trusting_cluster):
    def read_with(token, path="in/file"):
        with holdfast.connect(trusting_cluster.address, key=token, timeouts=PATIENT) as cluster:
            return cluster.volume("lake").get(path)

    return read_with


def test_a_key_has_the_rules_of_its_role_and_the_log_names_its_subject(
    owner, put_role, exchange, issuer, read
):
    role = put_role(claims={"sub": "audited"}, lifetime=600)
    key = exchange.assume_role(role.arn, issuer.token(sub="audited"), lifetime=9000)
    assert (key.role, key.subject, key.rules) == ("agent", "audited", role.rules)
    assert key.expires_at_ms - key.created_at_ms == 600_000
    assert read(key.token) == b"inside"
    with pytest.raises(PermissionDenied):
        read(key.token, "out/file")
    with pytest.raises(Unauthenticated):
        exchange.assume_role(role.arn, issuer.token(sub="audited", aud="other"))
    wanted = {(it, outcome) for it in ("AssumeRole", "Open") for outcome in ("done", "denied")}

    def recorded():
        return {(it.action, it.outcome) for it in owner.audit.records(subject="audited")}

    wait_for("the records", lambda: recorded() == wanted, 60)
    assert not owner.audit.verify().problems
    assert [it.id for it in owner.keys.list()] == [key.id]
    with pytest.raises(Unauthenticated):
        read(f"hfk_{role.id}_")


@pytest.mark.parametrize(
    ("claims", "cause"),
    [
        ({"aud": "holdfast2"}, "audience"),
        ({"aud": None}, "audience"),
        ({"aud": {"holdfast": 1}}, "audience"),
        ({"iss": "https://issuer.invalid"}, "issuer"),
        ({"iss": ["a"]}, "issuer"),
        ({"exp": int(time.time()) - 60}, "expired"),
        ({"exp": float("nan")}, "expired"),
        ({"exp": None}, "expiry"),
        ({"nbf": 1 << 40}, "not valid yet"),
        ({"sub": f"{SUBJECT}2"}, "claim 'sub'"),
        ({"sub": [SUBJECT]}, "subject"),
        ({"sub": "\ud800"}, "subject"),
    ],
)
def test_a_wrong_claim_is_named(put_role, exchange, issuer, claims, cause):
    with pytest.raises(Unauthenticated, match=cause):
        exchange.assume_role(put_role().arn, issuer.token(**claims))


def test_one_permitted_issuer_cannot_speak_for_another(put_role, exchange, issuers):
    role = put_role()
    with pytest.raises(Unauthenticated, match="no role 'agent' for its issuer"):
        exchange.assume_role(role.arn, issuers[1].token())
    with pytest.raises(Unauthenticated, match="signature"):
        exchange.assume_role(role.arn, issuers[1].token(iss=issuers[0].url))


def test_each_claim_must_match_one_pattern(put_role, exchange, issuer):
    role = put_role(claims={"groups": ["x", "m?[l]-*"], "/k.io/a~1b": "7", "verified": "true"})
    good = {"groups": ["a", "m?[l]-1"], "k.io": {"a/b": 7}, "verified": True}
    assert exchange.assume_role(role.arn, issuer.token(**good)).subject == SUBJECT
    for bad in ({"groups": "mal-1"}, {"groups": None}, {"k.io": "7"}, {"verified": False}):
        with pytest.raises(Unauthenticated, match=r"matches none|is missing"):
            exchange.assume_role(role.arn, issuer.token(**good | bad))


@pytest.mark.parametrize("claim", ["groups", "/groups"])
@pytest.mark.parametrize("marker", [{"_claim_names": {"groups": "src1"}}, {"hasgroups": True}])
def test_entras_overage_of_groups_is_named(put_role, exchange, issuer, claim, marker):
    token = issuer.token(**marker)
    with pytest.raises(Unauthenticated, match=r"too many groups.*assigned to the application"):
        exchange.assume_role(put_role(claims={claim: "*"}).arn, token)
    with pytest.raises(Unauthenticated, match="'team' is missing or empty"):
        exchange.assume_role(put_role(claims={"team": "*"}).arn, token)
    assert exchange.assume_role(put_role().arn, token).subject == SUBJECT


@pytest.mark.parametrize("how", ["revoke", "replace", "delete"])
def test_keys_and_their_derived_keys_end_for_good(
    trusting_cluster, owner, put_role, exchange, issuer, read, how
):
    key = exchange.assume_role(put_role().arn, issuer.token())
    with holdfast.connect(trusting_cluster.address, key=key.token, timeouts=PATIENT) as cluster:
        derived = cluster.keys.derive("lake", "in/")
    put_role(description="Nothing else changes.")
    assert (derived.subject, read(derived.token)) == (SUBJECT, b"inside")
    if how == "revoke":
        owner.keys.revoke(key.id)
    elif how == "replace":
        put_role(claims={"sub": "another"})
    else:
        owner.roles.delete("agent")
    put_role()
    for each in (key, derived):
        with pytest.raises(Unauthenticated):
            read(each.token)


def test_roles_are_checked_listed_and_deleted(owner, put_role):
    made = [put_role(f"role-{number:02}") for number in range(35)]
    assert owner.roles.list() == made
    with pytest.raises(AlreadyExists):
        put_role("role-00", replace=False)
    with pytest.raises(NotFound):
        owner.roles.delete("absent")
    for cause, changes in {
        "an operator must add": {"issuer": "https://issuer.invalid"},
        "at least one claim": {"claims": {}},
        "audience": {"audience": ""},
        "12 hours": {"lifetime": 86_400},
        "rules is empty": {"rules": []},
        "name of a role": {"name": "a/b"},
    }.items():
        with pytest.raises(InvalidArgument, match=cause):
            put_role(**changes)


def test_a_role_is_suspended_and_deleted_with_its_tenant(trusting_cluster, exchange, issuer):
    admin, trust = trusting_cluster.admin, {"issuer": issuer.url, "audience": "holdfast"}
    key = admin.create_tenant("team/a").api_key
    with holdfast.connect(trusting_cluster.address, tenant="team/a", key=key) as cluster:
        cluster.roles.create("agent", claims={"sub": "*"}, rules=["read"], **trust)
    assert exchange.assume_role("team/a/agent", issuer.token()).role == "agent"
    admin.suspend_tenant("team/a")
    with pytest.raises(PermissionDenied, match="suspended"):
        exchange.assume_role("team/a/agent", issuer.token())
    admin.delete_tenant("team/a")
    admin.create_tenant("team/a")
    with pytest.raises(Unauthenticated, match="has no role"):
        exchange.assume_role("team/a/agent", issuer.token())


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        ({"Policy": "{}"}, "ValidationError"),
        ({"DurationSeconds": "-1"}, "ValidationError"),
        ({"RoleArn": ""}, "ValidationError"),
        ({"RoleSessionName": "<a>"}, "ValidationError"),
        ({"WebIdentityToken": "a.b." + "c" * 20_000}, "ValidationError"),
        ({"WebIdentityToken": "a.b.c"}, "InvalidIdentityToken"),
        ({"Action": "AssumeRole"}, "InvalidAction"),
    ],
)
def test_sts_refuses_what_it_cannot_honour(trusting_cluster, put_role, issuer, changes, code):
    url = f"http://{trusting_cluster.gateway_address('s3')}/"
    good = {"Action": "AssumeRoleWithWebIdentity", "RoleArn": put_role().arn}
    good["WebIdentityToken"] = issuer.token() + "\n"
    with urlopen(f"{url}?{urlencode(good)}", b"", 60) as response:
        assert b"<SecretAccessKey>" in response.read()
    with pytest.raises(HTTPError) as caught:
        urlopen(url, urlencode(good | changes).encode(), 60)
    with caught.value as response:
        assert f"<Code>{code}</Code>" in response.read().decode()
