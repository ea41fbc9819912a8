"""Interruptions, concurrent exports, pruning, damage, and the exports that are refused."""

import json
import os
from contextlib import contextmanager

import pytest

import holdfast
from holdfast import exports
from holdfast._buckets.bucket import Bucket
from holdfast._volumes.data.reading import Reader
from holdfast.exports._repository import Repository
from holdfast_cli.exit_codes import ExitCode
from holdfast_kvstore.objects.export_marks import UNFINISHED_IMPORT
from tests.support.volumes.limited_keys import denied, limited  # noqa: F401
from tests.support.volumes.trees import tree_of


class Killed(BaseException):
    """No handler cleans up after it."""


@contextmanager
def before(owner, name, action, when=lambda *_: True):
    """Runs `action` ahead of the first matching call of a method."""
    original, pending = getattr(owner, name), [action]

    def wrapper(self, *arguments, **options):
        if pending and when(*arguments):
            pending.pop()()
        return original(self, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, wrapper)
        yield
    assert not pending


def fail(error):
    def action():
        raise error

    return action


def files_in(folder):
    return sorted(it for it in folder.rglob("*") if it.is_file())


def test_an_interrupted_export_is_continued(volume, export, restored):
    volume.put("first", b"first")
    export()
    first = tree_of(volume)
    volume.batch.put({f"{number}": os.urandom(5000) for number in range(20)})
    for _ in range(2):
        with pytest.raises(Killed), before(Repository, "commit", fail(Killed)):
            export()
        volume.append("3", b"more")
    assert len(volume.snapshots()) == 2
    assert restored() == first
    assert export().sent_bytes == 5008
    assert restored() == tree_of(volume)
    assert len(volume.snapshots()) == 1


def test_a_snapshot_that_vanishes_is_not_taken_for_deleted_files(volume, export, restored):
    volume.put("file", b"data")

    def delete_snapshot():
        volume.delete_snapshot(volume.snapshots()[0].name.partition("@")[2])

    with pytest.raises(holdfast.NotFound), before(Reader, "open_each", delete_snapshot):
        export()
    assert export().state.number == 1
    assert restored() == tree_of(volume)


def test_a_store_that_ignores_conditions_is_refused(export, monkeypatch):
    put = Bucket.put
    monkeypatch.setattr(Bucket, "put", lambda self, key, data, **_: put(self, key, data))
    for _ in range(2):
        with pytest.raises(holdfast.Unsupported, match="conditional"):
            export()


@pytest.mark.parametrize("late_step", ["commit", "prune"])
@pytest.mark.parametrize("others", [1, 3])
def test_an_export_that_is_overtaken_damages_nothing(
    client, volume, export, restored, url, late_step, others
):
    """After three others, the late one finds the name of its state free again."""

    def overtake():
        for number in range(others):
            volume.put("file", contents[number % 2])
            volume.snapshot(f"other-{number}")
            exports.export_volume(client, f"{volume.name}@other-{number}", url)

    contents = [os.urandom(1 << 20) for _ in range(2)]
    volume.put("file", contents[0])
    export(keep=1)
    volume.put("file", contents[1])
    with before(Repository, late_step, overtake, lambda state: state.number == 2):
        if late_step == "commit":
            with pytest.raises(holdfast.FailedPrecondition, match="another export"):
                export(full=True)
        else:
            export(full=True)
    assert restored() == tree_of(volume)
    assert len(exports.list_states(url)) == 1


def test_pruning_frees_obsolete_data_and_survives_a_failed_listing(
    volume, export, restored, folder
):
    volume.put("file", os.urandom(1 << 20))
    export(keep=1)
    (old,) = files_in(folder / "data")
    volume.put("file", b"new")
    export()
    failing = fail(holdfast.Unavailable("no listing"))
    with before(Bucket, "list", failing, lambda prefix: prefix == "manifests/"):
        with pytest.raises(holdfast.FailedPrecondition, match="state 3 is exported"):
            export()
    with pytest.raises(holdfast.Unavailable), before(Bucket, "list", failing):
        export()
    (folder / "data/notes.txt").write_text("not ours")
    export()
    assert not old.exists()
    assert [it.name for it in files_in(folder / "states")] == ["0000000004.json"]
    assert not files_in(folder / "manifests/0000000001")
    assert (folder / "data/notes.txt").exists()
    assert restored() == tree_of(volume)


