"""`holdfast mcp` as a process: the tools of each key, reviews, and merges."""

import re

import pytest

from holdfast_cli.commands.volumes import mcp as command
from holdfast_cli.exit_codes import ExitCode
from tests.support.volumes.limited_keys import limited  # noqa: F401

READING = {"list", "read", "glob", "grep", "diff"}
WRITING = READING | {"write", "edit", "move", "delete", "checkpoint", "undo"}


def test_an_agent_works_with_the_default_key_of_its_clone(serve, clone):
    clone.put("secret", b"hunter2")
    clone.merge()
    clone.delete("secret")
    agent = serve(clone.name)
    tools = agent.tools()
    assert set(tools) == WRITING
    assert {name for name, it in tools.items() if it.annotations.read_only_hint} == READING
    destructive = {name for name, it in tools.items() if it.annotations.destructive_hint}
    assert destructive == WRITING - READING - {"checkpoint"}
    assert "No changes" in agent.diff()
    agent.move(source="a.txt", destination="b.txt")
    agent.edit(path="b.txt", old_string="one", new_string="two")
    agent.write(path="__pycache__/c", content="cached")
    assert agent.grep(pattern="t.o").startswith("b.txt:1:two\n")
    assert agent.paged("diff", patch=False) == ["renamed a.txt -> b.txt"]
    assert agent.diff().endswith("@@ -1 +1 @@\n-one\n+two") and "hunter2" not in agent.diff()
    assert "origin" in agent.refused("diff", incoming=True)
    agent.undo()
    assert agent.list() == "a.txt (4 bytes)"


def test_only_what_the_key_may_do_is_offered(attach, volume, clone, limited):  # noqa: F811
    def tools(name, *rules):
        return set(attach(name, limited(rules=list(rules))).tools())

    own, origin = f"read,list,write,delete volume={clone.name}", f"volume={volume.name}"
    assert tools(clone.name, f"read,list volume={clone.name}") == READING
    assert tools(clone.snapshot("s").name, own, f"read,list,write {origin}") == READING
    assert tools(clone.name, own, f"read,list {origin}") == WRITING | {"pull", "resolve"}
    assert tools(clone.name, own, f"read,list,write {origin}") >= {"merge"}
    assert tools(volume.name, f"read,list,write,delete,manage {origin}") == WRITING


def test_a_diff_is_paged_without_loss(attach, clone):
    agent = attach(clone.name)
    agent.checkpoint(label="before")
    text = "".join(f"{n}\n" for n in range(3000)) + "é" * 40_000 + "\n"
    clone.batch.put(dict.fromkeys(["d.txt", "d/e", "d0"], text.encode()))
    clone.rename("a.txt", "z.txt")
    found = clone.diff()
    expected = b"".join(found.patch(change) for change in found).decode()
    for since in ("", "before"):
        shown = "\n".join(agent.paged("diff", since=since)) + "\n"
        assert shown.replace("\n[The line continues:]", "") == expected
    assert agent.paged("diff", paths=["./d0"], patch=False) == ["added d0"]


def test_a_conflict_is_resolved_and_merged(attach, volume, clone):
    agent = attach(clone.name)
    agent.edit(path="a.txt", old_string="one", new_string="mine")
    volume.batch.put({"a.txt": b"theirs\n", "b.txt": b"new\n"})
    assert "conflict: a.txt" in agent.refused("merge")
    assert "+theirs" in agent.diff(incoming=True, paths=["a.txt"])
    agent.pull(paths=["b.txt"])
    assert agent.read(path="b.txt") == "1\tnew"
    stale = re.search('reviewed="(.*)"', agent.diff())[1]
    agent.edit(path="a.txt", old_string="mine", new_string="mine and theirs")
    volume.set_attributes("a.txt", mode=0o600)
    assert "since the review" in agent.refused("resolve", paths=["a.txt"])
    agent.diff(incoming=True)
    agent.resolve(paths=["/a.txt"])
    assert "read or diff" in agent.refused("merge", reviewed=stale)
    assert "dry_run" in agent.refused("merge", dryrun=True)
    assert "Would make 1 change" in agent.merge(dry_run=True)
    assert volume.get("a.txt") == b"theirs\n"
    agent.merge(reviewed=re.search('reviewed="(.*)"', agent.diff())[1])
    assert volume.get("a.txt") == b"mine and theirs\n"


def test_an_undone_pull_deletes_nothing_in_the_origin(attach, volume, clone):
    agent = attach(clone.name)
    volume.put("b.txt", b"theirs")
    agent.pull()
    agent.undo()
    assert not clone.exists("b.txt")
    agent.write(path="c.txt", content="mine")
    agent.merge()
    assert [it.path for it in volume.list()] == ["a.txt", "b.txt", "c.txt"]


def test_a_long_report_is_continued_without_a_second_merge(attach, volume, clone):
    names = [f"{n:03}{'x' * 200}" for n in range(200)]
    volume.batch.put(dict.fromkeys(names, b"theirs"))
    clone.batch.put(dict.fromkeys(names, b"mine"))
    lines = attach(clone.name).paged("merge", prefer="clone")
    assert [it.split()[1] for it in lines if it.startswith("overruled:")] == names


@pytest.mark.parametrize("name", ["holdfast://nothing", "holdfast://a/b"])
def test_a_wrong_volume_is_reported_at_the_start(run, name):
    done = run("mcp", name, expect=None)
    assert not done.stdout and name.removeprefix("holdfast://") in done.stderr


def test_a_missing_extra_is_named(run, monkeypatch):
    monkeypatch.setattr(command, "find_spec", lambda name: None)
    assert ".[mcp]" in run("mcp", "holdfast://a", expect=ExitCode.USAGE).stderr
