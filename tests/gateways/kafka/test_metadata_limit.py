"""Groups of a tenant that has reached its metadata limit."""

import pytest
from confluent_kafka import KafkaError

import holdfast
from tests.support.client.workers import until
from tests.support.kafka.clients import take
from tests.support.patience import PATIENT


def test_a_group_that_could_not_commit_is_refused_when_it_joins(served, gateway, clients_of):
    def assert_refused(consumer):
        def is_refused():
            message = consumer.poll(0.1)
            error = message and message.error()
            return bool(error) and error.code() == KafkaError.POLICY_VIOLATION

        until("the refusal", is_refused)

    key = served.admin.create_tenant("full").api_key
    kafka = clients_of(gateway.address, "full", key)
    with holdfast.connect(served.address, tenant="full", key=key, timeouts=PATIENT) as cluster:
        topic = cluster.topic("t", create=True)
        cluster.topic("idle", create=True)
        topic.consumer(group="known").commit()
        early = kafka.consumer("early", ["t"], enable_auto_commit=True, auto_commit_interval_ms=100)
        until("the assignment", lambda: early.poll(0.1) or early.assignment())
        early.pause(early.assignment())
        topic.produce(b"record")
        served.admin.set_tenant_limits("full", metadata_bytes=1)

        with pytest.raises(holdfast.QuotaExceeded, match="metadata store"):
            topic.consumer(group="new")
        assert_refused(kafka.consumer("new", ["t"]))
        early.resume(early.assignment())
        assert_refused(early)
        assert take(kafka.consumer("known", ["t", "idle"]), 1)[0].value() == b"record"
