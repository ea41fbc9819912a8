"""The file commands see the tree as a local disk shows it: links, one entry a name, modes."""

import json
import os
import subprocess
from pathlib import Path

import pytest

import holdfast
from holdfast_cli.exit_codes import ExitCode
from ops import programs
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
FILES = ("run/model", "run/sub/part", "note", "new/model/inner", "new/other", "flat/sub")
LINKS = {"latest": "run", "chain": "latest", "far": "latest/model", "run/sub/up": ".."}


@pytest.fixture
def url(volume, tmp_path, monkeypatch):
    """A volume with `FILES` and `LINKS`. Each file holds its own path."""
    monkeypatch.chdir(tmp_path)
    volume.batch.put({path: path.encode() for path in FILES})
    for path, target in LINKS.items():
        volume.symlink(target, path)
    return f"holdfast://{volume.name}"


def build(top, files=FILES, links=LINKS):
    for path in files:
        Path(top, path).parent.mkdir(parents=True, exist_ok=True)
        Path(top, path).write_text(path)
    for path, target in links.items():
        Path(top, path).symlink_to(target)


def on_disk(top):
    """Returns the content of each file and the target of each link."""
    return {
        str(path.relative_to(top)): str(path.readlink()) if path.is_symlink() else path.read_text()
        for path in Path(top).rglob("*")
        if path.is_symlink() or path.is_file()
    }


def in_volume(volume):
    """As `on_disk`. It also checks that no name has both a file and a directory."""
    entries = list(volume.list(recursive=True))
    files = {it.path: it.target or volume.get(it.path).decode() for it in entries if not it.is_dir}
    assert not [it.path for it in entries for path in files if it.path.startswith(f"{path}/")]
    return files


@pytest.mark.programs
@pytest.mark.parametrize(
    "command",
    [
        "mv {local}/note {url}/latest/",
        "mv {local}/note {url}/chain",
        "mv {url}/note {url}/latest",
        "mv {url}/chain/model {local}/moved",
        "mv {url}/latest {url}/renamed",
        "mv {url}/latest {local}/moved",
        "mv {url}/latest/ {url}/renamed",
        "mv {url}/run {url}/latest/",
        "mv -f {url}/note {url}/far",
        "mv {url}/new {url}/note/below",
        "mv {local}/note {url}/far/",
        "cp {url}/far {local}/copy",
        "cp {url}/far {url}/latest/sub/",
        "cp {url}/note {local}/flat/sub {url}/new/model/inner/",
        "cp -f {local}/flat/sub {url}/latest",
        "cp -f {url}/flat/sub {url}/run/sub/up",
        "cp -r {local}/flat {url}/latest/copy",
        "cp -r {url}/latest {url}/copy",
        "cp -rL {url}/far {url}/new {local}/flat",
        "cp -rf {local}/new/. {url}/run",
        "cp -rf {url}/run/sub {url}/flat",
        "rm {url}/latest",
        "rm -r {url}/chain",
        "rm -r {url}/chain/sub",
        "rm {url}/run/sub/up/model",
    ],
)
def test_like_coreutils(run, volume, url, command):
    for top in ("ours", "theirs/local", "theirs/volume"):
        build(top)
    name, *words = command.format(local="theirs/local", url="theirs/volume").split()
    program = programs.find("coreutils").with_name(name)
    reference = subprocess.run([program, *words], capture_output=True, check=False)
    done = run(*command.format(local="ours", url=url).split(), expect=None)
    assert bool(done.stderr) == bool(reference.stderr), done.stderr
    assert (in_volume(volume), on_disk("ours")) == (
        on_disk("theirs/volume"),
        on_disk("theirs/local"),
    )


