"""Compacted topics and timestamps, on a cluster whose leader compacts within seconds."""

import random
import struct
import time

import pytest
from aiokafka.record.memory_records import MemoryRecords

import holdfast
from holdfast import Record
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.streams.batches import seal
from holdfast_kvstore.streams.records import CODECS
from tests.support.patience import PATIENT
from tests.support.rounds import draw_seed
from tests.support.streams.batches import reasons, values

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def cluster(collecting_cluster):
    with collecting_cluster.connect(timeouts=PATIENT) as opened:
        yield opened
        for name in opened.topics():
            opened.delete_topic(name)


def fill(topic, draw):
    """Returns the records, as they are read, of batches of every codec and of both kinds."""
    written = []
    for codec in CODECS * 4:
        size = draw.choice((10, 5000))
        records = [
            Record(
                None if draw.random() < 0.2 else draw.randbytes(size),
                b"key %d" % draw.randrange(60),
                (("header", b"%d" % number),),
                draw.randrange(10**6),
                0,
            )
            for number in range(draw.randint(1, 40))
        ]
        positions = topic.produce_many(records, compression=codec)
        written += [
            it._replace(offset=at.offset) for it, at in zip(records, positions, strict=True)
        ]
    return written


def newest(records):
    return sorted({it.key: it for it in records}.values(), key=lambda it: it.offset)


def read_by_aiokafka(cluster, name):
    (fetched,) = cluster.streams.fetch([(name, 0, 0, 64 << 20)])
    batches = MemoryRecords(bytes(fetched.data))
    while batches.has_next():
        batch = batches.next_batch()
        assert batch.validate_crc()
        for it in batch:
            yield Record(it.value, it.key, tuple(it.headers), it.timestamp, 0, it.offset)


def test_the_newest_record_of_each_key_stays_at_its_offset(cluster):
    print(f"seed {(seed := draw_seed())}")
    draw, compact = random.Random(seed), {"create": True, "cleanup_policy": "compact"}
    topic = cluster.topic("latest", retention_ms=1, min_cleanable_dirty_ratio=0, **compact)
    lagging = cluster.topic("lagging", min_compaction_lag_ms=HOUR_MS, **compact)
    untouched, written = fill(lagging, draw), fill(topic, draw)
    wait_for("compaction", lambda: list(topic.read(0)) == newest(written), 90)
    kept = newest(written)
    assert list(read_by_aiokafka(cluster, "latest")) == kept
    (held,) = topic.describe().ranges
    assert (held.start_offset, held.end_offset) == (0, len(written))
    assert held.nbytes < 60 * 5200
    for offset in draw.sample(range(len(written)), 20):
        following = [it for it in kept if it.offset >= offset]
        records = iter(topic.consumer(start={0: offset}))
        assert [next(records) for _ in following] == following
        found = (it for it in kept if it.timestamp_ms >= written[offset].timestamp_ms)
        expected = next(((it.offset, it.timestamp_ms) for it in found), None)
        assert topic.offset_for_time(0, written[offset].timestamp_ms) == expected
    latest = max(kept, key=lambda it: it.timestamp_ms)
    assert cluster.streams.offset_of_max_timestamp("latest", 0) == (
        latest.offset,
        latest.timestamp_ms,
    )

    topic.configure(delete_retention_ms=0)
    written += fill(topic, draw)
    topic.produce(None, key="last", timestamp_ms=1)
    live = [it for it in newest(written) if it.value is not None]
    live.append(Record(None, b"last", (), 1, 0, len(written)))
    wait_for("the end of the tombstones", lambda: list(topic.read(0)) == live, 90)
    assert list(lagging.read(0)) == untouched


def test_a_topic_that_becomes_compacted_keeps_its_records_without_keys(cluster):
    topic = cluster.topic("changed", create=True, timestamp_type="LogAppendTime")
    for key, value in ((None, "free"), ("a", "old"), ("a", "new")):
        topic.produce(value, key=key, timestamp_ms=5)
    before = list(topic.read(0))
    topic.configure(cleanup_policy="compact,delete")
    with pytest.raises(holdfast.InvalidArgument, match="compacted, so each record needs a key"):
        topic.produce("refused")
    wait_for("compaction", lambda: list(topic.read(0)) == [before[0], before[2]], 90)
    topic.configure(retention_ms=1)
    wait_for("retention", lambda: topic.describe().used_bytes == 0, 90)


