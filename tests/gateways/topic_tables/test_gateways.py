"""Gateways write the tables by themselves, with the rights of the key that asked for them."""

import pyarrow as pa
import pytest

import holdfast
from holdfast import Record
from holdfast.errors import InvalidArgument, PermissionDenied
from holdfast.local_cluster.waiting import wait_for
from tests.support.patience import PATIENT
from tests.support.sql.serving import rows, running_gateway
from tests.support.streams.tables import WAIT_S, TopicTable

ALL = ["read", "list", "write", "delete", "manage"]


@pytest.fixture(scope="module")
def cluster(collecting_cluster):
    with (
        running_gateway(collecting_cluster),
        running_gateway(collecting_cluster),
        collecting_cluster.connect(timeouts=PATIENT) as opened,
    ):
        yield opened
        for name in opened.topics():
            opened.delete_topic(name)


def key_ids(cluster):
    return {it.id for it in cluster.keys.list()}


def connect(running, key):
    return holdfast.connect(running.address, key=key.token, timeouts=PATIENT)


def test_old_and_new_records_reach_the_table_once(cluster, new_name):
    pair = TopicTable(cluster, new_name(), partitions=2, table="")
    pair.produce({"n": 0})
    assert pair.topic.configure(table=pair.name).table_progress.lag_records == 1
    for n in range(1, 200):
        pair.produce({"n": n}, partition=n % 2)
    pair.catch_up()
    found = rows(cluster.sql(f'SELECT n FROM "{pair.topic.name}".db.events ORDER BY n'))
    assert found == [(n,) for n in range(200)]
    key_id = pair.progress().access_key
    assert pair.progress() == holdfast.TableProgress(key_id, 0, 0, 0, "")
    assert key_id in key_ids(cluster)
    assert pair.topic.configure(table="").table_progress is None
    assert key_id not in key_ids(cluster)


def test_it_stops_with_its_key_and_continues_with_another(collecting_cluster, cluster, new_name):
    pair = TopicTable(cluster, name := new_name(), table="", retention_ms=-1)
    key = cluster.keys.create(topics=[name], volumes=[name], actions=ALL)
    with connect(collecting_cluster, key) as limited:
        limited.topic(name).configure(table=pair.name)
    pair.produce({"n": 1})
    pair.catch_up()
    cluster.keys.revoke(key.id)
    pair.produce({"n": 2})
    assert "revoked" in pair.problem()
    assert pair.fields() == [{"n": 1}] and pair.progress().lag_records == 1
    pair.topic.configure(table=pair.name)
    pair.catch_up()
    assert pair.fields() == [{"n": 1}, {"n": 2}] and not pair.progress().problem


def test_a_key_gets_no_table_that_it_could_not_write(collecting_cluster, cluster, new_name):
    pair = TopicTable(cluster, name := new_name(), table="")
    cluster.volume("elsewhere", create=True)
    for scope, table in [
        ({"volumes": [name], "actions": ALL}, "elsewhere.db.events"),
        ({"volumes": [name], "actions": ALL, "prefixes": ["other/"]}, pair.name),
        ({"volumes": [name], "actions": ["manage", "read", "list"]}, pair.name),
        ({"volumes": [name], "actions": ["manage", "list", "write"]}, pair.name),
        ({"volumes": [name], "actions": ALL[:4]}, pair.name),
    ]:
        key, before = cluster.keys.create(topics=[name], **scope), key_ids(cluster)
        with connect(collecting_cluster, key) as limited, pytest.raises(PermissionDenied):
            limited.topic(name).configure(table=table)
        assert key_ids(cluster) == before and not pair.topic.describe().table


def test_a_key_with_a_prefix_writes_only_there(collecting_cluster, cluster, new_name):
    pair = TopicTable(cluster, name := new_name(), table="")
    key = cluster.keys.create(topics=[name], volumes=[name], prefixes=["db/"], actions=ALL)
    with connect(collecting_cluster, key) as limited:
        own = limited.topic(name).configure(table=pair.name).table_progress.access_key
    pair.produce({"n": 1})
    pair.catch_up()
    (of_topic, of_volume) = next(it for it in cluster.keys.list() if it.id == own).rules
    assert (of_topic.topics, of_topic.actions) == ((name,), ("read",))
    assert of_volume.prefixes == ("db/",) and "manage" not in of_volume.actions


def test_a_table_cannot_lead_its_writer_out_of_its_namespace(cluster, new_name):
    pair = TopicTable(cluster, name := new_name(), table="")
    pair.declare(pa.schema([("n", pa.int64())]), properties={"write.data.path": f"s3://{name}/hr"})
    pair.produce({"n": 1})
    pair.topic.configure(table=pair.name)
    assert "may not write 'hr/" in pair.problem() and not pair.warehouse.volume.exists("hr")
    pair.topic.configure(table=f"{name}.outer.inner.events")
    pair.catch_up()
    assert pair.warehouse.load_table("outer.inner.events").scan().count() == 1


def test_a_refused_setting_leaves_nothing(cluster):
    cluster.volume("refusals", create=True)
    before = key_ids(cluster)
    for table in ("events", "db.events", "refusals.a/b.c", "refusals..c", 7):
        with pytest.raises(InvalidArgument, match="table"):
            cluster.topic("refused", create=True, table=table)
    with pytest.raises(InvalidArgument, match=r"volume 'no\.such'"):
        cluster.topic("refused", create=True, table='"no.such".db.events')
    with pytest.raises(holdfast.HoldfastError, match="mirror:3 needs"):
        cluster.topic("refused", create=True, table="refusals.db.t", redundancy="mirror:3")
    assert key_ids(cluster) == before and "refused" not in cluster.topics()


def stopped(cluster, name, **settings):
    """Returns a table whose key is revoked, with two records of one key that it lacks."""
    pair = TopicTable(cluster, name, **settings)
    cluster.keys.revoke(pair.progress().access_key)
    for n in (1, 2):
        pair.topic.produce_many([Record(b'{"n": %d}' % n, b"key")])
    return pair


def test_retention_and_compaction_wait_for_the_table_up_to_the_hold(cluster, new_name):
    policies = [
        {"retention_ms": 1},
        {"retention_bytes": 0},
        {"cleanup_policy": "compact", "min_cleanable_dirty_ratio": 0},
    ]
    held = [stopped(cluster, new_name(), **it) for it in policies]
    late = [stopped(cluster, new_name(), table_hold_ms=1500, **it) for it in policies]

    def has_first(pair):
        return any(it.offset == 0 for it in pair.topic.read(0))

    wait_for("the end of the hold", lambda: not any(map(has_first, late)), WAIT_S)
    assert late[0].progress().missed_records > 0
    for pair in held:
        assert has_first(pair)
        pair.topic.configure(table=pair.name)
    wait_for("the release", lambda: not any(map(has_first, held)), WAIT_S)
    for pair in held:
        assert pair.fields() == [{"n": 1}, {"n": 2}] and not pair.progress().missed_records
