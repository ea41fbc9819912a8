"""Clones expire, but never with unmerged work unless their owner asks, and never while in use."""

import json

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from holdfast_metanode.state.namespace import catalog, clones
from holdfast_metanode.state.namespace.diff_reads import state_name
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from tests.support.metanode import backups
from tests.support.patience import PATIENT
from tests.support.volumes.limited_keys import denied, limited

__all__ = ["limited"]
SOON_S = 0.001


@pytest.mark.process
def test_the_cluster_deletes_only_what_may_go(daemons):
    layout = holdfast.LocalLayout(data_nodes=1, arena_mib=32, flash_mib=256, gc_grace_s=1)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        origin = cluster.volume("project", create=True)
        names = ("merged", "unmerged", "abandoned", "forked", "mounted", "spared", "capped")
        made = {name: origin.clone(name, quota_files=9) for name in names}
        for name in ("merged", "unmerged", "abandoned"):
            made[name].put(name, b"work")
        made["merged"].merge()
        made["merged"].snapshot("done")
        made["forked"].clone("fork")
        made["spared"].update(expires_in=3600)
        made["spared"].update(expires_in=0)
        session = made["mounted"].posix.lock_session(lease_s=600)
        for name in names[:-2]:
            made[name].update(expires_in=SOON_S, expire_unmerged=name in ("abandoned", "mounted"))
        token = cluster.keys.create(volumes=["capped"], actions=["manage"]).token
        with holdfast.connect(local.address, key=token, timeouts=PATIENT) as agent:
            agent.volume("capped").update(expires_in=SOON_S)
            kept = ["fork", "forked", "mounted", "project", "spared", "unmerged"]
            wait_for("the expiry", lambda: len(cluster.volumes()) <= len(kept), 60)
            assert agent.volume("capped", create=True).info().quota_files == 9
        cluster.delete_volume("capped")
        assert cluster.volumes() == kept
        deleted = {it.volume: it for it in cluster.audit.records() if it.actor == "lifecycle"}
        assert deleted.keys() == {"merged", "abandoned", "capped"}
        assert deleted["abandoned"].detail == "expired has_unmerged_work=true"

        session.close()
        made["unmerged"].merge()
        cluster.delete_volume("fork")
        wait_for("the rest", lambda: cluster.volumes() == ["project", "spared"], 60)
        assert [it.path for it in origin.list()] == ["merged", "unmerged"]


@pytest.mark.full
@pytest.mark.process
def test_a_restore_postpones_an_expiry_and_spares_unmerged_work(daemons, tmp_path):
    with backups.cluster() as local:
        with local.connect(timeouts=PATIENT) as cluster:
            clone = cluster.volume("project", create=True).clone("task")
            before = clone.update(expires_in=600, expire_unmerged=True)
        backups.run(local, "backup", "create", tmp_path / "backup")
        backups.restore(local, tmp_path / "backup")
        with local.connect(timeouts=PATIENT) as cluster:
            after = cluster.volume("task").info()
        assert after.expires_at_ms > before.expires_at_ms + 80_000_000
        assert before.expires_unmerged and not after.expires_unmerged


LATE_EVENTS = {
    "nothing": None,
    "write": lambda origin, clone: clone.put("late", b""),
    "upload": lambda origin, clone: clone.create_upload("late"),
    "extension": lambda origin, clone: clone.update(expires_in=3600),
    "removal": lambda origin, clone: clone.update(expires_in=0),
    "fork": lambda origin, clone: clone.clone("fork"),
    "fork of a snapshot": lambda origin, clone: clone.snapshot("s").clone("fork"),
}


@pytest.mark.parametrize("event", LATE_EVENTS)
def test_the_deletion_checks_its_grounds_again(in_process, event):
    origin = in_process.volume("project", create=True)
    clone = origin.clone("task", expires_in=1)
    in_process.rig.now_ms += 1000
    with in_process.rig.store.read() as reader:
        record = catalog.get_volume(reader, in_process.principal.tenant_number, "task")
        command = records.VolumeCommand(
            principal=in_process.principal,
            request=ns.VolumeRequest(name="task", force=True, if_state=state_name(record)),
            expired=records.ExpiryGrounds(equal_base=clones.certain_base(reader, record)),
        )
    if LATE_EVENTS[event] is None:
        assert in_process.rig.apply(delete_volume=command).volume.name == "task"
    else:
        LATE_EVENTS[event](origin, clone)
        assert isinstance(in_process.rig.refusal(delete_volume=command), holdfast.ConditionFailed)


