"""Kafka clients of an audited topic."""

from holdfast.local_cluster.waiting import wait_for
from tests.support.kafka.clients import WAIT_S


def test_produce_and_fetch_are_recorded_with_the_key_and_address(kafka, library, topic, key):
    library.topic(topic).configure(audit="all")
    assert kafka.produce(topic, [b"a"]) == [None]
    consumer = kafka.consumer(topic, [topic])
    wait_for("the record", lambda: consumer.poll(0.2) is not None, WAIT_S)
    found = [it for it in library.audit.records(prefix=topic) if it.path == topic]
    assert {it.action for it in found} == {"AppendRecords", "Fetch"}
    assert {(it.detail, it.key, it.protocol, it.address, it.gateway) for it in found} == {
        ("partition=0 offsets=0-0", key.id, "kafka", "127.0.0.1", "127.0.0.1")
    }
