"""Access keys: their limits hold on metadata nodes, and on data nodes against a modified client."""

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.objects.slices import chunk_key, slice_id_of, write_key
from holdfast_proto import namespace_pb2 as ns
from tests.support.patience import PATIENT
from tests.support.volumes.limited_keys import DATA, denied, limited

__all__ = ["limited"]


def test_a_key_is_confined_to_its_volumes_and_prefixes(client, volume, volume_name, limited):
    other = client.volume(volume_name(), create=True)
    volume.batch.put({"team/a": DATA, "team": b"a file", "teamwork": b"", "secret": DATA})
    other.put("team/a", DATA)
    volume.symlink("../secret", "team/link")
    volume.snapshot("s")
    cluster = limited(volumes=[volume.name], prefixes=["team/"])
    mine = cluster.volume(volume.name)
    assert cluster.volumes() == [volume.name] and cluster.tenant == client.tenant
    assert mine.get("team/a") == cluster.volume(f"{volume.name}@s").get("team/a") == DATA
    assert mine.stat("team").is_dir
    mine.put("team/b", DATA)
    denied(
        lambda: mine.get("secret"),
        lambda: mine.get("team/link"),
        lambda: mine.stat("teamwork"),
        mine.list,
        lambda: mine.put("elsewhere", DATA),
        lambda: mine.copy("secret", "team/c"),
        lambda: mine.copy("team/a", "team/c", source_volume=other),
        lambda: mine.link("secret", "team/c"),
        lambda: mine.rename("secret", "team/c"),
        lambda: mine.rename("team/a", "out"),
        lambda: mine.create_upload("out"),
        lambda: mine.snapshot("t"),
        lambda: mine.clone(volume_name()),
        lambda: mine.rollback("s"),
        lambda: cluster.delete_volume(volume.name, force=True),
        lambda: cluster.volume(other.name),
        lambda: cluster.volume("no-such-volume"),
        lambda: cluster.space("kv", block_bytes=64, create=True),
        cluster.keys.create,
    )
    assert [entry.path for entry in mine.list("team")] == ["team/a", "team/b", "team/link"]
    position = volume.info().position
    volume.rename("secret", "team/in")
    volume.rename("team/b", "out")
    volume.delete("teamwork")
    assert [(c.kind, c.path, c.source) for c in mine.changes(position)] == [
        ("rename", "team/in", ""),
        ("delete", "team/b", ""),
    ]


def test_each_action_permits_only_itself(volume, volume_name, limited):
    volume.put("f", DATA)
    calls = {
        "read": lambda mine: mine.get("f"),
        "list": lambda mine: mine.list(),
        "write": lambda mine: mine.put("g", DATA),
        "delete": lambda mine: mine.delete("g"),
        "manage": lambda mine: mine.snapshot("s"),
    }
    for action, call in calls.items():
        mine = limited(actions=[action]).volume(volume.name)
        call(mine)
        denied(*(lambda c=c, mine=mine: c(mine) for c in calls.values() if c is not call))


def test_another_tenant_cannot_reach_a_volume_by_its_id(flash_cluster, volume):
    volume.put("f", DATA)
    key = flash_cluster.admin.create_tenant("stranger").api_key
    with holdfast.connect(flash_cluster.address, tenant="*", key=key, timeouts=PATIENT) as stranger:
        stolen = holdfast.Volume(stranger._namespace(), volume._record)
        for call in (lambda: stolen.get("f"), lambda: stolen.delete("f"), stolen.info):
            with pytest.raises(holdfast.NotFound):
                call()
        with pytest.raises(holdfast.NotFound):
            stolen.allocate(4096)


def test_a_modified_client_cannot_damage_or_adopt_chunks(client, volume, limited):
    volume.put("theirs", DATA)
    (extent,) = volume._reader.open("theirs").extents
    number, keys = volume._record.spaces[extent.size_class], [chunk_key(extent.slice_id, 0)]
    for cluster in (client, limited(), limited(actions=["read"])):
        space = cluster._namespace().space(number)
        assert space.delete(keys).deleted == 0
        with pytest.raises(ValueError, match="takes write keys"):
            space.put(keys, space.register(bytearray(4096)).blocks())
    assert space.put([bytes(16)], space.register(bytearray(4096)).blocks()).kept == 0
    writer = limited(actions=["write"])._namespace()
    space = writer.space(number)
    assert space.get(keys, space.register(bytearray(4096)).blocks()).hits == 0
    adopt = ns.WriteOperation(kind=ns.WriteOperation.PUT, volume=volume._id, path="mine")
    adopt.pieces.add(slice=extent.slice_id, length=4096)
    with pytest.raises(holdfast.Expired):
        writer.write(adopt)
    denied(lambda: limited(spaces=["kv"])._namespace().space(number))
    assert volume.get("theirs") == DATA and client.spaces().count("volumes/4096") == 0