def test_unmerged_work_and_last_use(client, volume, volume_name):
    clone = volume.clone(volume_name())
    first = clone.info()
    assert (volume.info().has_unmerged_work, first.has_unmerged_work) == (None, False)
    assert first.last_used_at_ms == first.created_at_ms
    clone.put("src/__pycache__/a.pyc", b"cache")
    assert not clone.info().has_unmerged_work
    clone.put("src/a.py", b"work")
    (change,) = clone.changes(clone.info().position - 1)
    listed = next(it for it in client.describe_volumes() if it.name == clone.name)
    assert listed.has_unmerged_work and listed.last_used_at_ms == change.time_ms
    clone.merge()
    assert not clone.info().has_unmerged_work
    upload = clone.create_upload("large")
    assert clone.info().has_unmerged_work
    upload.abort()
    assert not clone.info().has_unmerged_work
    client.delete_volume(volume.name, force=True)
    assert clone.info().has_unmerged_work


def test_work_is_unmerged_again_after_a_rollback_of_the_origin(volume, volume_name):
    volume.snapshot("before")
    clone = volume.clone(volume_name())
    clone.put("work", b"done")
    clone.merge()
    volume.rollback("before")
    assert clone.info().has_unmerged_work
    volume.put("news", b"")
    clone.pull()
    assert clone.exists("work") and clone.info().has_unmerged_work


def test_a_listing_of_many_clones_has_each_once(client, volume):
    names = [volume.clone(f"{volume.name}-{number:03}").name for number in range(210)]
    assert [it.name for it in client.describe_volumes() if it.origin == volume.name] == names
    for name in names:
        client.delete_volume(name)


def test_who_may_set_and_see_an_expiry(volume, volume_name, limited):
    clone = volume.clone(volume_name(), expires_in=3600)
    with pytest.raises(holdfast.FailedPrecondition, match="not a clone"):
        volume.update(expires_in=3600)
    for wrong in ({"expire_unmerged": True}, {"expires_in": -1}, {"added_bytes": 0}):
        with pytest.raises(holdfast.InvalidArgument):
            volume.clone(volume_name(), **wrong)
    keeper = limited(actions=["read", "manage", "delete-current"])
    denied(
        lambda: limited(volumes=[clone.name]).volume(clone.name).update(expires_in=0),
        lambda: keeper.volume(clone.name).update(expires_in=1),
        lambda: keeper.volume(volume.name).clone(volume_name(), expires_in=1),
    )
    folder = limited(volumes=[clone.name], prefixes=["team/"])
    for info in (folder.volume(clone.name).info(), *folder.describe_volumes()):
        assert (info.expires_at_ms, info.last_used_at_ms, info.has_unmerged_work) == (0, 0, None)
    assert clone.clone(volume_name()).info().expires_at_ms == 0


def test_a_quota_on_what_a_clone_adds(volume, volume_name, limited):
    volume.put("shared", bytes(1000))
    volume.update(quota_bytes=1500)
    clone = volume.clone(volume_name(), added_bytes=600, added_files=1)
    with pytest.raises(holdfast.QuotaExceeded):
        clone.put("new", bytes(601))
    clone.put("new", bytes(600))
    with pytest.raises(holdfast.QuotaExceeded):
        clone.put("another", b"")
    source = limited(actions=["read", "manage"]).volume(volume.name)
    assert source.clone(volume_name(), added_bytes=600).info().quota_bytes == 1500


def test_the_commands(run, client, volume, volume_name):
    name = volume_name()
    options = ("--expires-in", "2h", "--quota-added", "1GiB", "--files-added", "7")
    run("volume", "clone", volume.name, name, *options)
    client.volume(name).put("a", b"work")
    info = json.loads(run("volume", "describe", name, "--json").stdout)
    assert info["expires_at_ms"] == info["created_at_ms"] + 7_200_000
    assert (info["quota_bytes"], info["quota_files"]) == (1 << 30, 7)
    rows = [line.split("\t") for line in run("volume", "list").stdout.splitlines()]
    origin, _, unmerged, expiry = next(row for row in rows if row[0] == name)[-4:]
    assert (origin, unmerged) == (volume.name, "yes") and expiry.endswith("if merged")
    updated = run("volume", "update", name, "--expires-in", "1h", "--expire-unmerged")
    assert "even unmerged" in updated.stdout
    assert "expires\tnever" in run("volume", "update", name, "--expires-in", "0").stdout
    run("volume", "update", volume.name, "--expires-in", "1h", expect=ExitCode.FAILED)


def test_what_an_ignore_file_names_or_includes_is_unmerged_work(volume):
    clone = volume.clone(f"{volume.name}-clone")
    clone.put(".holdfastignore", b"*.ckpt\n!.coverage")
    for path in ("model.ckpt", ".coverage"):
        clone.merge()
        assert not clone.info().has_unmerged_work
        clone.put(path, b"")
        if path == "model.ckpt":
            clone.merge()
        assert clone.info().has_unmerged_work
        clone.delete(path)
