"""Creating topics on their first use, their settings, and their sizes."""

from functools import partial

from kio.schema.errors import ErrorCode

from holdfast import AccessRule
from tests.support.kafka.any_request import ask
from tests.support.kafka.clients import Wire, until_served

_SET, _DELETE, _APPEND, _SUBTRACT = range(4)


def use(wire, name, creates=True):
    response = ask(wire, "Metadata", 12, topics=[{"name": name}], allow_auto_topic_creation=creates)
    return response.topics[0].error_code


def test_only_a_key_that_may_create_a_topic_does_so_by_using_it(gateway, served, library, topic):
    library.delete_topic(topic)
    rules = [AccessRule(["write"]), AccessRule(["manage"], volumes=["other"])]
    others = [library.keys.create(rules=rules), library.keys.create(actions=["read", "write"])]
    manager = library.keys.create(actions=["manage"], topics=[f"{topic}*"])
    cursor = served.admin.audit.page(newest_first=True, limit=1).cursor
    for key in others:
        with Wire(gateway.address, key.id, key.secret) as wire:
            assert use(wire, topic) == ErrorCode.unknown_topic_or_partition
    with Wire(gateway.address, manager.id, manager.secret) as wire:
        assert use(wire, topic, creates=False) == ErrorCode.unknown_topic_or_partition
        assert use(wire, topic) == ErrorCode.none
    assert library.topic(topic).partitions == 1
    keys = {it.id for it in others}
    assert not [it for it in served.admin.audit.page(cursor=cursor).records if it.key in keys]


def alter(wire, topic, name, value, operation=_SET):
    configs = [{"name": name, "value": value, "config_operation": operation}]
    resources = [{"resource_type": 2, "resource_name": topic, "configs": configs}]
    return ask(wire, "IncrementalAlterConfigs", 1, resources=resources).responses[0].error_code


def described(wire, name, kind=2):
    resources = [{"resource_type": kind, "resource_name": name}]
    (result,) = ask(wire, "DescribeConfigs", 4, resources=resources).results
    return {it.name: it.value for it in result.configs}


def test_a_policy_is_appended_and_subtracted(wire, library, topic):
    for operation, value, policy in (
        (_APPEND, "compact", "compact,delete"),
        (_SUBTRACT, "delete", "compact"),
        (_SET, "delete, compact", "compact,delete"),
        (_DELETE, None, "delete"),
    ):
        assert not alter(wire, topic, "cleanup.policy", value, operation)
        assert library.topic(topic).describe().cleanup_policy == policy
    assert alter(wire, topic, "retention.ms", "1", _APPEND) == ErrorCode.invalid_config


def test_settings_are_accepted_and_refused_as_in_kafka(wire, topic):
    for name, value, kept in (
        ("compression.type", "zstd", "zstd"),
        ("retention.bytes", "-5", "-1"),
        ("max.message.bytes", "20971520", "8388608"),
        ("message.format.version", "2.1", "2.1"),
        ("min.cleanable.dirty.ratio", "0.01", "0.01"),
    ):
        assert not alter(wire, topic, name, value)
        assert described(wire, topic)[name] == kept
    for name, value in (
        ("segment.ms", "soon"),
        ("segment.unknown", "1"),
        ("retention.ms", str(2**63)),
        ("min.cleanable.dirty.ratio", "nan"),
        ("message.timestamp.type", "now"),
    ):
        assert alter(wire, topic, name, value) == ErrorCode.invalid_config
    assert described(wire, "1", 4)["log.cleanup.policy"] == "delete"


def test_settings_that_were_stored_without_effect_are_carried_over(wire, library, topic):
    properties = {"delete.retention.ms": "5", "min.compaction.lag.ms": "wrong", "owner": "us"}
    library.topic(topic).configure(properties=properties)
    assert described(wire, topic)["delete.retention.ms"] == "5"
    assert not alter(wire, topic, "cleanup.policy", "compact")
    info = library.topic(topic).describe()
    assert (info.delete_retention_ms, info.min_compaction_lag_ms) == (5, 0)
    assert info.properties == {"owner": "us"}


