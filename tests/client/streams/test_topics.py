"""Topics through the public API, on real daemons."""

import json
import random
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

import holdfast
from holdfast import Record
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from tests.support.source_files import ROOT
from tests.support.streams.batches import batch, reasons, values

MIB = 1 << 20


def test_the_life_of_a_topic(client, new_topic):
    topic = new_topic(partitions=2, properties={"a": "1", "b": "2"})
    assert topic.name in client.topics()
    assert client.topic(topic.name, create=True).partitions == 2
    with pytest.raises(holdfast.AlreadyExists):
        client.topic(topic.name, create=True, exist_ok=False)
    with pytest.raises(holdfast.InvalidArgument, match="partitions is 1"):
        topic.configure(partitions=1)
    info = topic.configure(partitions=3, retention_ms=-1, properties={"a": ""})
    assert (info.partitions, info.retention_ms, info.properties) == (3, -1, {"b": "2"})
    record = Record(b"v" * 50_000, b"k", (("h", b"1"),), 7, 2, 0)
    assert topic.produce_many([record]) == [(2, 0)]
    assert list(topic.read(2)) == [record]
    client.delete_topic(topic.name)
    with pytest.raises(holdfast.NotFound, match="does not exist"):
        topic.produce("late")
    again = client.topic(topic.name, create=True)
    assert again.produce(b"w" * 50_000) == (0, 0) and again.describe().id != info.id
    for name in ("", "a b", "..", "x" * 250, None):
        with pytest.raises(holdfast.InvalidArgument, match="topic name"):
            client.topic(name, create=True)


def test_records_of_the_wrong_form_are_refused_before_any_is_appended(new_topic):
    topic = new_topic()
    for wrong in (b"bare", Record(7), Record(b"", headers=["abc"]), Record(b"", timestamp_ms=-1)):
        with pytest.raises(holdfast.InvalidArgument):
            topic.produce_many([Record(b"fine"), wrong])
    topic.produce("ü", headers={"id": "1"})
    assert [(it.value, it.headers) for it in topic.read(0)] == [("ü".encode(), (("id", b"1"),))]


def test_one_append_spans_topics_and_each_item_has_its_own_result(client, new_topic):
    first, second = new_topic(partitions=8), new_topic(max_batch_bytes=1000)
    data = [random.Random(seed).randbytes(700_000) for seed in range(16)]
    items = [(first.name, number % 8, batch(each)) for number, each in enumerate(data)]
    items += [
        (second.name, 0, batch(b"a", b"b")),
        (second.name, 0, batch(bytes(1000))),
        (second.name, 1, batch(b"x")),
        ("absent", 0, batch(b"x")),
        (second.name, 0, batch(b"x")[:-1]),
        (second.name, 0, batch(b"c")),
    ]
    assert reasons(client.streams.append(items)) == [
        *[0] * 8, *[1] * 8, 0, "batch_too_large", "no_partition", "no_topic", "corrupt_batch", 2
    ]  # fmt: skip
    wanted = [(first.name, number, 0, 2 * MIB) for number in range(8)]
    for number, fetched in enumerate(client.streams.fetch(wanted)):
        assert values(holdfast.decode_batches(fetched.data)) == data[number::8]
    assert values(second.read(0)) == [b"a", b"b", b"c"]


def test_a_fetch_keeps_to_its_limits_but_always_makes_progress(client, new_topic):
    name, one = new_topic(partitions=2).name, batch(bytes(10_000), b"")
    client.streams.append([(name, partition, one) for partition in (0, 1) for _ in range(5)])

    def next_offsets(offset, each, total):
        wanted = [(name, partition, offset, each) for partition in (0, 1)]
        return [it.next_offset for it in client.streams.fetch(wanted, max_bytes=total)]

    assert next_offsets(0, 1, 1) == [2, 0]
    assert next_offsets(3, 2 * len(one), MIB) == [6, 6]
    assert next_offsets(0, MIB, 7 * len(one)) == [10, 4]
    assert next_offsets(10, MIB, MIB) == [10, 10]
    refused = client.streams.fetch([(name, 0, 11, 1), (name, 0, -1, 1), (name, 2, 0, 1)], wait_s=60)
    assert reasons(refused) == ["offset_out_of_range", "offset_out_of_range", "no_partition"]


