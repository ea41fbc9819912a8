"""Exercises a Kafka gateway with librdkafka."""

from __future__ import annotations

import os
from contextlib import closing
from typing import Any

from holdfast.errors import ConfigInvalid, Unavailable
from holdfast_gateways.runtime.checks import GatewayTarget, expect_equal


def check(target: GatewayTarget) -> str:
    """Produces a record, and consumes it in a group, through the addresses that are advertised."""
    try:
        import confluent_kafka as kafka
    except ImportError:
        raise ConfigInvalid("checking a kafka gateway needs the extra `streams`") from None
    problems: list[object] = ["no response"]
    settings: dict[str, Any] = {
        "bootstrap.servers": target.address,
        "security.protocol": "SASL_SSL" if target.ca_file else "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": target.tenant.name,
        "sasl.password": target.tenant.key,
        "error_cb": problems.append,
        "log_level": 0,
        **({"ssl.ca.location": target.ca_file} if target.ca_file else {}),
    }
    timeout_s = 2 * target.tenant.deadline_s
    producer = kafka.Producer(settings | {"enable.idempotence": True})
    try:
        producer.list_topics(timeout=timeout_s)
    except kafka.KafkaException:
        producer.poll(0)
        raise Unavailable(f"cannot list topics: {problems[min(1, len(problems) - 1)]}") from None
    if target.volume is None:
        return "authentication works"
    topic, value = target.cluster.topic(os.urandom(8).hex(), create=True), os.urandom(1024)
    group = {"group.id": topic.name, "auto.offset.reset": "earliest"}
    try:
        producer.produce(topic.name, value, on_delivery=lambda it, _: problems.append(it))
        producer.flush(timeout_s)
        if [record.value for record in topic.read(0)] != [value]:
            raise Unavailable(f"the record was not stored: {problems[-1]}")
        problems[1:] = []
        with closing(kafka.Consumer(settings | group)) as consumer:
            consumer.subscribe([topic.name])
            # A gateway that has just started waits some seconds before it coordinates groups.
            if (message := consumer.poll(timeout_s + 10)) is None or message.error():
                raise Unavailable(f"cannot consume: {message.error() if message else problems[-1]}")
            expect_equal("the record", message.value(), value)
    finally:
        target.cluster.delete_topic(topic.name)
    return "produce, groups and consume work"