def test_the_sizes_of_partitions(wire, library, topic):
    library.topic(topic).produce(bytes(1000), partition=1)
    topics = [{"topic": topic, "partitions": [0, 1, 9]}]
    (folder,) = ask(wire, "DescribeLogDirs", 4, topics=topics).results
    sizes = {it.partition_index: it.partition_size for it in folder.topics[0].partitions}
    assert sizes == {0: 0, 1: library.topic(topic).describe().used_bytes}


def test_the_retention_of_offsets_is_listed_only_while_it_is_set(wire, library, topic):
    name = "offsets.retention.minutes"
    assert not alter(wire, topic, name, "10080")
    assert library.topic(topic).describe().offsets_retention_ms == 7 * 86_400_000
    assert described(wire, topic)[name] == "10080"
    assert alter(wire, topic, name, "0") == ErrorCode.invalid_config
    assert not alter(wire, topic, name, None, _DELETE)
    assert name not in described(wire, topic)


def test_the_mode_and_the_registry_of_a_table_outlast_alter_configs(wire, topic):
    mode, registry = "iceberg.table.mode", "iceberg.schema.registry.url"
    assert alter(wire, topic, mode, "merge") == ErrorCode.invalid_config
    assert not alter(wire, topic, mode, "upsert") and not alter(wire, topic, registry, "http://r")
    resources = [{"resource_type": 2, "resource_name": topic, "configs": []}]
    assert not ask(wire, "AlterConfigs", 2, resources=resources).responses[0].error_code
    assert [described(wire, topic)[it] for it in (mode, registry)] == ["upsert", "http://r"]
    resources[0]["configs"] = [{"name": registry, "value": "http://me:hunter2@r/\nx"}]
    (refusal,) = ask(wire, "AlterConfigs", 2, resources=resources).responses
    assert refusal.error_code and "hunter2" not in refusal.error_message


def test_a_table_is_a_setting_that_is_listed_only_while_it_is_set(wire, library, topic):
    name, table = "iceberg.table", f"{library.volume('kafka-lake', create=True).name}.db.events"
    assert alter(wire, topic, name, "events") == ErrorCode.invalid_config
    assert alter(wire, topic, name, "no-volume.db.events") == ErrorCode.invalid_config
    assert not alter(wire, topic, name, table)
    first_key = library.topic(topic).describe().table_progress.access_key
    assert not alter(wire, topic, name, table)
    key_id = library.topic(topic).describe().table_progress.access_key
    assert key_id != first_key
    configs = [
        {"name": name, "value": table},
        {"name": "iceberg.commit.interval.ms", "value": "500"},
    ]
    resources = [{"resource_type": 2, "resource_name": topic, "configs": configs}]
    assert not ask(wire, "AlterConfigs", 2, resources=resources).responses[0].error_code
    info = library.topic(topic).describe()
    assert (info.table, info.table_interval_ms) == (table, 500)
    assert info.table_progress.access_key == key_id and described(wire, topic)[name] == table
    resources[0]["configs"] = [{"name": "retention.ms", "value": "60000"}]
    assert not ask(wire, "AlterConfigs", 2, resources=resources).responses[0].error_code
    info = library.topic(topic).describe()
    assert (info.retention_ms, info.table, info.table_interval_ms) == (60_000, table, 500)
    assert not alter(wire, topic, name, None, _DELETE)
    assert name not in described(wire, topic)


def test_negative_offsets_are_stored_until_their_group_is_deleted(wire, library, topic):
    for offset in (5, -2, -1):
        topics = [
            {"name": topic, "partitions": [{"partition_index": 1, "committed_offset": offset}]}
        ]
        request = {"group_id": topic, "generation_id_or_member_epoch": -1, "topics": topics}
        commit = partial(ask, wire, "OffsetCommit", 7, **request)
        assert not until_served(lambda call=commit: call().topics[0].partitions[0]).error_code
        (listed,) = ask(wire, "OffsetFetch", 7, group_id=topic, topics=None).topics
        assert [it.committed_offset for it in listed.partitions] == [offset]
    assert ask(wire, "DescribeGroups", 5, groups=[topic]).groups[0].group_state == "Empty"
    assert not ask(wire, "DeleteGroups", 2, groups_names=[topic]).results[0].error_code
    assert library.streams.groups(topic) == []