def test_a_waiting_consumer_gets_what_another_client_appends(flash_cluster, new_topic):
    topic = new_topic(partitions=3)
    topic.produce("old")
    consumer = topic.consumer(start="latest")
    assert consumer.poll(0.05) == []
    with ThreadPoolExecutor() as pool, flash_cluster.connect() as other:
        waiting = pool.submit(consumer.poll, 100)
        wait_for("the append", lambda: other.topic(topic.name).produce("new"), 60)
        assert values(waiting.result()) == [b"new"]


def test_groups_continue_where_they_committed_and_show_their_lag(client, new_topic):
    topic, streams = new_topic(partitions=2), client.streams
    group = f"group of {topic.name}"
    topic.produce_many(Record(b"%d" % number, partition=0) for number in range(10))
    consumer = topic.consumer(group=group)
    assert next(record for record in consumer if record.offset == 3).value == b"3"
    consumer.commit()
    assert [(it.offset, it.lag) for it in streams.committed(group)] == [(4, 6), (0, 0)]
    assert values(topic.consumer(group=group).poll(max_records=2)) == [b"4", b"5"]
    assert topic.delete_records(0, 8) == 8 and streams.committed(group)[0].lag == 2
    with pytest.raises(holdfast.FailedPrecondition, match="deleted before they were read"):
        (consumer := topic.consumer(group=group)).poll()
    consumer.skip_missed()
    assert values(consumer.poll()) == values(topic.read(0)) == [b"8", b"9"]
    with pytest.raises(holdfast.FailedPrecondition):
        next(topic.read(0, start=7))
    offsets = {(topic.name, 0): (9, "note"), (topic.name, 1): (1, "x" * 5000), (topic.name, 2): 1}
    failed = streams.commit_offsets(group, offsets)
    assert reasons(failed.values()) == ["metadata_too_large", "no_partition"]
    streams.delete_group(group, topic.name, [1])
    assert [(it.offset, it.metadata) for it in streams.committed(group)] == [(9, "note")]
    assert streams.groups(topic.name) == [group] and group in streams.groups()
    streams.delete_group(group)
    assert streams.groups(topic.name) == []
    with pytest.raises(holdfast.NotFound):
        streams.delete_group(group)


def test_topics_count_against_the_quota_and_keep_their_tenant(flash_cluster):
    admin = flash_cluster.admin
    key = admin.create_tenant("streaming").api_key
    admin.set_volume_quota("streaming", quota_bytes=100_000)
    timeouts = holdfast.Timeouts(metadata_s=60)
    with holdfast.connect(
        flash_cluster.address, tenant="streaming", key=key, timeouts=timeouts
    ) as cluster:
        topic = cluster.topic("events", create=True)
        topic.produce(bytes(90_000))
        for nbytes in (12_000, 50_000):
            with pytest.raises(holdfast.QuotaExceeded):
                topic.produce(bytes(nbytes))
        with pytest.raises(holdfast.FailedPrecondition, match="still has 1 topics"):
            admin.delete_tenant("streaming")
        topic.delete_records(0)
        wait_for("retention", lambda: cluster.describe_tenant().volumes.used_bytes == 0, 60)
        topic.produce(bytes(50_000))
        cluster.delete_topic("events")
        assert cluster.describe_tenant().volumes.used_bytes == 0
    admin.delete_tenant("streaming")


