"""Triggers: which events they publish, and that none is lost, repeated or leaked."""

import contextlib
import json

import pytest
from cloudevents.core.bindings.kafka import KafkaMessage, from_kafka_event

import holdfast
from holdfast_cli.exit_codes import ExitCode
from holdfast_kvstore.objects.access import Action
from tests.support.client.workers import published, summary, trigger_state, until
from tests.support.patience import PATIENT
from tests.support.s3.clients import Bucket, Signer, boto, fails, send

pytestmark = pytest.mark.process


def test_only_the_holder_of_a_key_can_send_a_hop_count_through_s3(served, library, name):
    library.triggers.create(name, volume=name, topic=name)
    key, url = library.keys.create(actions=["write"]), f"http://{served.gateway_address('s3')}"
    with contextlib.closing(boto(url, key, signature_version="s3v4")) as s3:
        presigned = s3.generate_presigned_url("put_object", {"Bucket": name, "Key": "presigned"})
    assert send("PUT", presigned, b"", {"holdfast-hops": "99"}).status == 200
    for hops, status in (("7", 200), ("-1", 400), ("9" * 12, 200)):
        reply = Signer(key).send("PUT", f"{url}/{name}/{hops}", b"", {"holdfast-hops": hops})
        assert reply.status == status
    found = {event["subject"]: event["hops"] for event in published(library, name)}
    assert found == {"presigned": 0, "7": 7, "9" * 12: 2**31 - 1}


def test_events_are_cloud_events_keyed_by_path(library, name, volume):
    volume.put("before", b"")
    library.triggers.create(name, topic=name, volume=name)
    entry = volume.put('a/ü "x"\n', b"four")
    published(library, name)
    (record,) = library.topic(name).read(0)
    event = from_kafka_event(KafkaMessage(dict(record.headers), record.key, record.value))
    assert record.key.decode() == event.get_subject() == entry.path
    assert event.get_type() == "holdfast.put"
    assert event.get_data() == {
        "volume": name,
        "path": entry.path,
        "etag": entry.etag,
        "size": 4,
        "position": 2,
    }
    actions = [it.action for it in library.audit.records() if it.target == f"name={name}"]
    assert "PutTrigger" in actions


def test_renames_deletes_and_rollbacks_reach_a_filtered_trigger(library, name, volume):
    library.triggers.create(name, topic=name, volume=name, prefix="in/docs/", suffix=".txt")
    seen = 0

    def news():
        nonlocal seen
        events, start = summary(library, name), seen
        seen = len(events)
        return events[start:]

    for path in ("tmp/docs/a.txt", "tmp/docs/b.bin", "tmp/docs/c/d.txt", "tmp/e.txt"):
        volume.put(path, b"x")
    assert news() == []
    volume.rename("tmp", "in")
    assert news() == [("put", "in/docs/a.txt"), ("put", "in/docs/c/d.txt")]
    volume.snapshot("one")
    volume.append("in/docs/a.txt", b"y")
    volume.rename("in/e.txt", "in/docs/e.txt")
    volume.rename("in/docs/a.txt", "secret.txt")
    volume.delete("in/docs/c", recursive=True)
    volume.delete("in", recursive=True)
    assert news() == [
        *[("write", "in/docs/a.txt"), ("put", "in/docs/e.txt"), ("delete", "in/docs/a.txt")],
        *[("delete", "in/docs/c/"), ("delete", "in/docs/")],
    ]
    volume.rollback("one")
    assert news() == [
        ("rollback", "in/docs/"),
        ("put", "in/docs/a.txt"),
        ("put", "in/docs/c/d.txt"),
    ]
    assert "secret" not in json.dumps(published(library, name))


def test_a_backfill_takes_many_steps_and_misses_nothing(library, name, volume):
    library.topic(name).configure(partitions=3, max_batch_bytes=4096)
    paths = [f"{number % 7}/{number:0200}" for number in range(700)]
    volume.batch.put(dict.fromkeys(paths, b""))
    library.triggers.create(name, topic=name, volume=name, kinds=["put"], backfill=True)
    events = published(library, name)
    assert sorted(it["subject"] for it in events) == sorted(paths)
    assert len({it["id"] for it in events}) == len(paths)


def test_a_stopped_trigger_loses_nothing_even_if_its_volume_is_deleted(library, name, volume):
    library.triggers.create(name, topic=name, volume=name)
    library.delete_topic(name)
    for number in range(20):  # The volume keeps only 5 changes for other readers.
        volume.put(str(number), b"")
    state = trigger_state(library, name)
    assert state.backlog == 20 and "does not exist" in state.problem
    library.delete_volume(name, force=True)
    library.volume(name, create=True).put("of the new volume", b"")
    library.topic(name, create=True)
    until("the trigger's end", lambda: trigger_state(library, name) is None)
    assert summary(library, name) == [("put", str(number)) for number in range(20)]


def test_the_log_is_released_once_the_trigger_has_caught_up(library, name, volume):
    library.triggers.create(name, topic=name, volume=name, suffix=".none")
    volume.batch.put({str(number): b"" for number in range(20)})
    assert published(library, name) == []
    assert len(list(volume.changes())) == 5


