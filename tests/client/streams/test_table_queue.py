"""Which table a gateway gets, and what its report changes, on a state machine without processes."""

import pytest

from holdfast.errors import DeadlineExceeded, FailedPrecondition, InvalidArgument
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


def claim(world, is_new=False):
    return world.rig.apply(claim_table=pb.TableClaim(is_new_writer=is_new)).topic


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


def test_error_rows_are_counted_every_minute_and_a_record_does_not_wait_for_that(world, topic):
    report(world, claim(world), 0, 0, error_rows=2, error_example="why")
    world.wait(59_000)
    assert not claim(world).id
    world.wait(1000)
    claimed = claim(world)
    topic.produce(b"a", partition=0)
    world.wait(10_000)
    assert claimed.id and not claim(world).id, "a record must not end a claim"
    report(world, claimed, problem="the volume is full")
    progress = topic.describe().table_progress
    assert (progress.error_rows, progress.error_example) == (2, "why")
    world.wait(5000)
    report(world, claim(world), 1, 0, error_rows=1)
    with world.rig.machine.view() as view:
        values = usage_metrics.usage_values(view, [], now_ms=world.rig.now_ms)
    assert values["topic_table_error_rows"]["t", "t"] == 1
    topic.produce(b"b", partition=0)
    world.wait(10_000)
    report(world, claim(world), 2, 0, error_rows=0)
    assert not world.rows(tables.TABLE_QUEUE)


def test_activity_keeps_a_table_due_without_back_off(world, topic):
    report(world, claim(world), 0, 0, activity="it rewrites a column")
    assert topic.describe().table_progress.activity == "it rewrites a column"
    claimed = claim(world)
    assert claimed.id and not claimed.table_progress.failures
    report(world, claimed, 0, 0)
    assert not world.rows(tables.TABLE_QUEUE) and not topic.describe().table_progress.activity


def test_a_reparse_stays_queued_until_a_report_names_it(world, topic):
    def request():
        with pytest.raises(DeadlineExceeded, match="goes on"):
            topic.reparse_table(timeout=0)
        return topic.describe().table_progress.reparse_at_ms

    first, second = request(), request()
    assert 0 < first < second and not claim(world).id
    report(world, claim(world, is_new=True), 0, 0, reparsed_at_ms=first)
    report(world, claim(world, is_new=True), 0, 0, reparsed_at_ms=second)
    assert not world.rows(tables.TABLE_QUEUE) and not topic.describe().table_progress.reparse_at_ms
    assert request() > second
    topic.configure(table="")
    with pytest.raises(FailedPrecondition, match="has no table"):
        topic.reparse_table()


def test_configure_queues_a_table_whose_offsets_went_back(world, topic):
    topic.configure(retention_ms=1000)
    topic.produce(b"a", partition=0)
    claimed = claim(world)
    topic.configure()
    report(world, claimed, 1, 0)
    assert lag(world) == (0, 0) and claim(world).id, "the pass began before the call"
    report(world, claimed, 0, 0)
    world.wait(60_000)
    assert lag(world) == (1, 60) and len(list(topic.read(0))) == 1


@pytest.mark.parametrize("cause", ["mode", "registry", "claim"])
def test_a_gateway_of_0_4_0_gets_only_the_tables_that_it_can_write(world, cause):
    settings = {"mode": {"table_mode": "upsert"}, "registry": {"table_schema_registry": "http://r"}}
    topic = world.topic(**settings.get(cause, {}))
    world.link_table()
    if cause == "claim":
        claim(world, is_new=True)
        topic.configure(table="")
        world.link_table()
    world.wait(1)
    world.streams.create("other")
    world.link_table("other")
    assert claim(world).name == "other" and not claim(world).id
    assert claim(world, is_new=True).name == "t"


def test_the_mode_changes_only_with_the_table(topic):
    with pytest.raises(InvalidArgument, match="name of a new table"):
        topic.configure(table_mode="upsert")
    assert topic.configure(table_mode="append").table_mode == "append"
    assert topic.configure(table="", table_mode="upsert").table_mode == "upsert"


@pytest.mark.parametrize(
    "url",
    [
        *("http://me:hunter2@r", "http://r?password=hunter2", "http://r/#hunter2", "ftp://hunter2"),
        *("http://", "http://r\n", "http://r/" + "x" * 500, 7),
    ],
)
def test_a_registry_is_a_plain_url_and_a_refusal_does_not_quote_it(topic, url):
    with pytest.raises(InvalidArgument, match="http or https URL") as refusal:
        topic.configure(table_schema_registry=url)
    assert "hunter2" not in str(refusal.value)
    for good in ("https://registry.example:8081/apis/ccompat/v7/", "http://[::1]:1", ""):
        assert topic.configure(table_schema_registry=good).table_schema_registry == good