def test_the_commands(run, client):
    run("topic", "create", "lines", "--partitions", "2", "--retention", "12h")
    run("topic", "create", "lines", expect=ExitCode.FAILED)
    run("topic", "update", "lines", "--retention-size", "1GiB")
    assert "lines\t2\t0 B\t12h, 1.0 GiB\t" in run("topic", "list").stdout
    text = "\ufeffa:1\r\na:\r\na:drei ü"
    assert (
        "3 records" in run("topic", "produce", "lines", "--key-separator", ":", stdin=text).stderr
    )
    assert run("topic", "consume", "lines").stdout == "1\n\ndrei ü\n"
    first = json.loads(
        run("topic", "consume", "lines", "--group", "g", "--count", "1", "--json").stdout
    )
    assert (first["key"], first["value"], first["offset"]) == ("a", "1", 0)
    assert f"g\t{first['partition']}\t1\t2\n" in run("topic", "describe", "lines").stdout
    assert run("topic", "consume", "lines", "--group", "g").stdout == "\ndrei ü\n"
    run("topic", "delete-group", "lines", "g")
    assert json.loads(run("topic", "describe", "lines", "--json").stdout)["offsets"] == []
    key = json.loads(run("key", "create", "--topic", "li*", "--group", "g", "--json").stdout)
    assert f"{key['id']}\tread,list,write,delete\t-\t-\t-\tli*\tg\t" in run("key", "list").stdout
    run("topic", "delete", "lines", "--yes")
    assert "lines" not in client.topics()


def test_the_lag_of_a_table_in_the_commands(run, client):
    client.volume("tabled", create=True)
    run("topic", "create", "tabled", "--table", "tabled.db.t", "--table-interval", "1m")
    assert "\ttabled.db.t\tnone\n" in run("topic", "list").stdout
    run("topic", "produce", "tabled", stdin="a\nb\nc\n")
    client.topic("tabled").delete_records(0, 1)
    run("topic", "update", "tabled", "--table-hold", "unlimited")
    listed = run("topic", "list").stdout
    assert "\ttabled.db.t\t2 records, " in listed and "has missed 1 record" in listed
    assert "table_interval_ms: 60000" in run("topic", "describe", "tabled").stdout
    assert "tabled.db.t" not in run("topic", "update", "tabled", "--table", "").stdout
    run("topic", "delete", "tabled", "--yes")


def test_the_python_of_the_guide(client, monkeypatch, capsys):
    monkeypatch.setattr(holdfast, "connect", lambda: client)
    guide = (ROOT / "docs/guides/streams.md").read_text().partition("## Retention")[0]
    exec("\n".join(re.findall(r"```python\n(.*?)```", guide, re.DOTALL)), {})  # noqa: S102
    *records, lag, first, last = capsys.readouterr().out.splitlines()
    assert (len(records), lag, first) == (1001, "0", "b'home'") and "b'once'" in last


def test_large_batches_that_share_chunks_are_fetched_whole(client, new_topic):
    topic = new_topic(partitions=4)
    written = [random.Random(number).randbytes(700_001) for number in range(3)]
    client.streams.append([(topic.name, at, batch(it)) for at, it in enumerate(written)])
    *found, empty, missing = client.streams.fetch([(topic.name, at, 0, 1) for at in (2, 3, 4)])
    assert not empty.data and isinstance(missing, holdfast.NotFound)
    found += client.streams.fetch([(topic.name, at, 0, 1 << 20) for at in range(3)])
    read = [value for it in found for value in values(holdfast.decode_batches(it.data))]
    assert read == [written[2], *written]


def test_a_read_from_the_oldest_record_outlasts_a_deletion_before_its_first_fetch(
    new_topic, monkeypatch
):
    topic = new_topic()
    topic.produce_many(Record(b"%d" % number, partition=0) for number in range(3))
    outdated = topic.describe()
    topic.delete_records(0, 2)
    monkeypatch.setattr(type(topic), "describe", lambda _: outdated)
    assert values(topic.read(0)) == [b"2"]
