"""Diffs and merges on a real cluster: at once, with limited keys, audited, and as commands."""

import json
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import pytest

import holdfast
from holdfast_cli.exit_codes import ExitCode
from tests.support.rounds import full_only
from tests.support.volumes.limited_keys import DATA, denied, limited  # noqa: F401


@pytest.mark.parametrize("files", [2, full_only(500)], ids=["one step", "several steps"])
def test_of_twenty_clones_that_merge_at_once_those_without_conflicts_succeed(volume, files):
    """Clones 0 to 4 change what the origin has changed, and 5 to 9 all change one file."""
    volume.batch.put({"origin's": b"", "contested": b""})
    clones = [volume.clone(f"{volume.name}-{number}") for number in range(20)]
    volume.put("origin's", b"origin")
    for number, clone in enumerate(clones):
        clone.mkdir("results")
        clone.batch.put({f"results/{number}-{it}": DATA for it in range(files)})
        if number < 10:
            clone.put("contested" if number >= 5 else "origin's", b"%d" % number)
    barrier = Barrier(len(clones), timeout=60)

    def merges(clone):
        barrier.wait()
        try:
            return clone.merge().changes > 0
        except holdfast.MergeConflict:
            return False

    with ThreadPoolExecutor(len(clones)) as pool:
        merged = {number for number, is_merged in enumerate(pool.map(merges, clones)) if is_merged}
    winner = int(volume.get("contested"))
    assert merged == {winner, *range(10, 20)} and volume.get("origin's") == b"origin"
    expected = {f"results/{number}-{it}" for number in merged for it in range(files)}
    assert {it.path for it in volume.list("results/")} == expected
    assert volume.check().ok


@pytest.mark.full
@pytest.mark.heavy
@pytest.mark.timeout(1200)
def test_a_directory_of_100_000_files_is_merged_and_then_deleted(volume):
    clone = volume.clone(f"{volume.name}-clone")
    clone.batch.put({f"many/{number}": b"" for number in range(100_000)})
    assert clone.merge().changes == 100_000 == sum(1 for _ in volume.list("many/"))
    clone.delete("many", recursive=True)
    assert clone.merge().changes == 100_000 and not volume.exists("many")


def test_a_key_compares_and_merges_only_its_prefixes(volume, limited):  # noqa: F811
    volume.batch.put({"hidden/old": b"old", "in/old": b"old"})
    clone = volume.clone(f"{volume.name}-clone")
    clone.rename("hidden/old", "in/arrived")
    clone.rename("in/old", "hidden/left")
    names = [volume.name, clone.name]
    inside = limited(volumes=names, prefixes=["in/"]).volume(clone.name)
    found = [(it.kind, it.path, it.before and it.before.path) for it in inside.diff()]
    assert found == [("added", "in/arrived", None), ("deleted", "in/old", "in/old")]
    denied(
        lambda: inside.diff(paths=["hidden"]),
        limited(volumes=[clone.name]).volume(clone.name).merge,
        limited(volumes=names, actions=["read", "list", "create"]).volume(clone.name).merge,
        limited(volumes=names, actions=["list", "write", "delete"]).volume(clone.name).merge,
    )
    inside.merge()
    assert [it.path for it in volume.list(recursive=True)] == ["hidden/old", "in/arrived"]
    assert [it.path for it in clone.diff()] == ["hidden/left", "hidden/old"]


def test_a_key_for_the_clone_alone_learns_nothing_of_what_was_removed(volume, limited):  # noqa: F811
    volume.put(".env", b"SECRET=1")
    clone = volume.clone(f"{volume.name}-clone")
    clone.delete(".env")
    denied(limited(volumes=[clone.name]).volume(clone.name).diff)
    rules = [f"read,list volume={clone.name}", f"list volume={volume.name}"]
    diff = limited(rules=rules).volume(clone.name).diff()
    denied(lambda: diff.patch(next(diff)))