def test_only_the_write_key_puts_a_chunk_that_its_owners_lack(client, volume, limited):
    allocate = ns.WriteOperation(kind=ns.WriteOperation.ALLOCATE, volume=volume._id)
    allocate.shapes.add(size_class=0, chunks=1)
    (secret,) = client._namespace().write(allocate).slices
    slice_id, number = slice_id_of(secret), volume._record.spaces[0]
    keys, buffer = [chunk_key(slice_id, 0)], bytearray(4096)
    theirs, mine = limited()._namespace().space(number), client._namespace().space(number)
    theirs.put([slice_id, write_key(slice_id[:15], 0)], theirs.register(bytes(8192)).blocks())
    assert theirs.match(keys) == 0
    assert mine.put([write_key(secret, 0)], mine.register(DATA).blocks()).kept == 1
    assert mine.put([write_key(secret, 0)], mine.register(DATA).blocks()).kept == 1
    assert mine.put([write_key(secret, 0)], mine.register(buffer).blocks()).kept == 0
    assert theirs.get(keys, theirs.register(buffer).blocks()).all_hit and buffer == DATA


def test_a_key_for_spaces(client, volume, limited):
    for name in ("model-a", "private"):
        space = client.space(name, block_bytes=4096, create=True)
        space.put([b"k"], space.register(DATA).blocks())
    cluster = limited(spaces=["model-*"], actions=["read"])
    mine, buffer = cluster.space("model-a"), bytearray(4096)
    assert mine.get([b"k"], mine.register(buffer).blocks()).all_hit and buffer == DATA
    assert mine.put([b"new"], mine.register(DATA).blocks()).kept == mine.delete([b"k"]).deleted == 0
    assert cluster.spaces() == ["model-a"] and cluster.volumes() == []
    denied(
        lambda: cluster.space("private"),
        lambda: cluster._namespace().space(space.number),
        lambda: cluster.delete_space("model-a"),
        lambda: cluster.volume(volume.name),
    )


@pytest.mark.parametrize(
    ("scope", "cause"),
    [
        ({"actions": ["fly"]}, "'fly' is not known"),
        ({"volumes": []}, "is empty"),
        ({"prefixes": [""]}, "prefix is empty"),
        ({"volumes": ["a/b"]}, "not valid"),
        ({"expires_in": 0}, "above 0"),
    ],
)
def test_a_bad_scope_is_refused(client, scope, cause):
    with pytest.raises(holdfast.InvalidArgument, match=cause):
        client.keys.create(**scope)


def test_revoked_and_expired_keys_stop_working_and_secrets_are_not_stored(collecting_cluster):
    def connect(token):
        return holdfast.connect(collecting_cluster.address, key=token, timeouts=PATIENT)

    def is_refused(call):
        try:
            return not call()
        except holdfast.Unauthenticated:
            return True

    with collecting_cluster.connect(timeouts=PATIENT) as owner:
        owner.volume("revocation", create=True)
        space = owner.space("revocation", block_bytes=64, create=True)
        space.put([b"k"], space.register(bytes(64)).blocks())
        key, brief = owner.keys.create(description="ci"), owner.keys.create(expires_in=0.5)
        assert {(each.id, each.secret) for each in owner.keys.list()} >= {(key.id, "")}
        with connect(key.token) as cluster:
            volume, mine = cluster.volume("revocation"), cluster.space("revocation")
            cluster._live().watch.stop()  # a modified client would go on with its old tickets
            assert mine.match([b"k"]) == 1
            owner.keys.revoke(key.id)
            assert is_refused(lambda: volume.put("a", b"")) and is_refused(lambda: volume.stat(""))
            wait_for(
                "the ticket's end", lambda: is_refused(lambda: mine.match([b"k"], deadline=2)), 90
            )
    with connect(brief.token) as cluster:
        wait_for("the expiry", lambda: is_refused(cluster.volumes), 30)
    for token in (brief.token, key.token[:-1] + "?"):
        with connect(token) as cluster, pytest.raises(holdfast.Unauthenticated):
            cluster.volumes()
    assert key.secret not in repr(key)
    for path in collecting_cluster.directory.glob("meta-*/**/*"):
        if path.is_file() and path.stat().st_size < 200 << 20:
            assert key.secret.encode() not in path.read_bytes(), path
