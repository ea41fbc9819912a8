"""Records and administration, through confluent-kafka, aiokafka and kcat."""

import asyncio
import random
import subprocess

import aiokafka
import pytest
from confluent_kafka import KafkaException, TopicPartition
from confluent_kafka.admin import (
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
)

from ops.programs import find
from tests.support.kafka.clients import WAIT_S, error_of, result, take

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")


def test_every_codec_keeps_keys_headers_and_timestamps(kafka, library, topic):
    sent = []
    for codec in CODECS:
        producer = kafka.producer(compression_type=codec)
        for value in (codec.encode() * 2000, b"", None):
            sent.append((b"k%d" % len(sent), value, [("h", b"1"), ("n", None)], 1000 + len(sent)))
            key, _, headers, time = sent[-1]
            producer.produce(topic, value, key, 0, headers=headers, timestamp=time)
        assert producer.flush(WAIT_S) == 0
    messages = take(kafka.consumer(topic, [topic], check_crcs=True), len(sent))
    assert [(it.key(), it.value(), it.headers(), it.timestamp()[1]) for it in messages] == sent
    assert [it.offset() for it in messages] == list(range(len(sent)))
    stored = library.topic(topic)
    assert [record.value for record in stored.read(0)] == [value for _, value, _, _ in sent]
    assert stored.describe().ranges[0].nbytes < 16_000, "the batches are compressed"


def test_pipelined_batches_keep_their_order(kafka, topic):
    noise = random.Random(1).randbytes(3000)
    values = [b"%08d" % number + noise for number in range(4000)]
    assert not any(kafka.produce(topic, values, batch_size=100_000))
    messages = take(kafka.consumer(topic, [topic], check_crcs=True), len(values))
    for partition in range(4):
        assert [it.value() for it in messages if it.partition() == partition] == values[
            partition::4
        ]


def test_seeking_by_offset_and_time_and_deleting_records(kafka, library, topic):
    for number in range(10):
        library.topic(topic).produce(b"%d" % number, partition=1, timestamp_ms=1000 * (number + 1))
    consumer = kafka.consumer(topic)
    for time, offset in ((0, 0), (4500, 4), (10_000, 9), (10_001, -1)):
        (found,) = consumer.offsets_for_times([TopicPartition(topic, 1, time)], WAIT_S)
        assert found.offset == offset
    consumer.assign([TopicPartition(topic, 1, 7)])
    assert [it.value() for it in take(consumer, 3)] == [b"7", b"8", b"9"]
    assert result(kafka.admin().delete_records([TopicPartition(topic, 1, 8)])).low_watermark == 8
    assert consumer.get_watermark_offsets(TopicPartition(topic, 1), WAIT_S) == (8, 10)
    consumer.assign([TopicPartition(topic, 1, 2)])  # It is out of range, so the consumer resets.
    assert [it.value() for it in take(consumer, 2)] == [b"8", b"9"]


def test_topic_administration(kafka, library, topic):
    admin, name = kafka.admin(), f"{topic}.new"
    new = NewTopic(name, 2, 3, config={"retention.ms": "60000", "segment.bytes": "1000"})
    result(admin.create_topics([new], validate_only=True))
    assert name not in library.topics()
    result(admin.create_topics([new]))
    assert error_of(admin.create_topics([new])) == "TOPIC_ALREADY_EXISTS"
    assert error_of(admin.create_topics([NewTopic("a/b", 1)])) == "TOPIC_EXCEPTION"
    for config in ({"cleanup.policy": "shred"}, {"retention.ms": "soon"}, {"colour": "red"}):
        assert error_of(admin.create_topics([NewTopic("x", 1, config=config)])) == "INVALID_CONFIG"
    result(admin.create_partitions([NewPartitions(name, 5)]))
    assert error_of(admin.create_partitions([NewPartitions(name, 5)])) == "INVALID_PARTITIONS"
    assert len(admin.list_topics(timeout=WAIT_S).topics[name].partitions) == 5

    changes = [
        ConfigEntry("retention.bytes", "4096", incremental_operation=AlterConfigOpType.SET),
        ConfigEntry("segment.bytes", None, incremental_operation=AlterConfigOpType.DELETE),
    ]
    resource = ConfigResource("topic", name, incremental_configs=changes)
    result(admin.incremental_alter_configs([resource]))
    configs = result(admin.describe_configs([ConfigResource("topic", name)]))
    assert (configs["retention.ms"].value, configs["retention.bytes"].value) == ("60000", "4096")
    assert configs["segment.bytes"].is_default
    assert library.topic(name).describe().retention_bytes == 4096

    result(admin.delete_topics([name]))
    assert error_of(admin.delete_topics([name])) == "UNKNOWN_TOPIC_OR_PART"
    (node,) = admin.describe_cluster().result(WAIT_S).nodes
    assert [f"{node.host}:{node.port}"] == [it.address for it in library.gateways("kafka")]


def test_transactions_and_large_batches_are_refused(kafka, library, topic):
    with pytest.raises(KafkaException, match="TRANSACTIONAL_ID_AUTHORIZATION_FAILED"):
        kafka.producer(transactional_id="t").init_transactions(WAIT_S)
    (error,) = kafka.produce(topic, [bytes(2 << 20)], message_max_bytes=4 << 20)
    assert error.name() == "MSG_SIZE_TOO_LARGE"
    assert not list(library.topic(topic).read(0))


def test_aiokafka(kafka, library, topic):
    login = {
        "bootstrap_servers": kafka.address,
        "security_protocol": "SASL_PLAINTEXT",
        "sasl_plain_username": kafka.user,
        "sasl_plain_password": kafka.password,
    }
    values = [b"%d" % number for number in range(50)]

    async def run():
        async with aiokafka.AIOKafkaProducer(
            **login, enable_idempotence=True, compression_type="gzip"
        ) as producer:
            await asyncio.gather(*[await producer.send(topic, it, b"key") for it in values])
        async with aiokafka.AIOKafkaConsumer(
            topic, **login, group_id=topic, auto_offset_reset="earliest"
        ) as consumer:
            received = [(await consumer.getone()).value for _ in values]
            await consumer.commit()
            return received

    assert asyncio.run(asyncio.wait_for(run(), WAIT_S)) == values
    assert sum(it.offset for it in library.streams.committed(topic)) == len(values)


@pytest.mark.programs
def test_kcat(kafka, topic):
    def kcat(*arguments, lines=None):
        settings = [word for it in kafka.settings.items() for word in ("-X", "=".join(it))]
        command = [find("kcat"), *settings, *arguments]
        return subprocess.check_output(command, input=lines, text=True, timeout=WAIT_S)

    assert f'topic "{topic}" with 4 partitions' in kcat("-L")
    kcat("-P", "-t", topic, "-p", "2", "-K:", "-z", "lz4", lines="a:1\nb:2\n")
    assert kcat("-C", "-t", topic, "-e", "-q", "-f", "%p %o %k %s\n") == "2 0 a 1\n2 1 b 2\n"
    assert kcat("-X", "auto.offset.reset=earliest", "-G", topic, "-c", "2", topic) == "1\n2\n"
