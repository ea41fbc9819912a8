"""Administrative acts and refused calls, through the library."""

import contextlib
from dataclasses import asdict

import pytest

import holdfast
from holdfast_kvstore.security.secret import load_secret
from tests.support.client.audit_tenants import wait_for_refusals


def test_an_act_is_recorded_by_the_time_its_call_returns(tenant, admin):
    admin.set_tenant_limit(tenant.name, 5 << 20)
    for _ in range(2):
        tenant.cluster.space("kv", block_bytes=4096, create=True)
    tenant.cluster.delete_space("kv")
    records = tenant.records()
    assert [(it.category, it.actor, it.action, it.target) for it in records] == [
        ("operator", "cluster", "CreateTenant", f"name={tenant.name}"),
        ("operator", "cluster", "SetTenantLimit", f"name={tenant.name}"),
        ("admin", f"tenant:{tenant.name}", "OpenSpace", "name=kv"),
        ("admin", f"tenant:{tenant.name}", "DeleteSpace", "name=kv"),
    ]
    assert records[1].detail == "limit_bytes=5242880"
    assert {(it.outcome, it.address, it.protocol) for it in records} == {
        ("done", "127.0.0.1", "native")
    }
    assert list(admin.audit.records(tenant=tenant.name)) == records


def test_a_leadership_transfer_is_recorded_although_it_is_no_command(admin):
    successor = admin.status().leader_id % 3 + 1
    admin.transfer_leader(successor)
    assert f"id={successor}" in [it.target for it in admin.audit.records(action="TransferLeader")]


def test_records_tell_a_tenants_two_keys_apart(tenant, admin, connect):
    newer = connect(tenant=tenant.name, key=admin.rotate_key(tenant.name).api_key)
    for cluster in (tenant.cluster, newer, tenant.cluster):
        cluster.keys.create()
    first, second, third = (record.key for record in tenant.records(action="createaccesskey"))
    assert first == third != second


def test_records_name_the_api_keys_that_were_created_and_revoked(tenant, admin, connect):
    def id_of(api_key):
        created.append(connect(tenant=tenant.name, key=api_key).keys.create().id)
        return list(admin.audit.records(tenant=tenant.name))[-1].key

    created = []
    first = id_of(tenant.key)
    second, third = (id_of(admin.rotate_key(tenant.name).api_key) for _ in range(2))
    for _ in range(2):
        admin.revoke_old_keys(tenant.name)
    acts = admin.audit.records(tenant=tenant.name, category="operator")
    details = [it.detail.removesuffix("created='revoke'").strip() for it in acts]
    details[3:5] = sorted(details[3:5])
    assert details == [
        f"id={first}",
        f"id={second}",
        f"id={third} revoked={first}",
        *(f"revoked={it}" for it in sorted(created[:2])),
        f"revoked={second}",
        "",
    ]
    assert not admin.audit.verify().problems


def test_records_name_an_access_key_but_not_that_of_another_tenant(tenant, admin, connect):
    key = tenant.cluster.keys.create(description="nightly backup")
    name = f"{tenant.name}-other"
    other = connect(tenant=name, key=admin.create_tenant(name).api_key)
    with pytest.raises(holdfast.NotFound):
        other.keys.revoke(key.id)
    tenant.cluster.keys.revoke(key.id)
    created, revoked = tenant.records(category="admin")
    assert (created.target, created.detail.split()[0]) == (revoked.detail, revoked.target)
    assert (revoked.target, revoked.detail) == (f"id={key.id}", "description=nightly backup")
    wait_for_refusals(other.audit, 1)
    assert "nightly" not in str(list(other.audit.records()))


def test_a_tenant_sees_only_its_own_records(tenant, admin, audited_cluster, connect):
    assert {record.tenant for record in tenant.records()} == {tenant.name}
    assert tenant.records(tenant=audited_cluster.tenant) == []
    assert {usage.tenant for usage in tenant.cluster.audit.verify().logs} == {tenant.name}
    assert {"", audited_cluster.tenant} < {record.tenant for record in admin.audit.records()}
    limited = connect(key=tenant.cluster.keys.create(actions=["read", "list", "manage"]).token)
    with pytest.raises(holdfast.PermissionDenied, match="may not read the audit log"):
        limited.audit.page()
    with pytest.raises(holdfast.Unsupported, match="only an operator"):
        tenant.cluster.audit.set_retention(max_age_s=86_400)


def test_records_outlive_their_tenant_and_do_not_pass_to_its_successor(tenant, admin, connect):
    admin.delete_tenant(tenant.name)
    successor = connect(tenant=tenant.name, key=admin.create_tenant(tenant.name).api_key)
    assert [record.action for record in successor.audit.records()] == ["CreateTenant"]
    acts = admin.audit.records(tenant=tenant.name, outcome="done")
    assert [record.action for record in acts] == ["CreateTenant", "DeleteTenant", "CreateTenant"]


