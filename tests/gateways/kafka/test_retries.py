"""Idempotent producers that have several batches in flight when one of them fails."""

import asyncio
import itertools
from unittest.mock import AsyncMock
from uuid import UUID

import pytest
from kio.schema.errors import ErrorCode

from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast_gateways.kafka.session import Flusher
from holdfast_gateways.kafka.topic_ids import TopicNames, uuid_of
from tests.support.kafka.any_request import ask
from tests.support.kafka.clients import WAIT_S, Wire
from tests.support.kafka.record_requests import batch, produce


def inject(monkeypatch, errors, in_flight=1):
    """Fails the first batches with `errors`. One whose outcome is unknown is stored."""
    append, write, arrived, errors = Flusher.append, Flusher._write, [], iter(errors)
    all_arrived = asyncio.Event()

    def counting(flusher, items):
        arrived.extend(items)
        if len(arrived) >= in_flight:
            all_arrived.set()
        return append(flusher, items)

    async def failing(flusher, items, previous):
        await asyncio.wait_for(all_arrived.wait(), WAIT_S)
        outcomes = []
        for item, error in zip(
            items, itertools.chain(errors, itertools.repeat(None)), strict=False
        ):
            is_stored = error is None or isinstance(error, OutcomeUnknown)
            stored = await write(flusher, [item], previous) if is_stored else []
            outcomes.append(error or stored[0])
        return outcomes

    monkeypatch.setattr(Flusher, "append", counting)
    monkeypatch.setattr(Flusher, "_write", failing)


def test_a_gap_behind_an_unknown_outcome_causes_no_duplicate(kafka, library, topic, monkeypatch):
    inject(monkeypatch, [OutcomeUnknown("no response"), Unavailable("no leader")], in_flight=3)
    producer, values = kafka.producer(batch_num_messages=1), [b"a", b"b", b"c"]
    for value in values:
        producer.produce(topic, value, partition=0)
    assert producer.flush(WAIT_S) == 0
    assert [record.value for record in library.topic(topic).read(0)] == values


def test_a_gap_that_no_retry_can_fill_is_reported(gateway, key, library, topic, monkeypatch):
    producer = {"producer_id": library.streams.new_producer_id(), "epoch": 0}
    inject(monkeypatch, [Unavailable("no leader")])
    passing, gap = ErrorCode.request_timed_out, ErrorCode.out_of_order_sequence_number
    with Wire(gateway.address, key.id, key.secret) as wire:
        sent = [produce(wire, topic, batch(**producer, sequence=it)) for it in (5, 6, 5, 6)]
    assert [it.error_code for it in sent] == [passing, passing, gap, gap]


def create_again(library, topic):
    library.delete_topic(topic)
    return library.topic(topic, create=True, partitions=4)


def test_what_librdkafka_delivers_to_a_topic_that_was_created_again_is_stored(
    kafka, library, topic
):
    producer, errors = kafka.producer(), []
    producer.produce(topic, bytes(100_000), partition=0)
    assert producer.flush(WAIT_S) == 0
    created = create_again(library, topic)
    for size in (sizes := [600_000, 600_001, 10]):
        producer.produce(topic, bytes(size), partition=0, on_delivery=lambda e, _: errors.append(e))
    assert producer.flush(WAIT_S) == 0 and errors == [None] * 3
    assert [len(record.value) for record in created.read(0)] == sizes


@pytest.mark.parametrize("partition", [0, 1], ids=["forgotten", "unused"])
def test_an_old_producer_goes_on_in_order_after_passing_errors(
    kafka, library, topic, monkeypatch, partition
):
    producer, errors = kafka.producer(batch_num_messages=1), []
    producer.produce(topic, b"old", partition=0)
    assert producer.flush(WAIT_S) == 0
    created = create_again(library, topic)
    down = Unavailable("no data node")
    inject(monkeypatch, [down, None, None, down], in_flight=3)
    for value in (values := [b"a", b"b", b"c"]):
        producer.produce(topic, value, None, partition, lambda error, _: errors.append(error))
    assert producer.flush(WAIT_S) == 0 and errors == [None] * 3
    assert [record.value for record in created.read(partition)] == values


@pytest.mark.parametrize(
    ("sequences", "stored"),
    [
        ([5, 6, 7, 5, 6, 7], [5, 6, 7]),
        ([6, 5, 6], [5, 6]),  # The first attempt at 5 went to another gateway.
        ([5, 6, 6, 7], [6, 7]),  # The producer has given up on 5.
        ([6, None, 6], []),  # A batch that cannot be read may be 5.
    ],
)
def test_a_forgotten_producer_continues_where_it_starts_over(
    wire, library, topic, sequences, stored
):
    producer = {"producer_id": library.streams.new_producer_id(), "epoch": 0}
    created = create_again(library, topic)
    for it in sequences:
        data = b"short" if it is None else batch(b"%d" % it, **producer, sequence=it)
        code = produce(wire, topic, data).error_code
        assert not code or code.retriable or it is None
    assert [int(record.value) for record in created.read(0)] == stored


def test_a_batch_whose_topic_could_not_be_looked_up_is_not_overtaken(
    wire, library, topic, monkeypatch
):
    producer = {"producer_id": library.streams.new_producer_id(), "epoch": 0}
    created = create_again(library, topic)
    uuid = UUID(bytes=uuid_of(created.describe().id))

    def send(sequence):
        data = [{"index": 0, "records": batch(b"%d" % sequence, **producer, sequence=sequence)}]
        ask(wire, "Produce", 13, acks=-1, topic_data=[{"topic_id": uuid, "partition_data": data}])

    for _ in range(2):
        with monkeypatch.context() as patch:
            patch.setattr(TopicNames, "resolve", AsyncMock(side_effect=Unavailable("no leader")))
            send(5)
        send(6)
    send(5)
    send(6)
    assert [record.value for record in created.read(0)] == [b"5", b"6"]