def test_an_interrupted_import_is_continued(client, volume, export, url, monkeypatch):
    monkeypatch.setattr("holdfast.exports._import._BATCH_BYTES", 1)
    volume.batch.put({f"d/{number}": os.urandom(2000) for number in range(5)})
    volume.link("d/0", "link")
    volume.write("d/2", 50_000, b"sparse")
    export()
    wanted, name, read = tree_of(volume), f"{volume.name}-copy", []
    with pytest.raises(Killed), before(type(volume.posix), "update", fail(Killed)):
        exports.import_volume(client, url, name)
    assert UNFINISHED_IMPORT in client.volume(name).objects.settings().properties
    with pytest.raises(holdfast.FailedPrecondition, match="unfinished"):
        exports.export_volume(client, name, f"{url}-2")
    partial = client.volume(name)
    for use in (
        lambda: partial.get("d/0"),
        lambda: partial.exists("d/4"),
        lambda: list(partial.list()),
        partial.objects.list_page,
        lambda: partial.snapshot("early"),
        lambda: partial.clone(f"{name}-clone"),
    ):
        with pytest.raises(holdfast.FailedPrecondition, match="unfinished"):
            use()
    volume.delete("d/1")
    export()
    with pytest.raises(holdfast.AlreadyExists, match="another state"):
        exports.import_volume(client, url, name, number=2)
    assert exports.import_volume(client, url, name, progress=read.append).number == 1
    assert sum(read) == 3 * 2000 + 6
    assert tree_of(client.volume(name)) == wanted


@pytest.mark.parametrize("part", ["data", "manifests", "states"])
def test_damage_is_found(run, client, volume, export, restored, folder, url, part):
    volume.batch.put({"a": b"a" * 10, "b": b"b" * 10})
    export()
    (file,) = files_in(folder / part)
    content, name = file.read_bytes(), f"{volume.name}-copy"
    edited = content.replace(b'"files": 2', b'"files": 1') if part == "states" else content[:-1]
    for damaged in (edited, content[:3], b"", *[None] * (part != "states")):
        file.unlink() if damaged is None else file.write_bytes(damaged)
        told = run("volume", "import", url, "--verify", "--json", expect=ExitCode.UNHEALTHY)
        last = json.loads(told.stdout)["problems"][-1]
        assert (last["path"], file.name in last["problem"]) == ("b" * (part == "data"), True)
        assert file.name in run("volume", "import", url, name, expect=ExitCode.FAILED).stderr
    assert (name in client.volumes()) == (part == "data")
    if part == "states":
        file.write_text('{"version": 2}')
        assert "upgrade" in run("volume", "import", url, name, expect=ExitCode.USAGE).stderr
    else:
        export(full=True)
        assert restored() == tree_of(volume)


def test_a_url_belongs_to_one_volume(run, client, volume, export, restored, url, tmp_path):
    run("volume", "import", url, "--list", expect=ExitCode.NOT_FOUND)
    volume.put("old", b"old")
    export()
    old = tree_of(volume)
    with pytest.raises(holdfast.FailedPrecondition, match="not empty"):
        exports.export_volume(client, volume.name, f"file://{tmp_path}")
    client.delete_volume(volume.name, force=True)
    (again := client.volume(volume.name, create=True)).put("new", b"new")
    assert "--adopt" in run("volume", "export", again.name, url, expect=ExitCode.FAILED).stderr
    run("volume", "export", again.name, url, "--adopt")
    assert (restored(1), restored(2)) == (old, tree_of(again))
    assert len(json.loads(run("volume", "import", url, "--list", "--json").stdout)) == 2
    run("volume", "import", url, "other", "--state", "3", expect=ExitCode.NOT_FOUND)


def test_only_a_key_for_the_whole_volume_exports_it(volume, url, folder, limited):  # noqa: F811
    volume.batch.put({"a/file": b"a", "b/file": b"b"})
    volume.snapshot("given")
    narrow = limited(volumes=[volume.name], prefixes=["a/"])
    blind = limited(volumes=[volume.name], actions=["list", "manage"])
    denied(
        lambda: exports.export_volume(narrow, f"{volume.name}@given", url),
        lambda: exports.export_volume(blind, volume.name, url),
    )
    assert not folder.exists()
    whole = limited(volumes=[volume.name], actions=["read", "list", "manage"])
    for _ in range(2):
        assert exports.export_volume(whole, volume.name, url, max_age_s=9999).state.files == 2
    exports.forget_export(whole, volume.name, url)
    assert [it.name for it in volume.snapshots()] == [f"{volume.name}@given"]


def test_a_full_export_trusts_no_leftover(volume, export, restored, folder):
    export()
    volume.put("file", b"data")
    export()
    (folder / "states/0000000002.json").unlink()
    (file,) = files_in(folder / "data")
    file.write_bytes(b"rot!")
    export(full=True)
    assert restored() == tree_of(volume)