def test_a_trigger_has_the_rights_of_its_key_and_stops_with_it(served, library, name, volume):
    scope = {"volumes": [name], "prefixes": ["pub/"], "topics": [name]}
    key, peer_key = library.keys.create(**scope), library.keys.create(**scope)
    library.topic(f"{name}-other", create=True)
    library.triggers.create("wide", topic=name, volume=name, suffix=".none")
    with (
        holdfast.connect(served.address, key=key.token, timeouts=PATIENT) as own,
        holdfast.connect(served.address, key=peer_key.token, timeouts=PATIENT) as peer,
    ):
        allowed = {"topic": name, "volume": name, "prefix": "pub/"}
        for wider in ({"prefix": "pub"}, {"topic": f"{name}-other"}, {"volume": "other"}):
            with pytest.raises(holdfast.PermissionDenied):
                own.triggers.create(name, **allowed | wider)
        own.triggers.create(name, **allowed)
        assert [it.name for it in peer.triggers.list()] == [name]
        for refused in (
            lambda: own.triggers.delete("wide"),
            lambda: own.triggers.create("wide", **allowed, replace=True),
            lambda: peer.triggers.delete(name),
        ):
            with pytest.raises(holdfast.PermissionDenied):
                refused()
        library.keys.revoke(key.id)
        volume.put("pub/later", b"")
        state = trigger_state(library, name)
        assert "revoked" in state.problem and state.backlog == 1
        assert peer.triggers.create(name, **allowed, replace=True).access_key == peer_key.id
    assert summary(library, name) == [("put", "pub/later")]


def test_a_schedule_ticks_and_the_commands_manage_triggers(library, name, run):
    run("trigger", "create", name, "--topic", name, "--schedule", "1s")
    until("two ticks", lambda: trigger_state(library, name).events >= 2)
    assert {it["type"] for it in published(library, name)} == {"holdfast.schedule"}
    run("trigger", "create", name, "--topic", name, "--schedule", "0 3 29 2 *", "--replace")
    assert trigger_state(library, name).due_at_ms % 86_400_000 == 3 * 3_600_000
    assert "schedule 0 3 29 2 *" in run("trigger", "list").stdout
    for words, status, text in (
        (["--schedule", "61 * * * *"], 2, "bad minute"),
        (["--schedule", "5ms"], 2, "1s to 366d"),
        ([], 2, "either a volume or a schedule"),
        (["--volume", name, "--kinds", "rename"], 2, "a delete and a put"),
        (["--volume", "absent"], 3, "does not exist"),
    ):
        assert text in run("trigger", "create", "b", "--topic", name, *words, expect=status).stderr
    run("trigger", "delete", name, "--yes")
    assert json.loads(run("trigger", "list", "--json").stdout) == []


def test_s3_notification_settings_are_triggers(served, library, name):
    key = library.keys.create(actions=list(Action))
    rule = {"Id": "<1>", "TopicArn": f"arn:aws:sns:us-east-1::{name}"}
    rule["Events"] = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]
    rule["Filter"] = {"Key": {"FilterRules": [{"Name": "suffix", "Value": ".jpg"}]}}
    library.triggers.create("own", topic=name, volume=name, suffix=".none", description="[1]")
    with contextlib.closing(boto(f"http://{served.gateway_address('s3')}", key)) as s3:
        bucket = Bucket(s3, name)

        def configure(*rules):
            settings = {"TopicConfigurations": list(rules)}
            bucket.put_bucket_notification_configuration(NotificationConfiguration=settings)

        configure(rule)
        with fails("InvalidArgument", "destination"):
            configure(rule | {"TopicArn": "arn:aws:sns:us-east-1::absent"})
        with fails("NotImplemented"):
            configure(rule | {"Events": ["s3:ObjectRestore:*"]})
        assert bucket.get_bucket_notification_configuration()["TopicConfigurations"] == [rule]
        bucket.put("a.png")
        bucket.put("a.jpg")
        bucket.delete_object(Key="a.jpg")
        until("the events", lambda: len(published(library, name)) == 2)
        assert summary(library, name) == [("put", "a.jpg"), ("delete", "a.jpg")]
        configure()
        assert "TopicConfigurations" not in bucket.get_bucket_notification_configuration()
    assert [it.name for it in library.triggers.list()] == ["own"]


def test_a_worker_explains_that_it_needs_a_kafka_gateway(run, tmp_path):
    (tmp_path / "pipeline.py").touch()
    done = run("function", "run", str(tmp_path / "pipeline.py"), expect=ExitCode.UNAVAILABLE)
    assert "holdfast up --serve kafka" in done.stderr


@pytest.mark.full
def test_each_change_is_published_once_while_leaders_are_killed():
    layout = holdfast.LocalLayout(metadata_nodes=3, arena_mib=64, flash_mib=256)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        volume = cluster.volume("v", create=True, changes_kept=1)
        cluster.topic("t", create=True)
        cluster.triggers.create("t", topic="t", volume="v")
        for turn in range(3):
            leader = local.leader()
            volume.batch.put({f"{turn}/{number}": b"" for number in range(2000)})
            leader.kill()
            leader.start()
            local.wait_for_members()
        assert [it["data"]["position"] for it in published(cluster, "t")] == [*range(1, 6001)]
