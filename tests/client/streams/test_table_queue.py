"""Which table a gateway gets, and what its report changes, on a state machine without processes."""

import pytest

from holdfast_metanode import usage_metrics
from holdfast_metanode.state import tables
from holdfast_metanode.state.streams.table_progress import describe_table
from holdfast_proto import streams_pb2 as pb
from tests.support.streams.in_process import world

__all__ = ["world"]


@pytest.fixture
def topic(world):
    made = world.topic(partitions=2)
    world.link_table()
    return made


def claim(world):
    return world.rig.apply(claim_table=pb.TableClaim()).topic


def report(world, claimed, *offsets, **fields):
    fields = {"access_key": claimed.table_progress.access_key} | fields
    world.rig.apply(report_table=pb.TableReport(topic=claimed.id, offsets=offsets, **fields))


def lag(world):
    with world.rig.machine.view() as view:
        values = usage_metrics.usage_values(view, [], now_ms=world.rig.now_ms)
    return tuple(values[f"topic_table_lag_{it}"]["t", "t"] for it in ("records", "seconds"))


def test_one_gateway_has_a_table_until_it_reports_or_its_claim_ends(world, topic):
    report(world, claim(world), 0, 0)
    assert not world.rows(tables.TABLE_QUEUE)
    topic.produce(b"a", partition=0)
    assert not claim(world).id
    world.wait(10_000)
    topic.produce(b"b", partition=1)
    assert claim(world).id and not claim(world).id
    world.wait(30_000)
    claimed = claim(world)
    assert claimed.id and lag(world) == (2, 40)
    report(world, claimed, 1, 1, access_key="an earlier key")
    assert lag(world) == (2, 40)
    report(world, claimed, 1, 0)
    assert lag(world) == (1, 30) and claim(world).id
    report(world, claimed, problem="the volume is full")
    assert topic.describe().table_progress.problem and not claim(world).id
    world.wait(5000)
    report(world, claim(world), problem="the volume is full")
    world.wait(5000)
    assert not claim(world).id
    world.wait(5000)
    topic.produce(b"c", partition=0)
    report(world, claim(world), 2, 0, problem="the other partition cannot be read")
    world.wait(5000)
    report(world, claim(world), 2, 1)
    assert lag(world) == (0, 0) and not topic.describe().table_progress.problem


def test_a_table_without_a_gateway_says_so_and_goes_with_its_topic(world, topic):
    describe_table(claimed := claim(world), world.rig.now_ms + 100_000)
    assert "holdfast gateway sql" in claimed.table_progress.problem
    world.streams.delete("t")
    report(world, claimed, 1, 1)
    assert not world.rows(tables.TABLE_QUEUE) and not world.rows(tables.ACCESS_KEYS)
