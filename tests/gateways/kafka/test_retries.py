"""Idempotent producers that have several batches in flight when one of them fails."""

import asyncio

from kio.schema.errors import ErrorCode

from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast_gateways.kafka.session import Flusher
from tests.support.kafka.clients import WAIT_S, Wire
from tests.support.kafka.record_requests import batch, produce


def inject(monkeypatch, errors, in_flight=1):
    """Fails the first batches with `errors`. One whose outcome is unknown is stored."""
    append, write, arrived, errors = Flusher.append, Flusher._write, [], iter(errors)
    all_arrived = asyncio.Event()

    def counting(flusher, items, is_pipelined):
        arrived.extend(items)
        if len(arrived) >= in_flight:
            all_arrived.set()
        return append(flusher, items, is_pipelined)

    async def failing(flusher, items, pipelined, previous):
        await asyncio.wait_for(all_arrived.wait(), WAIT_S)
        outcomes = []
        for index, item in enumerate(items):
            error, flags = next(errors, None), [0] if index in pipelined else []
            is_stored = error is None or isinstance(error, OutcomeUnknown)
            stored = await write(flusher, [item], flags, previous) if is_stored else []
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
