"""Data folders of the releases with volumes open whole, and their copies and backups restore."""

import shutil
import tarfile

import pytest

import holdfast
from holdfast.local_cluster.directory import ClusterDirectory
from holdfast.local_cluster.waiting import wait_for
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from tests.support.fuse.mounts import Mount, watchdog
from tests.support.metanode.backups import restore, run
from tests.support.patience import PATIENT
from tests.upgrade import volume_folders as stored
from tests.upgrade.volume_folders import FILES, LATER, RECORDS

pytestmark = [pytest.mark.process, pytest.mark.slow]


def unpack(root, commit, form):
    ClusterDirectory(root / form).create(stored.layout(form))
    with tarfile.open(stored.archive_of(commit)) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # From Python 3.11.4.
        archive.extractall(root, [it for it in archive if it.name.startswith(form)])
    return root / form


def files_of(volume):
    return {
        it.path: volume.get(it.path)
        for it in volume.list(recursive=True)
        if not it.path.endswith("/")
    }


def check_whole(local):
    with local.connect(timeouts=PATIENT) as cluster:
        volume = cluster.volume("files")
        assert files_of(volume) == LATER
        assert files_of(cluster.volume("files@first")) == FILES
        assert len(list(cluster.audit.records(volume="files"))) > len(FILES)
        assert stored.count_events(cluster) == len(FILES) + 2
        clone, fitted = cluster.volume("copy"), stored.content("in fitted chunks", 100_000)
        clone.put("fitted", fitted)
        assert clone.get("fitted") == fitted
        (upload,) = volume.uploads()
        upload.complete()
        assert volume.get("unfinished") == FILES["d/5000"]
        wait_for("the trigger", lambda: stored.count_events(cluster) == len(FILES) + 3, 60)
        objects = cluster.volume("versions").objects
        versions = objects.list_page(versions=True).objects
        for version, data in zip(versions, RECORDS[1::-1], strict=True):
            with objects.open("key", version.version) as file:
                assert file.read() == data
        topic = cluster.topic("log")
        assert [record.value for record in topic.read(0)] == [*RECORDS, b"unread"]
        assert [it.value for it in topic.consumer(group="readers").poll(wait_s=30)] == [b"unread"]
        (found,) = cluster.vector_index("library", "books").query([0, 1], top_k=1)
        assert (found.key, found.metadata) == ("north", {"year": 1815})
        index = cluster.vector_index("library", "books")
        index.add_text_search({"title": "en"})
        index.put(["west"], [[-1, 0]], [{"title": "Western"}])
        assert [it.key for it in index.query([0, 1], 2, text="western")] == ["west", "north"]
        space, block = cluster.space("kv"), bytearray(stored.BLOCK_BYTES)
        with space.register(block) as region:
            assert all(space.get([b"key"], region.blocks()).hit_mask)
        assert block == stored.content("block", stored.BLOCK_BYTES)
    token = (local.directory / "reader.token").read_text()
    with holdfast.connect(local.address, tenant=local.tenant, key=token, timeouts=PATIENT) as other:
        assert other.volume("copy").batch.get(list(FILES)) == list(FILES.values())
    summary = local.admin.scan().summary
    assert summary.chunks
    assert not summary.lost_chunks
    assert not local.admin.audit.verify().problems


@pytest.mark.parametrize("form", stored.FORMS)
@pytest.mark.parametrize("commit", stored.COMMITS)
def test_a_data_folder_opens_whole_also_on_reinstalled_hosts(tmp_path, commit, form):
    folder = unpack(tmp_path, commit, form)
    for reinstalled in ("data-1", "data-2", "data-4"):
        shutil.rmtree(folder / reinstalled / "state")
    with holdfast.LocalCluster(stored.layout(form), folder) as local:
        check_whole(local)
        assert len(local.admin.list_nodes().nodes) == 4
        assert local.admin.status().level == LEVEL_MAX


@pytest.mark.full
@pytest.mark.parametrize("form", stored.FORMS)
@pytest.mark.parametrize("commit", stored.COMMITS[1:])
def test_a_backup_restores(tmp_path, commit, form):
    folder = unpack(tmp_path, commit, form)
    with holdfast.LocalCluster(stored.layout(form), folder) as local:
        restore(local, folder / "backup.hfb")
        check_whole(local)


@pytest.mark.full
@pytest.mark.parametrize("commit", stored.COMMITS)
def test_a_plain_copy_from_before_the_upgrade_restores(tmp_path, commit):
    folder = unpack(tmp_path, commit, "plain")
    state = folder / "meta-1" / "state"
    shutil.copytree(state, tmp_path / "copy")
    with holdfast.LocalCluster(stored.layout("plain"), folder) as local:
        with local.connect(timeouts=PATIENT) as cluster:
            cluster.volume("files").put("undone", FILES["d/5000"])
        (member,) = local.members
        member.kill()
        shutil.rmtree(state)
        shutil.move(tmp_path / "copy", state)
        run(local, "member", "recover", "--config", member.config_path, "--force")
        member.start()
        local.wait_for_members()
        wait_for("the reports", lambda: not local.admin.status().recovery.awaits_nodes, 90)
        local.wait_for_nodes(len(local.data_nodes))
        local.admin.backups.keep_restored_keys()
        check_whole(local)


@pytest.mark.parametrize("commit", stored.COMMITS)
def test_volumes_snapshots_and_clones_can_be_mounted_at_once(tmp_path, commit):
    def read_all(root):
        return {str(it.relative_to(root)): it.read_bytes() for it in root.rglob("*/*")}

    folder = unpack(tmp_path, commit, "plain")
    with holdfast.LocalCluster(stored.layout("plain"), folder) as local, watchdog():
        for source, files in {"files": LATER, "files@first": FILES}.items():
            with Mount(local, source, tmp_path / "m") as root:
                assert read_all(root) == files
        with (
            local.connect(timeouts=PATIENT) as cluster,
            Mount(local, "copy", tmp_path / "m", "--write-back") as root,
        ):
            assert read_all(root) == FILES
            with (root / "d/10").open("wb") as file:
                cluster.volume("copy").rename("d", "e")
                file.write(b"new")
            (root / "e").rename(root / "d")
            assert files_of(cluster.volume("copy")) == FILES | {"d/10": b"new"}


@pytest.mark.full
def test_at_level_10_clones_merge_and_what_0_4_0_would_misread_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(holdfast.LocalCluster, "_raise_level", lambda _: None)
    form = next(iter(stored.FORMS))
    folder = unpack(tmp_path, "5eaaf4c0", form)
    with holdfast.LocalCluster(stored.layout(form), folder) as local:
        with local.connect(timeouts=PATIENT) as cluster:
            origin = cluster.volume("of-the-upgrade", create=True)
            clone = origin.clone("clone-of-the-upgrade")
            clone.put("ours", b"")
            origin.put("theirs", b"")
            for call in (
                clone.pull,
                lambda: clone.merge(exclude=["ours"]),
                lambda: clone.merge(delete=True),
                lambda: clone.update(expires_in=60),
            ):
                with pytest.raises(holdfast.FailedPrecondition, match="needs feature level 11"):
                    call()
            assert clone.merge(reviewed=clone.diff().state).changes == 1
            local.admin.raise_level(LEVEL_MAX)
            assert clone.pull().changes == 1