def test_pages_go_both_ways(tenant, admin):
    for limit in range(4):
        admin.set_tenant_limit(tenant.name, limit << 20)
        tenant.cluster.keys.create()
    records = tenant.records()
    for log in (tenant.cluster.audit, admin.audit):
        for newest_first in (False, True):
            seen, page = [], holdfast.AuditPage([], 0, more=True)
            while page.more:
                page = log.page(
                    cursor=page.cursor, newest_first=newest_first, limit=2, tenant=tenant.name
                )
                seen += page.records
            assert seen == (records[::-1] if newest_first else records)
    since_ms, until_ms = records[2].time_ms, records[6].time_ms
    within = [record for record in records if since_ms <= record.time_ms < until_ms]
    assert tenant.records(since_ms=since_ms, until_ms=until_ms) == within
    assert tenant.records(since_ms=since_ms, until_ms=until_ms, newest_first=True) == within[::-1]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"category": "writes"}, "one of: operator, admin"),
        ({"outcome": "ok"}, "one of: done"),
        ({"user": "x"}, "not a filter"),
        ({"limit": 0}, "limit is 0"),
        ({"since_ms": "1h"}, "must be an integer"),
    ],
)
def test_a_wrong_filter_is_explained(admin, arguments, message):
    with pytest.raises(holdfast.InvalidArgument, match=message):
        admin.audit.page(**arguments)


def test_every_member_records_wrong_keys(tenant, audited_cluster, connect):
    for address in audited_cluster.address.split(","):
        for _ in range(5):
            with pytest.raises(holdfast.Unauthenticated):
                connect(address, tenant=tenant.name, key="wrong").spaces()
    records = tenant.wait_for_refusals(15, category="authentication")
    assert sum(record.count for record in records) == 15
    assert {(it.actor, it.action, it.outcome, it.code, it.address) for it in records} == {
        ("unauthenticated", "Authenticate", "denied", "unauthenticated", "127.0.0.1")
    }


def test_refused_acts_are_kept_apart_from_those_that_were_done(tenant, connect):
    key = tenant.cluster.keys.create(actions=["read"])
    with pytest.raises(holdfast.PermissionDenied):
        connect(key=key.token).delete_space("kv")
    with pytest.raises(holdfast.NotFound):
        tenant.cluster.delete_space("kv")
    denied, failed = tenant.wait_for_refusals(2, category="refusal")
    assert (denied.outcome, denied.key, denied.target) == ("denied", key.id, "name=kv")
    assert (failed.outcome, failed.code) == ("failed", "not_found")


def test_a_claimed_address_does_not_pass_for_the_observed_one(tenant, connect):
    with holdfast.on_behalf_of("192.0.2.7"):
        connect(tenant=tenant.name, key=tenant.key, protocol="s3").keys.create()
    (record,) = tenant.records(category="admin")
    assert (record.address, record.claimed_address, record.gateway) == (
        "127.0.0.1",
        "192.0.2.7",
        "",
    )


def test_secrets_in_the_wrong_place_are_not_recorded(tenant, admin, audited_cluster, connect):
    key = tenant.cluster.keys.create(description=f"replaces {tenant.key}")
    start = admin.audit.page(newest_first=True, limit=1).cursor
    mistakes = (
        lambda: connect(tenant=tenant.key, key=tenant.name).spaces(),
        lambda: connect(tenant=key.secret, key=key.id).spaces(),
        lambda: connect(key=f"hfk_{key.secret}_{key.id}").spaces(),
        lambda: tenant.cluster.delete_space(key.token),
        lambda: admin.delete_tenant(tenant.key),
    )
    for mistake in mistakes:
        with contextlib.suppress(holdfast.HoldfastError):
            mistake()
    wait_for_refusals(admin.audit, len(mistakes), cursor=start)
    text = str([asdict(record) for record in admin.audit.records()])
    cluster_secret = load_secret(f"file:{audited_cluster.secret_path}").reveal().decode()
    for secret in (tenant.key[3:23], key.secret[:20], cluster_secret):
        assert secret not in text


def test_a_secret_in_the_place_of_a_name_reaches_no_log(tenant, audited_cluster):
    key = tenant.cluster.keys.create()
    for name, token in (
        (key.secret, key.id),
        ("*", f"hfk_{key.secret}_{key.id}"),
        (key.secret, key.token),
    ):
        with (
            pytest.raises(holdfast.Unauthenticated),
            holdfast.connect(audited_cluster.address, tenant=name, key=token) as cluster,
        ):
            cluster.volumes()
    logs = "".join(path.read_text() for path in audited_cluster.directory.glob("*.log"))
    assert f"key:{key.id}" in logs
    assert key.secret[:16] not in logs