def test_a_merged_link_leads_no_further_than_its_maker_or_its_merger(volume, limited):  # noqa: F811
    volume.put("secret", b"secret")
    volume.symlink("../../secret", "in/old/link")
    clone = volume.clone(f"{volume.name}-clone")
    inside = limited(volumes=[volume.name, clone.name], prefixes=["in/"]).volume(clone.name)
    inside.symlink("../secret", "in/made")
    inside.rename("in/old", "in/moved")
    clone.symlink("../secret", "in/free")
    clone.merge()
    clone.symlink("../secret", "in/merged")
    inside.merge()
    assert volume.get("in/free") == b"secret"
    denied(*(lambda it=it: volume.get(it) for it in ("in/made", "in/moved/link", "in/merged")))


def test_the_audit_log_has_each_change_of_a_merge_and_none_of_a_refused_one(client, volume):
    volume.batch.put({"gone": b"", "old": b"", "both": b""})
    clone = volume.clone(f"{volume.name}-clone")
    clone.delete("gone")
    clone.rename("old", "new")
    for each in (clone, volume):
        each.put("both", each.name.encode())
    volume.update(audit="writes")
    with pytest.raises(holdfast.MergeConflict):
        clone.merge()
    clone.merge(prefer="clone", dry_run=True)
    clone.merge(prefer="clone")
    records = list(client.audit.records())
    changes = [(it.action, it.path) for it in records if it.volume == volume.name and it.path]
    assert changes == [("Rename", "new"), ("Delete", "gone"), ("Copy", "both")]
    merges = [
        it.detail.split()[0]
        for it in records
        if it.action == "MergeVolume" and it.volume == volume.name
    ]
    assert merges == ["refused=conflicts", "changes=3"]


def test_a_key_merges_and_pulls_no_text_that_it_may_not_read(volume, limited):  # noqa: F811
    volume.put("text", b"a\n\nb\n")
    clone = volume.clone(f"{volume.name}-clone")
    volume.put("text", b"secret\n\nb\n")
    clone.put("text", b"a\n\nB\n")
    rules = [f"read,list,write,delete volume={clone.name}", f"list,write volume={volume.name}"]
    blind = limited(rules=rules).volume(clone.name)
    denied(blind.pull, limited(volumes=[clone.name]).volume(clone.name).pull)
    with pytest.raises(holdfast.MergeConflict):
        blind.merge()
    rules[1] = f"list,read volume={volume.name}"
    reader = limited(rules=rules).volume(clone.name)
    denied(reader.merge)
    assert reader.pull().combined == ("text",) and clone.get("text") == b"secret\n\nB\n"


def test_a_key_that_cannot_read_the_ignore_file_does_not_merge(volume, limited):  # noqa: F811
    clone = volume.clone(f"{volume.name}-clone")
    clone.batch.put({".holdfastignore": b".env", "in/.env": b"", "in/work": b""})
    names = [volume.name, clone.name]
    denied(limited(volumes=names, prefixes=["in/"]).volume(clone.name).merge)
    limited(volumes=names, prefixes=["in/", ".holdfastignore*"]).volume(clone.name).merge()
    assert [it.path for it in volume.list("in/")] == ["in/work"]


def test_the_commands_pull_resolve_exclude_and_delete(run, client, volume):
    volume.batch.put({"both": b"0", "text": b"a\n\nb\n"})
    clone = volume.clone(name := f"{volume.name}-clone")
    volume.batch.put({"both": b"1", "text": b"A\n\nb\n"})
    clone.batch.put({"both": b"2", "text": b"a\n\nB\n", "x.log": b""})
    assert run("volume", "diff", name, "--incoming").stdout == "changed\tboth\nchanged\ttext\n"
    assert "both\tchanged on both" in run("volume", "pull", name, expect=ExitCode.FAILED).stdout
    assert "resolved 1 conflict" in run("volume", "resolve", name, "both").stdout
    assert "combined: text" in run("volume", "pull", name).stdout
    advice = run("volume", "diff", name, "--exclude", "*.log").stderr.partition("state: ")[2]
    assert (
        "excluded: x.log" in run("volume", "merge", name, "--delete", *shlex.split(advice)).stdout
    )
    assert volume.batch.get(["both", "text"]) == [b"2", b"A\n\nB\n"] and not volume.exists("x.log")
    with pytest.raises(holdfast.NotFound):
        client.volume(name)


