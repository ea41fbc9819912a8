"""Fetches that skip record batches by their times."""

import struct

import pytest

from holdfast import FetchByTime, InvalidArgument, NotFound, Record, decode_batches, encode_batch
from holdfast._streams import appending, inspecting
from holdfast_kvstore.streams import batches
from tests.support.streams.batches import reasons
from tests.support.streams.in_process import WithTopics
from tests.support.volumes.in_process import DictTransfer


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(appending, "Transfer", DictTransfer)
    return WithTopics()


def batch_of(*times):
    return encode_batch(Record(b"", timestamp_ms=it) for it in times)


def fetched_times(streams, since_ms, max_bytes=1 << 20):
    """Returns the times of all records that are fetched, and the number of fetches."""
    times, offset, count = [], 0, 0
    while offset < streams.describe("t").ranges[0].end_offset:
        (fetched,) = streams.fetch([FetchByTime("t", 0, offset, max_bytes, since_ms)])
        assert fetched.next_offset > offset
        times += [it.timestamp_ms for it in decode_batches(fetched.data)]
        offset, count = fetched.next_offset, count + 1
    return times, count


def test_old_batches_are_skipped_before_between_and_behind_new_ones(world):
    world.topic()
    for segment in [[[1]]] * 20 + [[[2], [90, 3], [4]]] + [[[5]]] * 20 + [[[50]], [[6]]]:
        world.streams.append([("t", 0, batch_of(*times)) for times in segment])
    assert fetched_times(world.streams, 50) == ([90, 3, 50], 2)
    assert fetched_times(world.streams, 50, max_bytes=1) == ([90, 3, 50], 5)
    assert fetched_times(world.streams, 91) == ([], 1)


def test_batches_that_an_earlier_release_stored_without_a_largest_time_are_kept(world, monkeypatch):
    def unchecked(partition, batch, limit):
        return batch, batches.summarize(partition, batch), batches.Contents(0, lacks_key=False)

    world.topic()
    unset = bytearray(batch_of(70))
    struct.pack_into(">q", unset, 35, -1)
    batches.seal(unset)
    with monkeypatch.context() as patch:
        patch.setattr(inspecting, "inspect", unchecked)
        world.streams.append([("t", 0, unset)])
    for time_ms in (10, 80):
        world.streams.append([("t", 0, batch_of(time_ms))])
    assert fetched_times(world.streams, 50)[0] == [70, 80]


def test_each_item_has_its_own_error(world):
    world.topic().produce(b"x")
    valid = FetchByTime("t", 0, 0, 1000, since_ms=1)
    wanted = [valid._replace(since_ms="1"), valid._replace(topic="no"), valid._replace(offset=9)]
    bad_time, no_topic, bad_offset, fetched = world.streams.fetch([*wanted, valid])
    assert isinstance(bad_time, InvalidArgument) and "since_ms" in bad_time.message
    assert isinstance(no_topic, NotFound) and bad_offset.details["end_offset"] == "1"
    assert fetched.next_offset == 1


@pytest.mark.parametrize("mebibytes", [1, 24])
def test_the_header_of_a_highly_compressed_batch_is_not_trusted(world, mebibytes):
    topic = world.topic()
    records = [Record(bytes(mebibytes << 20), timestamp_ms=10), Record(b"", timestamp_ms=70)]
    batch = bytearray(encode_batch(records, compression="zstd"))
    struct.pack_into(">q", batch, 35, 10)
    batches.seal(batch)
    world.streams.append([("t", 0, batch)])
    assert fetched_times(world.streams, 50)[0] == [10, 70]
    assert topic.offset_for_time(0, 50)[1] == 70


def test_a_batch_that_cannot_be_checked_is_refused(world, monkeypatch):
    world.topic()
    huge, large = (encode_batch([Record(bytes(it << 20))], compression="zstd") for it in (129, 2))
    assert reasons(world.streams.append([("t", 0, huge)])) == ["batch_too_large"]
    monkeypatch.setattr(inspecting, "_EXTRA_BYTES", 2 << 20)
    first, second, plain = world.streams.append(
        [("t", 0, it) for it in (large, large, batch_of(1))]
    )
    assert (first.offset, plain.offset) == (0, 1) and second.retryable