def test_reading_through_links(run, volume, url):
    assert run("cat", f"{url}/chain/model", f"{url}/far").stdout == "run/model" * 2
    assert run("ls", f"{url}/latest").stdout == "model\nsub/\n"
    assert run("ls", "-r", f"{url}/run/sub/up").stdout == "model\nsub/part\nsub/up\n"
    assert run("ls", "-l", f"{url}/latest").stdout.endswith("\tlatest -> run\n")
    listed = json.loads(run("ls", "--json", f"{url}/latest/").stdout)
    assert [each["path"] for each in listed] == ["latest/model", "latest/sub/"]
    (usage,) = json.loads(run("du", "--json", f"{url}/latest").stdout)
    assert (usage["url"], usage["files"]) == (f"{url}/latest/", 3)
    volume.symlink("../far", "flat/deep")
    run("cp", "-rL", f"{url}/flat", "flat")
    assert on_disk("flat") == {"deep": "run/model", "sub": "flat/sub"}
    volume.symlink("loop", "loop")
    assert run("ls", f"{url}/loop").stdout == "loop\n"
    assert "too many" in run("cat", f"{url}/loop", expect=ExitCode.NOT_FOUND).stderr


def test_sync_and_undelete_through_links(run, volume, url):
    volume.objects.configure(versioning="enabled")
    run("sync", f"{url}/chain", "copy")
    Path("copy/model").rename("copy/renamed")
    run("sync", "--delete", "copy", f"{url}/latest")
    assert (volume.get("run/renamed"), volume.exists("run/model")) == (b"run/model", False)
    run("undelete", f"{url}/latest/model")
    assert in_volume(volume)["run/model"] == "run/model"
    run("sync", "--delete", f"{url}/latest", f"{url}/run/sub", expect=ExitCode.USAGE)
    assert "leave out the '/'" in run("rm", "-r", f"{url}/latest/", expect=ExitCode.USAGE).stderr


def test_a_link_leads_no_further_than_its_maker_could(run, flash_cluster, client, volume, url):
    rules = ["read,write,list prefix=agent/", "read prefix=run/"]
    key = client.keys.create(rules=[f"{it} volume={volume.name}" for it in rules]).token
    with holdfast.connect(flash_cluster.address, key=key, timeouts=PATIENT) as limited:
        for name in ("run", "new"):
            limited.volume(volume.name).symlink(f"../{name}", f"agent/{name}")
    build("local")
    before = in_volume(volume)
    assert run("cat", f"{url}/agent/run/model").stdout == "run/model"
    for command in (
        "cat {}/agent/new/other",
        "ls {}/agent/new/",
        "sync {}/agent/new copy",
        "cp -rL {}/agent/new copy",
        "mv -f local/note {}/agent/run",
        "mv {}/agent/run/model moved",
        "sync --delete local {}/agent/run",
        "rm {}/agent/run/model",
    ):
        told = run(*command.format(url).split(), expect=ExitCode.REFUSED).stderr
        assert "outside the prefixes" in told
    assert in_volume(volume) == before


def test_no_file_and_directory_get_one_name(run, volume, url):
    build("local", ["latest/deep/file", "note/file", "run/sub", "fine"], {"new": "fine"})
    Path("local/far").mkdir()
    Path("local/flat").write_bytes(bytes(2 << 20))
    wanted = in_volume(volume) | {"fine": "fine"}
    for command in (("cp", "-rf", "local/", url), ("sync", "local", url)):
        told = run(*command, expect=ExitCode.USAGE).stderr
        assert f"{url}/latest is a file or a symbolic link" in told
        assert f"{url}/run/sub: the destination is a directory" in told
        assert in_volume(volume) == wanted
    run("cp", "-f", "-", f"{url}/note/piped", stdin="text", expect=ExitCode.USAGE)
    run("sync", "--delete", "local", url)
    assert in_volume(volume) == on_disk("local")


def test_sources_do_not_hide_each_other(run, volume, url):
    run("cp", "-r", f"{url}/new/", f"{url}/run/", f"{url}/both/", expect=ExitCode.USAGE)
    in_volume(volume)
    volume.batch.put({"s3/a": b"file", "s3/a/b": b"below"})
    run("mv", f"{url}/s3/a/", f"{url}/apart")
    assert in_volume(volume)["apart/b"] == "below"