def test_git_turns_the_base_into_the_clone_with_the_patch(run, volume, tmp_path):
    lines = b"".join(b"line %d\n" % number for number in range(400))
    names = ["edited", "gone", "moved", "script", "was a file", 'odd "é"\tname', "lib/module"]
    volume.batch.put(dict.fromkeys(names, lines))
    clone = volume.clone(f"{volume.name}-clone")
    clone.write("edited", 700, b"\r\nform\ffeed")
    clone.append(names[5], b"no final newline")
    clone.delete("gone")
    clone.rename("moved", "lib/moved")
    clone.append("lib/moved", b"more\n")
    clone.set_attributes("script", mode=0o755)
    clone.delete("was a file")
    clone.symlink("edited", "was a file")
    clone.batch.put({"empty": b"", "new dir/new file": b"new\n"})
    for each in (volume, clone):
        run("cp", "-r", f"holdfast://{each.name}/", str(tmp_path / each.name))
    patch = run("volume", "diff", clone.name, "--patch").stdout.encode()
    folder = tmp_path / volume.name
    subprocess.run(["git", "apply"], input=patch, cwd=folder, check=True, timeout=60)
    compare = ["git", "diff", "--no-index", "--exit-code", volume.name, clone.name]
    subprocess.run(compare, cwd=tmp_path, check=True, timeout=60)


def test_the_commands_list_changes_and_conflicts(run, volume):
    volume.batch.put({"lib/a": b"", "both": b""})
    clone = volume.clone(name := f"{volume.name}-clone")
    clone.rename("lib", "src")
    clone.put("photo", b"\0\1")
    for each in (clone, volume):
        each.put("both", each.name.encode())
    listed = run("volume", "diff", name)
    assert listed.stdout == "changed\tboth\nadded\tphoto\nrenamed\tlib/ -> src/\n"
    patch = run("volume", "diff", name, "--patch").stdout
    assert "Binary files /dev/null and b/photo differ" in patch
    clone.put("large", b"text\n" * 300_000)
    assert (
        "Binary files /dev/null and b/large differ" in run("volume", "diff", name, "--patch").stdout
    )
    clone.delete("large")
    listed = run("volume", "diff", name)
    assert "# renamed directory lib/ to src/" in patch
    found = json.loads(run("volume", "diff", name, "--json").stdout)
    assert [it["path"] for it in found["differences"]] == ["both", "photo", "src/"]
    assert listed.stderr.split()[-2:] == ["--reviewed", found["state"]]
    advice = run("volume", "diff", name, "--path", "photo").stderr.partition("state: ")[2]
    assert "1 change" in run("volume", "merge", name, "--dry-run", *advice.split()).stdout

    refused = run("volume", "merge", name, expect=ExitCode.FAILED)
    assert "both\tchanged on both sides" in refused.stdout
    run("volume", "merge", name, "--path", "", expect=ExitCode.USAGE)
    assert (
        "would make 1 change" in run("volume", "merge", name, "--path", "photo", "--dry-run").stdout
    )
    merged = run(
        "volume", "merge", name, "--prefer", "origin", "--reviewed", found["state"], "--json"
    )
    conflicts = {"both": "changed on both sides"}
    rest = {"combined": [], "excluded": [], "notes": {}}
    assert (
        json.loads(merged.stdout) == {"merged": True, "changes": 2, "conflicts": conflicts} | rest
    )
    assert run("volume", "diff", volume.name, name).stdout == "changed\tboth\n"
