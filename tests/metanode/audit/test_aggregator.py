"""A flood of refusals takes bounded memory and few records, and loses no count."""

from types import SimpleNamespace

from holdfast_metanode.audit.aggregator import BURST_RECORDS, CALLERS_MAX, Aggregator
from holdfast_proto.audit_pb2 import AuditRecord


def refusal(tenant=1, **fields):
    return AuditRecord(tenant_number=tenant, category="refusal", outcome="denied", **fields)


def test_a_flood_is_counted_in_few_records_and_delays_no_other_log():
    now_ms = 0
    aggregator = Aggregator(SimpleNamespace(monotonic_ms=lambda: now_ms, unix_ms=lambda: now_ms))
    flood = []
    for now_ms in range(0, 300_000, 2000):
        for number in range(100):
            aggregator.add(refusal(path=f"{now_ms}/{number}", address=f"10.0.0.{number}"))
        aggregator.add(refusal(tenant=2))
        taken = aggregator.take()
        assert sum(record.tenant_number == 2 for record in taken) == 1
        flood += (record for record in taken if record.tenant_number == 1)
    flood += aggregator.take(only_due=False)
    assert sum(record.count for record in flood) == 15_000
    assert len(flood) <= BURST_RECORDS + 300 + 2 * (CALLERS_MAX + 1)


def test_a_flood_on_many_objects_does_not_hide_another_caller():
    aggregator = Aggregator(SimpleNamespace(monotonic_ms=lambda: 0, unix_ms=lambda: 0))
    for number in range(1000):
        aggregator.add(refusal(key="noisy", path=str(number)))
    aggregator.add(refusal(key="quiet", path="secret"))
    assert [record.count for record in aggregator.take() if record.key == "quiet"] == [1]


def test_a_refusal_that_is_retried_every_second_takes_few_records_and_loses_no_count():
    now_ms, records = 0, []
    aggregator = Aggregator(SimpleNamespace(monotonic_ms=lambda: now_ms, unix_ms=lambda: now_ms))
    for now_ms in range(0, 3_600_000, 1000):
        aggregator.add_retried(refusal(key="worker"))
        records += aggregator.take()
        assert now_ms or records
    records += aggregator.take(only_due=False)
    assert sum(record.count for record in records) == 3600
    assert len(records) <= 25
