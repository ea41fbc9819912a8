"""Apache Kafka's own Java client and tools."""

import json
import subprocess

import pytest

from ops.programs import find
from tests.support.kafka.clients import WAIT_S

pytestmark = [pytest.mark.heavy]
COUNT = 2000


@pytest.fixture
def java(kafka, tmp_path):
    settings = tmp_path / "client.properties"
    settings.write_text(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\ncompression.type=zstd\n"
        "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required "
        f'username="{kafka.user}" password="{kafka.password}";\n'
    )

    def run(tool, *arguments):
        machine = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{find('kafka-jars')}/*"]
        login = ["--bootstrap-server", kafka.address, "--command-config", settings]
        command = [*machine, f"org.apache.kafka.tools.{tool}", *login, *map(str, arguments)]
        return subprocess.check_output(command, text=True, timeout=2 * WAIT_S)

    return run


def events(output, name):
    parsed = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
    return [event for event in parsed if event["name"] == name]


def test_the_verifiable_producer_and_consumer(java, library, topic):
    limits = ("--topic", topic, "--max-messages", COUNT)
    sent = events(
        java("VerifiableProducer", *limits, "--repeating-keys", 16), "producer_send_success"
    )
    output = java("VerifiableConsumer", *limits, "--group-id", topic, "--verbose")

    def positions(records):
        return sorted((it["partition"], it["offset"], it["value"]) for it in records)

    assert len(sent) == COUNT
    assert positions(events(output, "record_data")) == positions(sent)
    assert sum(it.offset for it in library.streams.committed(topic)) == COUNT
    described = java("consumer.group.ConsumerGroupCommand", "--describe", "--group", topic)
    assert described.count(f"{topic} ") >= 4
    assert "PartitionCount: 4" in java("TopicCommand", "--describe", "--topic", topic)
