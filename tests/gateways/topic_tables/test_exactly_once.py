"""Passes that overlap, fail or meet other writers store each record once."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pyarrow as pa
import pytest

from holdfast import Record
from holdfast.errors import FailedPrecondition, OutcomeUnknown
from holdfast_gateways.tables import Warehouse, maintain_table
from tests.support.streams.tables import TopicTable


def numbers(pair):
    return sorted(row["n"] for row in pair.rows())


def test_overlapping_passes_beside_compaction(pair):
    pair.write()
    with ThreadPoolExecutor(4) as threads:
        for n in range(8):
            pair.produce({"n": n, f"new{n % 4}": n}, partition=n % 3)
            runs = [threads.submit(pair.write) for _ in range(3)]
            maintain_table(pair.warehouse, ("db", "events"))
            assert sum(run.result().get("rows", 0) for run in runs) <= 1
    pair.write()
    assert numbers(pair) == list(range(8))


@pytest.mark.parametrize("is_applied", [False, True])
def test_a_commit_whose_outcome_is_unknown(pair, monkeypatch, is_applied):
    commit_on = Warehouse.commit_on

    def lose_the_reply(*arguments):
        if is_applied:
            commit_on(*arguments)
        raise OutcomeUnknown("the reply was lost")

    pair.produce({"n": 1})
    with monkeypatch.context() as patch, suppress(OutcomeUnknown):
        patch.setattr(Warehouse, "commit_on", lose_the_reply)
        pair.write()
    outcome = pair.write()
    assert (outcome["offsets"], outcome["rows"]) == ([1, 0, 0], 0 if is_applied else 1)
    assert numbers(pair) == [1]


def test_deleted_rows_stay_deleted_and_a_dropped_table_starts_again(pair):
    pair.produce({"n": 1}, {"n": 2})
    pair.write()
    pair.load().delete("n = 1")
    pair.topic.configure(partitions=4)
    pair.produce({"n": 3}, partition=3)
    pair.write()
    assert numbers(pair) == [2, 3]
    pair.warehouse.drop_table("db.events")
    pair.write()
    assert numbers(pair) == [1, 2, 3]


def test_a_new_topic_of_the_same_name_starts_at_its_first_record(pair, library):
    pair.produce({"n": 1})
    pair.write()
    library.delete_topic(pair.topic.name)
    pair.topic = library.topic(pair.topic.name, create=True, table=pair.name)
    pair.produce({"n": 2})
    pair.write()
    assert numbers(pair) == [1, 2]


def test_a_volume_that_is_rolled_back_gets_the_later_records_again(pair):
    pair.produce({"n": 1})
    pair.write()
    pair.warehouse.volume.snapshot("early")
    pair.produce({"n": 2})
    pair.write()
    pair.warehouse.volume.rollback("early")
    pair.write()
    assert numbers(pair) == [1, 2]


def test_damaged_offsets_are_not_taken_for_none(pair):
    name = f"holdfast.topic.{pair.topic.name}.offsets"
    pair.declare(pa.schema([("n", pa.int64())]), properties={name: "[1]"})
    with pytest.raises(FailedPrecondition, match="is damaged"):
        pair.write()


def test_a_table_cannot_name_code_for_the_gateway_to_load(pair):
    wanted = {"write.py-location-provider.impl": "no.such.Provider"}
    pair.declare(pa.schema([("n", pa.int64())]), properties=wanted)
    pair.produce({"n": 1})
    assert pair.write()["rows"] == 1


def test_an_upserted_table_gets_no_delete_before_an_earlier_record(library, new_name):
    """The keys have moved to another partition, and are deleted there. Passes are small."""
    pair = TopicTable(library, new_name(), partitions=2, table_mode="upsert")
    value = json.dumps({"text": "x" * 500})
    sent = [Record(value, str(it), timestamp_ms=1000 + it, partition=0) for it in range(200)]
    sent += [Record(None, str(it), timestamp_ms=2000, partition=1) for it in range(1, 200)]
    pair.topic.produce_many(sent)
    assert len(list(iter(lambda: pair.write(memory_bytes=2 << 20)["rows"], 0))) > 1
    assert [it["_record_key"] for it in pair.rows()] == [b"0"]
    library.delete_topic(pair.topic.name)
