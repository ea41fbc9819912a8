"""The audit levels of topics, and a tenant's default level."""

import pytest

import holdfast
from holdfast_kvstore.objects.access import Action


def uses(tenant):
    found = tenant.records(prefix="events", outcome="done")
    return [(it.category, it.action, it.detail) for it in found]


def test_a_topic_records_what_its_level_says(tenant):
    topic = tenant.cluster.topic("events", create=True, partitions=2)
    for level in ("off", "writes", "all"):
        assert topic.configure(audit=level).audit == level
        topic.produce_many([holdfast.Record(b"a", partition=1)] * 2)
        assert len(list(topic.read(1, topic.describe().ranges[1].end_offset - 1))) == 1
    assert topic.consumer(partitions=[0]).poll(wait_s=0) == []
    *appends, (category, action, detail) = uses(tenant)
    assert appends == [
        ("write", "AppendRecords", "partition=1 offsets=2-3"),
        ("write", "AppendRecords", "partition=1 offsets=4-5"),
    ]
    assert (category, action) == ("read", "Fetch")
    assert detail.startswith("partition=1 offsets=") and detail.endswith("-5")
    assert "audit_level=writes->all" in tenant.records(action="UpdateTopic")[-1].detail


def test_records_name_the_key_and_its_client(tenant, connect):
    tenant.cluster.topic("events", create=True, audit="all")
    key = tenant.cluster.keys.create(topics=["events"])
    topic = connect(key=key.token).topic("events")
    with holdfast.on_behalf_of("10.1.2.3"):
        topic.produce(bytes(100_000))
        assert len(list(topic.read(0))) == 1
    found = [(it.action, it.key, it.claimed_address) for it in tenant.records(prefix="events")]
    assert found == [("AppendRecords", key.id, "10.1.2.3"), ("Fetch", key.id, "10.1.2.3")]


def test_an_access_key_cannot_shed_the_level_of_a_topic(tenant, connect):
    manager = connect(key=tenant.cluster.keys.create(actions=list(Action)).token)
    topic = manager.topic("events", create=True, audit="writes")
    topic.configure(audit="all")
    with pytest.raises(holdfast.PermissionDenied, match="lowering the audit level"):
        topic.configure(audit="writes")
    with pytest.raises(holdfast.PermissionDenied, match="deleting an audited topic"):
        manager.delete_topic("events")
    with pytest.raises(holdfast.InvalidArgument, match="audit is 'some'"):
        topic.configure(audit="some")
    tenant.cluster.audit.configure(default_level="all")
    manager.delete_topic("events")
    with pytest.raises(holdfast.PermissionDenied, match="lowering the audit level"):
        manager.topic("events", create=True, audit="off")
    assert manager.topic("events", create=True).describe().audit == "all"


def test_only_the_tenants_own_key_sets_the_default_level(tenant, connect):
    log = tenant.cluster.audit
    assert log.settings() == holdfast.AuditSettings("off", statements=False)
    assert log.configure(default_level="writes") == holdfast.AuditSettings("writes", False)
    assert log.configure(statements=True) == holdfast.AuditSettings("writes", True)
    tenant.cluster.volume("v", create=True).put("a", b"")
    assert [it.path for it in tenant.records(category="write")] == ["a"]
    reader = connect(key=tenant.cluster.keys.create(actions=["audit"]).token).audit
    for change in ({"default_level": "off"}, {"statements": False}):
        with pytest.raises(holdfast.PermissionDenied, match="tenant's own API key"):
            reader.configure(**change)
    assert reader.settings() == holdfast.AuditSettings("writes", True)
    first, _ = tenant.records(action="SetAuditSettings", outcome="done")
    assert first.detail == "old_default_level=off default_level='writes'"


def test_a_statement_is_recorded_as_the_callers_own_and_without_secrets(tenant, connect):
    key, other = tenant.cluster.keys.create(), tenant.cluster.keys.create()
    record = connect(key=key.token).audit.record_statement
    record("Query", "SELECT 'not yet'")
    tenant.cluster.audit.configure(statements=True)
    record(
        "Query", f"SELECT '{key.secret}', '{other.token}', '{tenant.key}' WHERE password = 'p4!'"
    )
    record("Query", "/* token '*/ DROP TABLE t /*' */")
    record("Query", "ü" * 100_000)
    record("Query", f"/* {key.secret * 1000} */ DROP TABLE t")
    with pytest.raises(holdfast.InvalidArgument, match="action is 'Put'"):
        record("Put", "a")
    masked, odd, long, padded = found = tenant.records(category="query")
    assert {(it.actor, it.gateway) for it in found} == {(f"key:{key.id}", "")}
    assert masked.detail == f"SELECT '***', 'hfk_{other.id}_***', 'hf_***' WHERE password = '***'"
    assert "DROP TABLE t" in odd.detail
    assert long.detail == "ü" * 4096 + " [truncated]"
    assert padded.detail.endswith("* [truncated]")
