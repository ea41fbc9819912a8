"""`holdfast cp`, `mv`, `sync`, `ls`, `cat`, `du` and `rm`."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from holdfast.errors import AlreadyExists, ConditionFailed
from holdfast_cli.exit_codes import ExitCode
from holdfast_cli.files.local_store import LocalStore
from holdfast_cli.files.store import Item

pytestmark = pytest.mark.process
LARGE = os.urandom(9_000_000)


@pytest.fixture
def url(volume):
    return f"holdfast://{volume.name}"


@pytest.fixture
def tree(tmp_path, monkeypatch):
    """The directory `tree` in the working directory."""
    monkeypatch.chdir(tmp_path)
    top = Path("tree")
    (top / "sub/empty").mkdir(parents=True)
    for name, content in {"a?#%20 é": b"odd", "sub-x": b"", "sub/mid": LARGE[:5000]}.items():
        (top / name).write_bytes(content)
    (top / "sub/mid").chmod(0o751)
    (top / "link").symlink_to("sub/mid")
    (top / "sub").chmod(0o750)
    return top


def described(top):
    return {
        str(path.relative_to(top)): (
            path.lstat().st_mode,
            path.lstat().st_mtime_ns,
            path.readlink() if path.is_symlink() else path.is_file() and path.read_bytes(),
        )
        for path in (top, *top.rglob("*"))
    }


def paths(volume):
    return [entry.path for entry in volume.list(recursive=True)]


def test_a_tree_comes_back_as_it_was(run, client, volume_name, url, tree):
    (tree / "large").write_bytes(LARGE)
    other = f"holdfast://{client.volume(volume_name(), create=True).name}"
    done = run("cp", "-r", "tree", url)
    assert done.stdout + done.stderr == ""
    run("volume", "snapshot", url, "s")
    run("cp", "-r", f"{url}@s/tree", f"{other}/copy")
    run("cp", "-r", f"{other}/copy", "back")
    assert described(Path("back")) == described(tree)


def test_dereference_copies_a_model_out_of_the_hugging_face_cache(run, volume, url, tmp_path):
    snapshot = tmp_path / "snapshots/abc"
    contents = {"config.json": b"{}", "pooling/config.json": b"[]", "model.safetensors": LARGE}
    (tmp_path / "blobs").mkdir()
    for number, (name, content) in enumerate(contents.items()):
        blob, link = tmp_path / f"blobs/{number}", snapshot / name
        blob.write_bytes(content)
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(os.path.relpath(blob, link.parent))
    run("cp", "-r", "--dereference", f"{snapshot}/", f"{url}/model")
    files = [entry.path for entry in volume.list(recursive=True) if entry.is_file]
    assert {path.removeprefix("model/"): volume.get(path) for path in files} == contents


def test_dereference_follows_the_links_of_a_volume(run, volume, url, tree):
    run("cp", "-r", "tree", url)
    run("cp", "-rL", f"{url}/tree", f"{url}/copy")
    run("cp", "-rL", f"{url}/tree/link", f"{url}/named")
    run("cp", "-rL", f"{url}/tree", "back")
    for path in ("copy/link", "named"):
        assert (volume.stat(path).kind, volume.get(path)) == ("file", LARGE[:5000])
    assert not Path("back/link").is_symlink()
    assert Path("back/link").read_bytes() == LARGE[:5000]


def test_dereference_reports_links_that_lead_to_no_file(run, volume, url, tree):
    (tree / "dangling").symlink_to("nothing")
    (tree / "parent").symlink_to("..")
    errors = run("cp", "-rL", "tree", url, expect=ExitCode.FAILED).stderr
    assert "tree/dangling: it is a symbolic link to nothing, which does not exist" in errors
    assert "tree/parent: it is a symbolic link to a directory" in errors
    assert volume.get("tree/link") == LARGE[:5000]
    assert not volume.exists("tree/dangling")


def test_where_copies_go(run, volume, url, tree):
    run("cp", "tree/sub-x", f"{url}/named")
    run("cp", "tree/sub-x", "tree/link", f"{url}/new/")
    run("cp", "-r", "tree/sub", f"{url}/new")
    run("cp", "-r", "tree/sub/", f"{url}/content/")
    run("cp", "-", f"{url}/piped", stdin="text")
    assert [entry.path for entry in volume.list(recursive=True) if entry.is_file] == [
        *("content/mid", "named", "new/link", "new/sub-x", "new/sub/mid", "piped")
    ]
    assert run("cp", f"{url}/piped", "-").stdout == "text"
    run("cp", f"{url}/piped", ".")
    run("cp", f"{url}/piped", "x/y/z")
    assert Path("piped").read_text() == Path("x/y/z").read_text() == "text"
    for arguments, told in [
        (("tree", url), "--recursive"),
        (("tree/sub-x", "local"), "both local"),
        (("tree/sub-x", "holdfast:/v/a"), "not a URL"),
        (("tree/sub-x", "tree/link", f"{url}/named"), "not a directory"),
        (("-r", "tree", f"{url}/named"), "cannot replace the file"),
        (("-r", f"{url}/new", f"{url}/new/sub"), "into itself"),
        (("tree/sub-x", f"{url}/../a"), "'..'"),
    ]:
        assert told in run("cp", *arguments, expect=ExitCode.USAGE).stderr


@pytest.mark.parametrize("command", ["cp", "mv"])
def test_nothing_is_overwritten_without_force(run, volume, url, tree, command):
    volume.batch.put({"old": b"remote", "other": b"other"})
    Path("old").write_bytes(b"local")
    Path("large").write_bytes(LARGE)
    for pair in [
        ("old", url),
        ("large", f"{url}/old"),
        (f"{url}/old", "."),
        (f"{url}/other", f"{url}/old"),
    ]:
        assert "--force" in run(command, *pair, expect=ExitCode.FAILED).stderr
    assert (volume.get("old"), Path("old").read_bytes()) == (b"remote", b"local")
    assert volume.exists("other")
    run(command, "--force", f"{url}/other", "old")
    run(command, "--force", "old", url)
    assert volume.get("old") == b"other"


def test_a_local_file_that_changes_meanwhile_is_kept(tmp_path):
    def racing():
        (tmp_path / "file").write_bytes(b"theirs")
        yield b"ours"

    store = LocalStore(tmp_path)
    with pytest.raises(AlreadyExists):
        store.write(Item("file", "file"), racing(), overwrite=False)
    copied = store.stat("file")
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"theirs"]
    (tmp_path / "file").write_bytes(b"written again")
    with pytest.raises(ConditionFailed):
        store.remove(copied)


def test_a_download_stays_in_its_folder(run, volume, url, tmp_path):
    outside, target = tmp_path / "outside", tmp_path / "target"
    outside.mkdir()
    target.mkdir()
    (outside / "file").write_bytes(b"kept")
    (target / "folder").symlink_to(outside)
    (target / "file").symlink_to(outside / "file")
    volume.symlink(str(outside), "link")
    names = ("a//b", "both", "both/b", "n" * 300, "link/x", "folder/x", "file", "z")
    volume.batch.put(dict.fromkeys(names, b"new"), mode=0o4755)
    told = run("cp", "-rf", url, str(target), expect=ExitCode.FAILED).stderr
    assert all(f"{url}/{name}" in told for name in ("a//b", "both", "n" * 300, "link", "folder/x"))
    assert [(path.name, path.read_bytes()) for path in outside.iterdir()] == [("file", b"kept")]
    assert (target / "file").read_bytes() == (target / "z").read_bytes() == b"new"
    assert (target / "z").stat().st_mode & 0o7777 == 0o755
    assert not list(target.rglob("*.part"))


def test_mv_keeps_only_the_sources_that_failed(run, volume, url, tree):
    (tree / os.fsdecode(b"latin\xe9")).write_bytes(b"x")
    os.mkfifo(tree / "pipe")
    told = run("mv", "tree/", url, expect=ExitCode.USAGE).stderr
    assert "not valid UTF-8" in told and "tree/pipe: a device, pipe" in told
    assert sorted(path.name for path in tree.iterdir()) == ["latin\udce9", "pipe"]
    inode = volume.stat("tree/sub/mid").inode
    run("mv", f"{url}/tree", f"{url}/renamed")
    assert volume.stat("renamed/sub/mid").inode == inode
    run("mv", f"{url}/renamed", "back")
    assert paths(volume) == []
    assert Path("back/link").read_bytes() == LARGE[:5000] and Path("back/sub/empty").is_dir()


def test_sync_copies_what_differs(run, volume, url, tree):
    assert "copied 4 files" in run("sync", "tree", url).stdout
    assert "copied 4 files" in run("sync", url, "mirror").stdout
    position = volume.info().position
    assert "copied 0 files" in run("sync", "tree", url).stdout
    (tree / "a?#%20 é").write_bytes(b"ODD")
    (tree / "link").unlink()
    (tree / "link").symlink_to("elsewhere")
    (tree / "sub/empty").rmdir()
    (tree / "sub/empty").write_bytes(b"a file now")
    (tree / "sub-x").unlink()
    assert run("sync", "tree", url, "--delete", "--dry-run").stdout.splitlines() == [
        *(f"delete {url}/{path}" for path in ("sub-x", "sub/empty/")),
        *(f"copy {url}/{path}" for path in ("a?#%20 é", "link", "sub/empty")),
    ]
    assert volume.info().position == position
    assert "copied 3 files (13 B), deleted 2" in run("sync", "tree", url, "--delete").stdout
    run("sync", url, "mirror", "--delete")
    mirror, wanted = described(Path("mirror")), described(tree)
    assert mirror.keys() == wanted.keys()
    assert all(mirror[path] == wanted[path] for path in wanted.keys() - {".", "sub"})
    run("sync", "missing", url, "--delete", expect=ExitCode.NOT_FOUND)
    run("sync", f"{url}/sub", url, "--delete", expect=ExitCode.USAGE)
    assert volume.exists("sub/mid")


def test_sync_deletes_nothing_if_the_source_is_unreadable(run, volume, url, tree, monkeypatch):
    volume.put("sub/kept", b"x")
    iterdir = Path.iterdir

    def refusing(path):
        if path.name == "sub":
            raise PermissionError(13, "Permission denied")
        return iterdir(path)

    monkeypatch.setattr(Path, "iterdir", refusing)  # File modes do not stop root.
    told = run("sync", "tree", url, "--delete", expect=ExitCode.FAILED).stderr
    assert "deleting nothing" in told and volume.exists("sub/kept") and volume.exists("sub-x")


def test_listing_reading_and_deleting(run, volume, url):
    volume.batch.put({"d/e/f": b"0123456789", "d/[/x]\x1b": b"ab", "top": b"c"}, mtime_ns=0)
    assert f"{url}/\n" in run("ls").stdout
    assert run("ls", url).stdout == "d/\ntop\n"
    assert run("ls", "-r", f"{url}/d").stdout == "[/x]\\x1b\ne/f\n"
    assert run("ls", "-l", f"{url}/top").stdout.endswith("\t1\t1970-01-01 00:00:00\ttop\n")
    assert [each["size"] for each in json.loads(run("ls", "-r", "--json", url).stdout)] == [
        2,
        10,
        1,
    ]
    assert run("cat", f"{url}/d/e/f", "--offset", "2", "--length", "3").stdout == "234"
    done = run("cat", f"{url}/none", f"{url}/top", expect=ExitCode.NOT_FOUND)
    assert done.stdout == "c" and f"{url}/none" in done.stderr
    assert json.loads(run("du", url, "-d", "1", "--json").stdout) == [
        {"url": f"{url}/", "bytes": 13, "files": 3},
        {"url": f"{url}/d/", "bytes": 12, "files": 2},
    ]
    run("ls", f"{url}/none", expect=ExitCode.NOT_FOUND)
    run("rm", f"{url}/d", expect=ExitCode.USAGE)
    run("rm", f"{url}/none", expect=ExitCode.NOT_FOUND)
    run("rm", "-rf", f"{url}/none", f"{url}/d")
    run("rm", "-r", url, stdin="n\n", expect=ExitCode.FAILED)
    assert paths(volume) == ["top"]
    run("rm", "-r", url, "--yes")
    assert paths(volume) == []


@pytest.mark.full
@pytest.mark.parametrize("command", ["cat", "ls"])
def test_a_closed_pipe_is_quiet(run, volume, url, tmp_path, command):
    volume.put("file", LARGE[:200_000])
    reader, writer = os.pipe()
    os.close(reader)
    options = ("--context", str(tmp_path / "context.toml"), "--deadline", "60")
    with os.fdopen(writer, "wb") as pipe:
        done = subprocess.run(
            [sys.executable, "-m", "holdfast", command, f"{url}/file", *options],
            stdout=pipe,
            stderr=subprocess.PIPE,
            timeout=120,
        )
    assert (done.returncode, done.stderr) == (0, b"")


def test_s3_keys_that_no_local_file_can_have_are_reported(run, volume, url, tmp_path):
    for key in ("../../outside/file", "/absolute", "./dot", "plain"):
        volume.objects.put(key, b"x")
    result = run("cp", "--recursive", f"{url}/", str(tmp_path / "a/b/c"), expect=ExitCode.USAGE)
    assert all(name in result.stderr for name in ("outside/file", "absolute", "dot"))
    assert [each.name for each in (tmp_path / "a").rglob("*")] == ["b", "c", "plain"]
