"""Recursive deletes with versioning, between any two steps of garbage collection."""

import pytest

import holdfast
from holdfast_metanode.state import key_history, tables
from tests.support.metanode.memory_store import MemoryStore

DATA = bytes(range(256)) * 8


@pytest.fixture
def volume(in_process):
    created = in_process.volume("v", create=True)
    created.put("t/unversioned", b"null")
    created.objects.configure(versioning="enabled")
    return created


def content(volume):
    return {
        entry.path: (entry.kind, entry.mode, entry.target, entry.is_file and volume.get(entry.path))
        for entry in volume.list(recursive=True)
    }


def history(volume, key):
    found = []
    for version in volume.objects.list_page(key, versions=True).objects:
        if version.is_delete_marker:
            found.append(None)
        else:
            with volume.objects.open(key, version.version) as file:
                found.append(file.read())
    return found


def test_a_tree_comes_back_as_it_was_before_its_delete(in_process, volume):
    volume.batch.put({f"t/{number % 7}/deep/{number}": DATA for number in range(400)})
    volume.batch.put({"t/earlier": b"", "tt": b""})
    volume.mkdir("t/empty", mode=0o700)
    volume.symlink("unversioned", "t/link")
    volume.link("t/0/deep/0", "kept")
    volume.delete("t/earlier")
    in_process.rig.now_ms += 1
    volume.delete("tt")
    before = content(volume)
    in_process.rig.now_ms += 1
    volume.delete("t", recursive=True)
    assert list(content(volume)) == ["kept"]
    assert len(volume.objects.list_page("t/", versions=True).objects) < 400
    clone = volume.clone("clone")
    in_process.collect_all()
    for each in (volume, clone):
        assert each.undelete("t") == 403
        assert content(each) == before and each.check().ok
    assert volume.undelete(since=0) == 2
    with pytest.raises(holdfast.NotFound, match="no deleted file"):
        volume.undelete("t")
    for name in ("v", "clone"):
        in_process.delete_volume(name, force=True)
    in_process.collect_all()
    assert not in_process.chunks and not in_process.rows(tables.LAYER_ROWS)


def test_what_is_written_before_the_sweep_arrives_is_newer(in_process, volume):
    volume.batch.put({f"t/{number}": b"" for number in range(400)})
    for data in (b"one", b"two"):
        volume.put("t/z", data)
    volume.delete("t", recursive=True)
    for data in (b"three", b"four"):
        volume.put("t/z", data)
    in_process.collect_all()
    assert history(volume, "t/z") == [b"four", b"three", None, b"two", b"one"]
    assert volume.undelete("t/") == 401
    assert volume.get("t/z") == b"four" and volume.check().ok
    in_process.check_references()


def test_suspended_versioning_keeps_only_numbered_versions(volume):
    volume.put("t/numbered", b"one")
    volume.objects.configure(versioning="suspended")
    volume.delete("t", recursive=True)
    assert volume.undelete("t") == 1 and list(content(volume)) == ["t/numbered"]


def test_tombstones_of_keys_are_bounded_and_go_with_their_tenant(monkeypatch):
    monkeypatch.setattr(key_history, "REMEMBERED_MAX", 3)
    with MemoryStore().write() as writer:
        key_history.remember_key(writer, 7, "revoked", is_revoked=True)
        for key_id in "abcde":
            key_history.remember_key(writer, 7, key_id, is_revoked=False)
        known = [it for it in ("revoked", *"abcde") if key_history.former_tenant(writer, it) == 7]
        assert known == ["revoked", "c", "d", "e"]
        key_history.delete_history(writer, 7)
        assert not [*writer.scan(tables.REVOKED_KEYS), *writer.scan(tables.KEY_USES)]