def test_the_time_of_the_append_survives_a_merge(cluster):
    topic = cluster.topic("stamped", create=True, timestamp_type="LogAppendTime")
    times = []
    for size in (1, 20_000, 1):
        batch = holdfast.encode_batch([Record(bytes(size), timestamp_ms=it) for it in (7, 2**50)])
        (appended,) = cluster.streams.append([("stamped", 0, batch)])
        assert appended.is_log_append_time and len(appended) == 4
        times += [appended.append_time_ms] * 2
        wait_for("a later time", lambda last=times[-1]: time.time() * 1000 > last + 1, 10)
    topic.configure(timestamp_type="CreateTime")
    topic.produce("own time", timestamp_ms=9)
    for segments in (4, 1):
        wait_for("the merge", lambda most=segments: topic.describe().segments <= most, 90)
        assert [it.timestamp_ms for it in topic.read(0)] == [*times, 9]
        assert [it.timestamp_ms for it in read_by_aiokafka(cluster, "stamped")] == [*times, 9]
        assert topic.offset_for_time(0, times[2]) == (2, times[2])


@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("stated", [-1, 2**40])
def test_a_wrong_largest_timestamp_is_corrected(client, new_topic, codec, stated):
    topic, records = new_topic(), [Record(b"x", timestamp_ms=it) for it in (10, 30, 20)]
    batch = bytearray(holdfast.encode_batch(records, compression=codec))
    struct.pack_into(">q", batch, 35, stated)
    seal(batch)
    assert reasons(client.streams.append([(topic.name, 0, bytes(batch))])) == [0]
    assert topic.offset_for_time(0, 11) == (1, 30)
    assert client.streams.offset_of_max_timestamp(topic.name, 0) == (1, 30)
    topic.delete_records(0, 2)
    assert client.streams.offset_of_max_timestamp(topic.name, 0) == (2, 20)
    topic.delete_records(0)
    assert client.streams.offset_of_max_timestamp(topic.name, 0) is None


def test_timestamps_can_be_limited(client, new_topic):
    topic = new_topic(timestamp_before_max_ms=HOUR_MS, timestamp_after_max_ms=HOUR_MS)
    now_ms = int(time.time() * 1000)
    pairs = [
        (Record(b"now"), Record(b"x", timestamp_ms=now_ms + it * HOUR_MS)) for it in (-2, 0, 2)
    ]
    items = [(topic.name, 0, holdfast.encode_batch(pair)) for pair in pairs]
    assert reasons(client.streams.append(items)) == ["invalid_timestamp", 0, "invalid_timestamp"]


@pytest.mark.parametrize(
    "settings",
    [
        {"cleanup_policy": "compress"},
        {"cleanup_policy": 5},
        {"delete_retention_ms": -1},
        {"max_compaction_lag_ms": 0},
        {"min_compaction_lag_ms": 11},
        {"min_cleanable_dirty_ratio": float("nan")},
        {"min_cleanable_dirty_ratio": "half"},
        {"timestamp_type": "now"},
    ],
)
def test_a_bad_setting_is_named_and_changes_nothing(new_topic, settings):
    before = (topic := new_topic(max_compaction_lag_ms=10)).describe()
    with pytest.raises(holdfast.InvalidArgument, match=next(iter(settings))):
        topic.configure(partitions=2, **settings)
    assert topic.describe() == before


def test_the_command_line_configures_compaction_and_writes_tombstones(run, client):
    run("topic", "create", "prices", "--cleanup-policy", "compact", "--min-compaction-lag", "1h")
    run(
        "topic", "update", "prices", "--delete-retention", "2h", "--max-compaction-lag", "unlimited"
    )
    described = run("topic", "describe", "prices").stdout
    assert "\tcompacted\t" in described and "delete_retention_ms: 7200000" in described
    assert "max_compaction_lag_ms" not in described
    run(
        "topic", "produce", "prices", "--key-separator", "=", "--null-marker", "", stdin="a=1\na=\n"
    )
    assert values(client.topic("prices").read(0)) == [b"1", None]
    client.delete_topic("prices")
