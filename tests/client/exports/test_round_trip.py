"""What an export keeps, and that later states hold exactly what the volume held."""

import json
import os
import random
import re
import stat
import subprocess
import sys
from contextlib import suppress

import pytest

import holdfast
from holdfast import exports
from holdfast._volumes.posix.values import NameRef
from holdfast.exports import _repository
from holdfast_cli.exit_codes import ExitCode
from tests.support.rounds import full_only
from tests.support.source_files import ROOT
from tests.support.volumes.limited_keys import denied, limited  # noqa: F401
from tests.support.volumes.trees import lasting, tree_of

MD5 = "0123456789abcdef" * 2


def fill(volume):
    volume.put("a/b/small", b"small", mode=0o4750, uid=7, gid=8, mtime_ns=-5, atime_ns=9)
    volume.set_attributes("a/", mode=0o700)
    volume.put("large", os.urandom(9 << 20), metadata={"é": "1"}, tags={"t": "2"})
    volume.put("empty", b"", xattrs={"user.x": b"\0\xff"})
    volume.put("sparse", b"start")
    volume.write("sparse", (1 << 36) - 3, b"end")
    volume.truncate("sparse", (1 << 36) + 100)
    volume.put("implicit/gone", b"")
    volume.mkdir("implicit/explicit", mode=0o711, metadata={"k": "v"})
    volume.delete("implicit/gone")
    volume.link("large", "a/large")
    volume.symlink("a/b/small", "link", uid=3)
    volume.posix.create(NameRef("device", 1), special=stat.S_IFCHR, device=259).close()
    volume.objects.put("folder/", os.urandom(3000), etag=MD5)
    for key in ("/rooted/../odd\n", "both", "both/below"):
        volume.objects.put(key, key.encode(), etag=MD5)


def test_a_volume_comes_back_with_everything(run, client, volume, url, volume_name):
    fill(volume)
    volume.update(quota_files=99)
    rule = holdfast.LifecycleRule("r", prefix="nothing/", expire_after_ms=1)
    properties = {"label": "kept", "s3.acl": "public-read"}
    volume.objects.configure(versioning="enabled", properties=properties, lifecycle=[rule])
    report = json.loads(run("volume", "export", volume.name, url, "--json").stdout)
    assert report["is_full"]
    assert report["sent_bytes"] < 12 << 20
    assert ": 0 problems" in run("volume", "import", url, "--verify").stdout
    name = volume_name()
    assert "disabled" in run("volume", "import", url, name).stdout
    copy = client.volume(name)
    assert tree_of(copy) == tree_of(volume)
    assert copy.stat("a/b/small").atime_ns == 9
    assert copy.posix.stat(NameRef("sparse", 1)).hole_bytes > 1 << 35
    assert (copy.info().quota_files, copy.info().files) == (99, volume.info().files)
    settings = copy.objects.settings()
    assert (settings.versioning, settings.properties) == ("enabled", {"label": "kept"})
    assert [(it.id, it.disabled) for it in settings.lifecycle] == [("r", True)]
    assert "already exists" in run("volume", "import", url, name, expect=ExitCode.FAILED).stderr


def test_a_restored_link_opens_no_more_than_it_did(client, volume, export, url, limited):  # noqa: F811
    volume.put("secret", b"secret")
    narrow = limited(volumes=[volume.name], prefixes=["own/"]).volume(volume.name)
    narrow.put("own/file", b"own")
    narrow.symlink("../secret", "own/out")
    narrow.symlink("file", "own/in")
    export()
    exports.import_volume(client, url, name := f"{volume.name}-copy")
    copy = client.volume(name)
    denied(lambda: copy.get("own/out"))
    assert copy.get("own/in") == b"own"
    assert tree_of(copy) == tree_of(volume)


def test_a_later_export_sends_only_what_is_new(client, volume, export, restored, folder):
    volume.batch.put({f"many/{number}": os.urandom(2000) for number in range(50)})
    volume.put("kept", os.urandom(5 << 20))
    volume.put("old/large", os.urandom(1 << 20))
    export()
    before = tree_of(volume)
    volume.put("many/7", b"changed")
    volume.delete("many/8")
    volume.link("many/9", "second-name")
    volume.rename("old", "new")
    read = []
    report = export(progress=read.append)
    assert (report.is_full, report.sent_bytes) == (False, 7 + 2000)
    assert sum(read) == 7 + 2000 + (1 << 20)
    assert (restored(1), restored(2)) == (before, tree_of(volume))
    (base,) = volume.snapshots()
    client.delete_volume(base.name)
    volume.snapshot(base.name.partition("@")[2])  # It has the base's name, and is not the base.
    report = export()
    assert report.is_full
    assert report.sent_bytes < 1 << 20
    assert restored() == tree_of(volume)


def change(volume, chance):
    def path():
        return "/".join(chance.choices(["a", "b", "a.b"], k=chance.randint(1, 3)))

    with suppress(holdfast.NotFound, holdfast.FailedPrecondition, holdfast.AlreadyExists):
        with suppress(holdfast.InvalidArgument):
            chance.choice(
                [
                    lambda: volume.put(path(), chance.randbytes(chance.choice([0, 9, 5000]))),
                    lambda: volume.put(path(), chance.randbytes(30)),
                    lambda: volume.write(path(), chance.randrange(9000), b"edit"),
                    lambda: volume.objects.put(f"{path()}/", b"content"),
                    lambda: volume.objects.delete(f"{path()}/"),
                    lambda: volume.mkdir(path()),
                    lambda: volume.symlink(path(), path()),
                    lambda: volume.link(path(), path()),
                    lambda: volume.rename(path(), path()),
                    lambda: volume.delete(path(), recursive=True),
                    lambda: volume.set_attributes(path(), tags={"t": path()}, uid=5),
                ]
            )()


@pytest.mark.parametrize("seed", [0, *map(full_only, range(1, 6))])
def test_every_kept_state_is_what_the_volume_was(volume, export, restored, monkeypatch, url, seed):
    monkeypatch.setattr(_repository, "_PART_BYTES", 600)
    chance, trees = random.Random(seed), {}
    volume.put("ballast", bytes(40_000))
    for _ in range(25 if seed else 6):
        for _ in range(chance.randrange(20)):
            change(volume, chance)
        state = export(keep=3).state
        trees[state.number] = lasting(tree_of(volume))
        oldest = min(state.earlier, default=1)
        assert lasting(restored(oldest)) == trees[oldest]
        assert len(state.manifests) <= 6
    assert lasting(restored()) == trees[state.number]
    assert [it.number for it in exports.list_states(url)] == sorted(trees)[-3:]
    assert len(volume.snapshots()) == 1


def test_the_documented_steps_get_a_file_back(volume, export, folder, tmp_path):
    page = (ROOT / "docs/guides/exports.md").read_text()
    script = re.search(r"```python\n(# get_file\.py.*?)```", page, re.DOTALL)[1]
    (tmp_path / "get_file.py").write_text(script)

    def get(path):
        # Without site-packages and PYTHONPATH, the script cannot use Holdfast.
        command = [sys.executable, "-I", "-S", "get_file.py", folder, path, "output"]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, timeout=120)
        return None if done.returncode else (tmp_path / "output").read_bytes()

    files = {"large": os.urandom(9 << 20), "a/é": b"old", "a/gone": b"gone", "empty": b""}
    volume.batch.put(files)
    export()
    volume.write("a/é", 5000, b"new")
    volume.truncate("a/é", 6000)
    volume.delete("a/gone")
    export()
    files |= {"a/é": volume.get("a/é"), "a/gone": None}
    assert {path: get(path) for path in files} == files
