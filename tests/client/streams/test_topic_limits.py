"""What a tenant's records and keys can cost a shared process, and topics that are created again."""

import tracemalloc

import pytest

import holdfast
from holdfast import Record
from holdfast._streams import inspecting
from holdfast_kvstore.streams import limits
from holdfast_metanode.state.streams.producers import EXPIRY_MS
from tests.support.streams.batches import batch, reasons, values
from tests.support.streams.in_process import world  # noqa: F401

# ruff: noqa: F811


def with_peak_bytes(call):
    tracemalloc.start()
    try:
        return call(), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def expanding(*times):
    """Returns a batch of a few KiB with 24 MiB for each time."""
    records = [Record(bytes(24 << 20), timestamp_ms=it) for it in times]
    return holdfast.encode_batch(records, compression="zstd")


def test_a_seek_by_time_does_not_expand_large_batches_and_misses_no_record(world):
    topic = world.topic()
    world.streams.append([("t", 0, expanding(1)), ("t", 0, expanding(2, 5))])
    found, peak = with_peak_bytes(lambda: topic.offset_for_time(0, 5))
    assert found == (1, 5) and peak < 20 << 20


def test_readers_expand_only_the_batches_that_they_return(world):
    topic = world.topic()
    world.streams.append([("t", 0, expanding(1))] * 8)
    consumer = topic.consumer()
    for first in (lambda: next(topic.read(0)), lambda: consumer.poll(max_records=1)[0]):
        record, peak = with_peak_bytes(first)
        assert record.offset == 0 and peak < 100 << 20
    polls = [[it.offset for it in consumer.poll(0)] for _ in range(3)]
    assert polls == [[1, 2, 3], [4, 5, 6], [7]]


@pytest.mark.full
def test_a_stored_batch_that_expands_too_far_hides_no_other_record(world, monkeypatch):
    """Release 0.4.0 accepted such batches."""
    topic, huge = world.topic(), expanding(*range(6))
    with pytest.raises(holdfast.InvalidArgument, match="expand to more than 128 MiB"):
        raise world.streams.append([("t", 0, huge)])[0]
    with monkeypatch.context() as patch:
        patch.setattr(inspecting, "EXPANDED_BYTES_MAX", 256 << 20)
        world.streams.append([("t", 0, it) for it in (batch(b"before"), huge, batch(b"after"))])
    consumer = topic.consumer()
    assert values(consumer.poll(0)) == [b"before"]
    with pytest.raises(holdfast.Corrupt, match="read from offset 7") as raised:
        consumer.poll(0)
    consumer.seek(0, int(raised.value.details["next_offset"]))
    assert values(consumer.poll(0)) == values(topic.read(0, 7)) == [b"after"]


def test_a_consumer_neither_skips_nor_commits_in_a_topic_that_was_created_again(world):
    topic = world.topic()
    topic.produce("old")
    consumer = topic.consumer(group="group")
    assert values(consumer.poll()) == [b"old"]
    world.streams.delete("t")
    world.topic().produce_many([Record(b"first"), Record(b"second")])
    for call in (consumer.poll, consumer.commit):
        with pytest.raises(holdfast.NotFound, match="deleted and created again"):
            call()


def test_producers_cannot_fill_the_metadata_store(world, monkeypatch):
    monkeypatch.setattr(limits, "PRODUCERS_MAX", 2, raising=False)
    world.topic(retention_ms=0)
    assert [world.send(producer, 0) for producer in (1, 2, 3)] == [[0], [1], ["quota_exceeded"]]
    assert world.send(1, 1) == [2]
    world.wait(EXPIRY_MS)
    assert world.send(3, 0) == [3]


def test_the_validity_of_a_group_name_does_not_depend_on_the_unicode_version(world):
    world.topic()
    for name in ("\U0001fae9", "\U0001fbff"):  # one from Unicode 16, and one that is unassigned
        assert not world.streams.commit_offsets(name, {("t", 0): 0})
    for name in ("", "a\0", "a\n", "\x9b", "\ud800", "é" * 128):
        failed = world.streams.commit_offsets(name, {("t", 0): 0})
        assert reasons(failed.values()) == ["invalid_group"]


@pytest.mark.parametrize("kind", ["expands", "headers"])
def test_a_foreign_dead_letter_does_not_burden_the_list_of_functions(client, kind):
    marked = {"properties": {"holdfast.function": kind}}
    topics = [client.topic(f"fn.{kind}{it}", create=True, **marked) for it in ("", ".dead")]
    if kind == "expands":
        data = expanding(1, 1)
    else:
        data = holdfast.encode_batch([Record(b"", headers=[("", None)] * 70_000)])
    client.streams.append([(topics[1].name, 0, it) for it in (batch(b"x"), data)])
    (info,), peak = with_peak_bytes(client.functions.list)
    client.functions.delete(kind)
    assert info.failures >= 2 and "not valid" in info.last_error and peak < 20 << 20


def test_a_reader_that_has_missed_records_raises_until_it_skips_them(world):
    topic = world.topic(retention_ms=1000)
    topic.produce(b"read")
    consumer = topic.consumer(group="g")
    assert values(consumer.poll(0)) == [b"read"]
    consumer.commit()
    topic.produce(b"missed")
    world.wait(5000)
    topic.produce(b"kept")
    for each in (consumer, consumer, topic.consumer(group="g")):
        with pytest.raises(holdfast.FailedPrecondition, match="skip_missed") as raised:
            each.poll(0)
        assert reasons([raised.value]) == ["offset_out_of_range"]
    consumer.skip_missed()
    assert values(consumer.poll(0)) == [b"kept"]

    topic.produce_many([Record(bytes(400_000))] * 6)
    records = topic.read(0)
    next(records)
    topic.delete_records(0)
    with pytest.raises(holdfast.FailedPrecondition, match="out of range"):
        list(records)