def test_undelete_hides_nothing(run, volume, url):
    volume.objects.configure(versioning="enabled")
    volume.batch.delete(["note", "flat/sub", "new/other"])
    volume.batch.put({"note/file": b"new", "flat": b"new"})
    done = run("undelete", url, "--since", "1h", expect=ExitCode.USAGE)
    assert done.stdout == "restored 1 path\n" and done.stderr.count(url) >= 2
    assert {"note/file", "flat", "new/other"} <= in_volume(volume).keys()


def test_sync_carries_a_change_of_mode_alone(run, volume, url):
    build("local", ["bin/tool"], {})
    run("sync", "local", f"{url}/up")
    run("sync", f"{url}/up", f"{url}/copy")
    run("sync", f"{url}/copy", "down")
    etag = volume.stat("up/bin/tool").etag
    Path("local/bin/tool").chmod(0o4750)
    assert run("sync", "-n", "local", f"{url}/up").stdout == f"chmod {url}/up/bin/tool\n"
    Path("local/bin").chmod(0o710)
    for pair in (("local", f"{url}/up"), (f"{url}/up", f"{url}/copy"), (f"{url}/copy", "down")):
        assert run("sync", *pair).stdout == "copied 0 files (0 B), changed 1 mode\n"
        assert run("sync", "-n", *pair).stdout == ""
    assert (volume.stat("up/bin/tool").etag, volume.stat("copy/bin/tool").mode) == (etag, 0o4750)
    assert [Path("down", it).stat().st_mode & 0o7777 for it in ("bin", "bin/tool")] == [
        0o710,
        0o750,
    ]


TREE = ("a.tmp", "b1", "[x]", "logs/x", "logs/old/y.txt", "src/logs", "src/a.tmp", "src/.git/HEAD")
STALE = ("gone/deep/k.tmp", "gone/deep/z", "gone/all/z", "gone/z", "logs/stale", "old/.git/HEAD")


@pytest.mark.programs
@pytest.mark.parametrize(
    "patterns",
    [
        "*.tmp .git",
        "logs/ /a.tmp",
        "logs/* /tree/src",
        "**/old/*.txt gone/**/z tree/b?",
        r"[!a][[:digit:]] \[x] src/***",
    ],
)
def test_exclude_like_rsync(run, volume, tmp_path, monkeypatch, patterns):
    monkeypatch.chdir(tmp_path)
    url, options = f"holdfast://{volume.name}", [f"--exclude={it}" for it in patterns.split()]
    build("tree", TREE, {})
    for top in ("synced", "down"):
        build(top, STALE, {})
    volume.batch.put({f"synced/{path}": path.encode() for path in STALE})
    for arguments in (("--delete", "tree/", "synced"), ("tree", "copied/")):
        subprocess.run([programs.find("rsync"), "-a", *options, *arguments], check=True)
    run("sync", "--delete", *options, "tree", f"{url}/synced")
    run("cp", "-r", *options, "tree", f"{url}/copied/")
    wanted = {it: text for it, text in on_disk(".").items() if it.startswith(("synced", "copied"))}
    assert in_volume(volume) == wanted
    run("cp", "-r", "tree", url)
    run("sync", "--delete", *options, f"{url}/tree", "down")
    assert on_disk("down") == on_disk("synced")


def test_what_is_excluded_is_not_read(run, volume, url):
    build("local", ["kept", "named.tmp"], {})
    Path("local/pipes").mkdir()
    os.mkfifo("local/pipes/pipe")
    run("sync", "--exclude", "pipes/", "local", f"{url}/synced")
    run("cp", "--exclude", "*.tmp", "local/kept", "local/named.tmp", f"{url}/copied/")
    assert [entry.path for entry in volume.list("copied/")] == ["copied/kept"]
    for pattern, told in {"": "names no file", "a[": "not closed", "[z-a]": "range"}.items():
        assert told in run("sync", "--exclude", pattern, "local", url, expect=ExitCode.USAGE).stderr