def test_a_full_export_drops_an_interrupted_one(volume, export, folder):
    volume.batch.put({"large": os.urandom(1 << 20), "secret": b"to be erased"})
    export()
    with pytest.raises(Killed), before(Repository, "commit", fail(Killed)):
        export(full=True)
    volume.delete("secret")
    export(full=True, keep=1)
    assert not any(b"to be erased" in it.read_bytes() for it in files_in(folder))


def test_expired_manifests_stop_exports_until_a_full_one(volume, export, restored, folder):
    volume.put("file", os.urandom(1 << 20))
    export(keep=2)
    export()
    for file in files_in(folder / "manifests") + files_in(folder / "data"):
        file.unlink()
    with pytest.raises(holdfast.Corrupt, match="--full"):
        export()
    export(full=True)
    export()
    assert restored() == tree_of(volume)
    assert len(files_in(folder / "states")) == 2


def test_retries_that_cannot_delete_use_up_no_states(export, url, monkeypatch):
    def refuse(_, keys):
        if list(keys):
            raise holdfast.PermissionDenied("access is denied")

    monkeypatch.setattr(Bucket, "delete", refuse)
    export(keep=2)
    export()
    for _ in range(3):
        with pytest.raises(holdfast.HoldfastError, match="denied"):
            export()
    assert [it.number for it in exports.list_states(url)] == [2, 3]


@pytest.mark.parametrize("damaged", [3, 4])
def test_a_damaged_state_hides_no_other(run, volume, export, restored, folder, url, damaged):
    def listed(expect):
        told = run("volume", "import", url, "--list", "--json", expect=expect)
        return {it["state"] for it in json.loads(told.stdout)}

    volume.put("file", b"data")
    for _ in range(4):
        export(keep=3)
    (file := folder / f"states/{damaged:010}.json").write_text("damaged")
    assert listed(ExitCode.UNHEALTHY) == {2, 3, 4} - {damaged}
    assert restored(2) == tree_of(volume)
    file.unlink()
    assert listed(ExitCode.OK) == {2, 3, 4} - {damaged}


def test_a_damaged_earlier_state_stops_no_export(export, folder):
    for _ in range(3):
        export(keep=3)
    (folder / "states/0000000002.json").write_text("damaged")
    export()
    export()
    assert [int(it.stem) for it in files_in(folder / "states")] == [3, 4, 5]


@pytest.mark.parametrize("size", [1, 9 << 20])
def test_an_import_that_is_overtaken_stops(client, volume, export, url, size):
    def overtake(_):
        exports.import_volume(client, url, name)
        client.volume(name).put("file", b"written afterwards")

    volume.put("file", os.urandom(size))
    export()
    name = f"{volume.name}-copy"
    with pytest.raises(holdfast.AlreadyExists, match="another import"):
        exports.import_volume(client, url, name, progress=overtake)
    assert client.volume(name).get("file") == b"written afterwards"


def test_an_unfinished_import_is_shown_and_outlives_its_state(run, client, volume, export, url):
    volume.put("file", b"data")
    export(keep=1)
    name = f"{volume.name}-copy"
    with pytest.raises(Killed), before(Repository, "read_pieces", fail(Killed)):
        exports.import_volume(client, url, name)
    assert "holdfast volume import" in run("volume", "describe", name).stdout
    export()
    with pytest.raises(holdfast.NotFound, match="delete the volume"):
        exports.import_volume(client, url, name)


@pytest.mark.parametrize("is_first", [True, False])
def test_a_path_that_is_too_long_is_named(volume, export, is_first):
    volume.put("0/file", b"data")
    if not is_first:
        export()
    for top in range(1, 8):
        volume.mkdir(deep := f"{top}/" + 4 * f"{'e' * 200}/")
        volume.rename(f"{top - 1}/", f"{deep}x/")
    with pytest.raises(holdfast.InvalidArgument, match=r"'7/eee.*5120 bytes: move"):
        export()
    volume.rename(f"{deep}x/", "6/")
    export()


def test_a_folder_is_private_and_needs_its_parent(client, volume, export, folder, url):
    with pytest.raises(holdfast.FailedPrecondition, match="mount"):
        exports.export_volume(client, volume.name, f"{url}/below")
    assert not folder.exists()
    export()
    assert folder.stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize(
    "wrong",
    [
        "s3://id:hidden@bucket/a",
        "S3://id:hidden@bucket/a",
        "s3://bucket/a?X-Amz-Signature=hidden",
        "https://id:hidden@host.invalid/a",
    ],
)
def test_no_message_repeats_the_secret_of_a_url(run, volume, wrong):
    for arguments in (
        ("volume", "import", wrong, "--list"),
        ("volume", "export", volume.name, wrong),
        ("volume", "export", wrong, volume.name),
        ("sync", wrong, f"holdfast://{volume.name}"),
    ):
        assert "hidden" not in run(*arguments, expect=ExitCode.USAGE).output
