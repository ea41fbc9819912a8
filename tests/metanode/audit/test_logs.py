"""The stored logs: retention, isolation, and what verification finds in a damaged store."""

import json

import pytest

import holdfast
from holdfast_kvstore.security.audit import chain_hash
from holdfast_metanode.state import tables
from holdfast_metanode.state.audit.logs import read_head, read_state
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2 as records
from tests.support.metanode.audit_logs import DAY_MS, LOG, Logs
from tests.support.metanode.rig import MachineRig


@pytest.fixture
def logs():
    return Logs()


def cut_with_head(writer, rows):
    head = read_head(writer, LOG)
    writer.delete(rows[-1][0])
    head.last_sequence, head.last_hash = head.last_sequence - 1, rows[-2][1][:32]
    writer.put(tables.AUDIT_HEADS + LOG, head.SerializeToString())


def rewrite_chain(writer, rows):
    digest = b""
    for key, value in rows:
        record = value[32:].replace(b"ppp", b"qqq")
        digest = chain_hash(digest, record)
        writer.put(key, digest + record)


def rewrite_with_head(writer, rows):
    rewrite_chain(writer, rows)
    head = read_head(writer, LOG)
    head.last_hash = writer.get(rows[-1][0])[:32]
    writer.put(tables.AUDIT_HEADS + LOG, head.SerializeToString())


@pytest.mark.parametrize("tenant", [None, 1])
@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (lambda w, rows: w.put(rows[2][0], rows[2][1].replace(b"ppp", b"q" * 3)), "3 was changed"),
        (lambda w, rows: w.put(rows[2][0], rows[2][1][:-9]), "record 3 was changed"),
        (lambda w, rows: w.delete(rows[0][0]), "record 1 is missing"),
        (lambda w, rows: [w.delete(key) for key, _ in rows[1:3]], "records 2 to 3 are missing"),
        (lambda w, rows: w.delete(rows[-1][0]), "record 5 is missing at the end"),
        (lambda w, rows: [w.delete(key) for key, _ in rows], "1 to 5 are missing at the end"),
        (lambda w, rows: w.delete(tables.AUDIT_ORDER + rows[1][0][-8:]), "record 2 is hidden"),
        (rewrite_chain, "do not match the log's head"),
    ],
)
def test_verification_names_the_damaged_record(logs, tenant, change, problem):
    logs.append(5)
    logs.append(5, tenant=2)
    assert logs.log(tenant).verify().problems == []
    logs.damage(change)
    (found,) = logs.log(tenant).verify().problems
    assert problem in found
    assert "the write log of tenant 't1'" in found
    assert logs.log(2).verify().problems == []
    assert len(list(logs.log().records(tenant="t2"))) == 5


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (cut_with_head, "record 5 is missing at the end"),
        (rewrite_with_head, "do not match the checkpoint"),
        (lambda w, rows: w.delete(tables.AUDIT_HEADS + LOG), "of the checkpoint is missing"),
    ],
)
def test_only_a_checkpoint_reveals_a_consistent_forgery(logs, change, problem):
    logs.append(5)
    checkpoint = logs.log(1).verify().checkpoint
    logs.damage(change)
    assert logs.log(1).verify().problems == []
    assert problem in logs.log(1).verify(checkpoint).problems[0]


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"format": "holdfast-audit-checkpoint-1"}'])
def test_a_malformed_checkpoint_is_refused(logs, text):
    with pytest.raises(holdfast.InvalidArgument, match="checkpoint"):
        logs.log().verify(text)


def test_verification_tolerates_appends_and_evictions_between_its_pages(logs):
    logs.retain(max_log_bytes=400_000)
    logs.append(1300)
    checkpoint = logs.log().verify().checkpoint
    for count in (400, 1200):
        logs.before_read = lambda count=count: logs.append(count)
        assert logs.log().verify(checkpoint).problems == []
    logs.before_read = lambda: None
    assert "could not be checked" in logs.log().verify(checkpoint).warnings[-1]


def test_noise_evicts_only_from_its_own_log_and_visibly(logs):
    logs.retain(max_log_bytes=64 << 10)
    quiet = [(0, "operator"), (1, "operator"), (1, "admin"), (1, "write"), (2, "read")]
    for tenant, category in quiet:
        logs.append(3, tenant, category)
    logs.append(1000, 1, "read")
    usage, report = logs.usage(), logs.log(1).verify()
    assert [usage[log].evicted for log in quiet] == [0] * 5
    assert usage[1, "read"].used_bytes <= 64 << 10
    assert usage[1, "read"].evicted == 1000 - len(list(logs.log(1).records(category="read")))
    assert report.problems == []
    (warning,) = report.warnings
    assert f"read log of tenant 't1': {usage[1, 'read'].evicted} records" in warning


def test_large_logs_stop_growing_at_the_total_and_small_ones_keep_their_share(logs):
    logs.retain(max_total_bytes=1 << 20)
    logs.append(5000, tenant=1)
    large = logs.usage()[1, "write"]
    assert large.evicted
    assert large.used_bytes < (1 << 20) + 1000
    logs.append(1000, tenant=2)
    assert logs.usage()[2, "write"].evicted == 0
    assert logs.usage()[1, "write"] == large


def test_logs_do_not_grow_while_the_store_is_full(logs):
    logs.append(500)
    before = logs.usage()[1, "write"].used_bytes
    logs.maintain(is_store_full=True)
    logs.append(500)
    assert logs.usage()[1, "write"].used_bytes <= before
    logs.maintain()
    logs.append(500)
    assert logs.usage()[1, "write"].used_bytes > before


def test_the_leader_expires_records_and_the_chain_goes_on(logs):
    logs.retain(max_age_s=2 * 86_400)
    logs.append(3)
    logs.append(2, tenant=2)
    logs.now_ms += DAY_MS
    logs.append(1)
    index = logs.index
    logs.maintain()
    assert logs.index == index, "nothing is due, so nothing is proposed"
    logs.now_ms += DAY_MS + 3_600_000
    logs.maintain()
    logs.append(1)
    assert [record.sequence for record in logs.log().records()] == [4, 5]
    report = logs.log().verify()
    assert (report.problems, report.warnings) == ([], [])
    assert [usage.expired for usage in report.logs] == [3, 2]
    assert json.loads(report.checkpoint)["logs"]["2/write"]["sequence"] == 2
    with logs.store.read() as reader:
        state = read_state(reader)
    assert (state.logs, state.used_bytes) == (1, report.logs[0].used_bytes)


def test_a_retention_that_would_erase_its_own_record_is_refused(logs):
    with pytest.raises(holdfast.InvalidArgument, match="max_age_s is 1, it must be 86400"):
        logs.retain(max_age_s=1)


def test_a_command_is_recorded_once_and_only_at_the_level_of_audit_records():
    rig = Logs()
    act = audit.AuditRecord(category="operator", action="CreateTenant", tenant="t")
    create = {"create_tenant": records.CreateTenant(name="t"), "audit": act}
    for _ in range(2):
        rig.apply(b"client", 1, **create)
    assert isinstance(rig.refusal(**create), holdfast.AlreadyExists)
    assert [(it.action, it.outcome) for it in rig.log(1).records()] == [("CreateTenant", "done")]
    older = MachineRig()
    older.apply(**create)
    with older.store.read() as reader:
        assert reader.get(tables.AUDIT_STATE) is None
