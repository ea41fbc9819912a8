"""A key permits no more than its maker meant."""

import pytest

import holdfast
from tests.support.volumes.limited_keys import DATA, denied, limited  # noqa: F401


def test_a_prefix_says_whether_it_is_a_folder(client, volume, limited):  # noqa: F811
    for path in ("team/a", "team-secret/a"):
        volume.put(path, b"x")
    for ambiguous in (
        lambda: client.keys.create(prefixes=["team"]),
        lambda: client.keys.create(rules=["read prefix=team"]),
        lambda: client.keys.derive(volume.name, "team"),
    ):
        with pytest.raises(holdfast.InvalidArgument, match=r"write 'team/' .* or 'team\*'"):
            ambiguous()
    denied(lambda: limited(prefixes=["team/"]).volume(volume.name).get("team-secret/a"))
    starting = limited(prefixes=["team*"])
    assert starting.volume(volume.name).get("team-secret/a") == b"x"
    assert starting.keys.list()[0].prefixes == ("team*",)


def test_a_key_for_a_folder_is_told_neither_usage_nor_snapshots(client, volume, limited):  # noqa: F811
    volume.update(quota_bytes=12_345)
    volume.put("other/a", DATA)
    volume.snapshot("before-the-merger")
    cluster = limited(volumes=[volume.name], prefixes=["team/"])
    folder = cluster.volume(volume.name)
    for info in (folder.info(), *cluster.describe_volumes()):
        assert info.hides_usage
        assert (info.used_bytes, info.files, info.snapshots, info.quota_bytes) == (0, 0, 0, 0)
    with pytest.raises(holdfast.QuotaExceeded) as refusal:
        folder.put("team/a", 3 * DATA)
    assert not any(it.isdigit() for it in refusal.value.message)
    reader = limited(prefixes=["team/"], actions=["read", "list"]).volume(volume.name)
    denied(folder.snapshots, reader.snapshots, reader.open_snapshots)
    # The maintenance of a table reads older versions through such handles.
    (handle,) = folder.open_snapshots()
    for call in (lambda: handle.get("team/absent"), lambda: handle.put("team/new", b"")):
        with pytest.raises(holdfast.HoldfastError) as failure:
            call()
        assert "merger" not in failure.value.message
    denied(lambda: cluster.volume(volume.name, quota_bytes=12_345))
    assert "merger" not in handle.name and not handle.exists("team/a")
    whole = limited(volumes=[volume.name], actions=["list"]).volume(volume.name)
    assert (whole.info().used_bytes, len(whole.snapshots())) == (len(DATA), 1)


def test_a_key_that_names_only_groups_covers_only_topics(client, volume, limited):  # noqa: F811
    client.topic(volume.name, create=True)
    cluster = limited(groups=["mine"])
    assert volume.name in cluster.topics() and cluster.volumes() == []
    denied(lambda: cluster.volume(volume.name), lambda: cluster.space("any"))
    client.delete_topic(volume.name)


@pytest.mark.parametrize("more", [[], ["write topic=elsewhere"]])
def test_a_reader_of_a_topic_changes_only_groups_that_it_names(client, volume, limited, more):  # noqa: F811
    client.topic(volume.name, create=True).produce(b"x")
    place = (volume.name, 0)
    client.streams.commit_offsets("billing", {place: 0})
    reader = limited(rules=[f"read topic={volume.name}", *more]).streams
    assert "--group" in reader.commit_offsets("billing", {place: 1})[place].message
    denied(
        lambda: reader.delete_group("billing", volume.name),
        lambda: reader.check_group("billing"),
        lambda: reader.store_membership("billing", b""),
    )
    assert [it.offset for it in reader.committed("billing")] == [0]
    for rule in (f"read topic={volume.name} group=bill*", f"read,write topic={volume.name}"):
        assert not any(limited(rules=[rule]).streams.commit_offsets("billing", {place: 1}).values())
    client.delete_topic(volume.name)
