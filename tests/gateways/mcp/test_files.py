"""The tools that read and change single files."""

import re

import pytest

from holdfast import Posix


@pytest.fixture
def agent(attach, volume):
    return attach(volume.name)


def test_a_file_is_read_in_pages_that_lose_nothing(agent, volume):
    lines = [f"line {n}" for n in range(4500)]
    lines[7], lines[8], lines[-1] = "é€😀" * 9_000, "", "x" * 32_001
    volume.put("a", "\n".join(lines).encode())
    seen, position = {}, {}
    while position is not None:
        text = agent.read(path="/a", **position)
        for number, line in re.findall(r"(?m)^(\d+)\t(.*)$", text):
            seen[int(number)] = seen.get(int(number), "") + line
        position = {k: int(v) for k, v in re.findall(r"(offset|column)=(\d+)", text)} or None
    assert seen == dict(enumerate(lines, 1))
    assert agent.read(path="./a", offset=2, limit=1).startswith("2\tline 1\n[")
    assert "has 4500 lines" in agent.refused("read", path="a", offset=4501)


def test_errors_of_read_say_what_to_do(agent, volume):
    volume.batch.put({"d/binary": b"a\0b", "huge": b"", "empty": b""})
    volume.truncate("huge", 1 << 30)
    assert "use list" in agent.refused("read", path="d")
    assert "binary file of 3 bytes" in agent.refused("read", path="d/binary")
    assert "1073741824 bytes" in agent.refused("read", path="huge")
    assert "list or glob" in agent.refused("read", path="nothing")
    assert "'..'" in agent.refused("read", path="d/../empty")
    assert "leave out ['file']" in agent.refused("read", path="empty", file="empty")
    assert agent.read(path="empty") == "[The file is empty.]"


@pytest.mark.parametrize(
    ("before", "old", "new", "after"),
    [
        (b"\xef\xbb\xbfa\r\nb\r\nc", "a\nb", "x\ny\nz", b"\xef\xbb\xbfx\r\ny\r\nz\r\nc"),
        (b"a\r\nb", "b", "b\nc", b"a\r\nb\r\nc"),
        (b"a\r\nb\r\n", "\nb", "", b"a\r\n"),
        (b"a\r\nb\nc\n", "b\n", "b\nd\n", b"a\r\nb\nd\nc\n"),
        (b"a\r\nb\r\n", "a\r\n", "a\n", b"a\nb\r\n"),
        (b"caf\xe9 = 1\n", "= 1", r"= \1", b"caf\xe9 = \\1\n"),
        (b"all", "all", "", b""),
        (b"x" * 300_000 + b"end", "end", "é", b"x" * 300_000 + "é".encode()),
    ],
    ids=range(8),
)
def test_an_edit_keeps_all_else(agent, volume, before, old, new, after):
    was = volume.put("a", before, mode=0o755, metadata={"k": "v"} if len(before) % 2 else {})
    agent.edit(path="a", old_string=old, new_string=new)
    now = volume.stat("a")
    assert volume.get("a") == after
    assert (now.inode, now.mode, now.metadata) == (was.inode, 0o755, was.metadata)


def test_an_edit_must_be_unambiguous(agent, volume):
    volume.put("a", b"x = 1\naaa\nx = 1\n\xff")
    edit = {"path": "a", "new_string": "y"}
    assert "2 times, first at lines [1, 3]" in agent.refused("edit", old_string="x =", **edit)
    assert "2 times" in agent.refused("edit", old_string="aa", **edit)
    assert "not found" in agent.refused("edit", old_string="z", **edit)
    assert "empty" in agent.refused("edit", old_string="", **edit)
    assert "not UTF-8" in agent.refused("edit", path="a", old_string="aaa", new_string="é")
    assert "Replaced 2" in agent.edit(old_string="x", replace_all=True, **edit)
    assert volume.get("a") == b"y = 1\naaa\ny = 1\n\xff"


@pytest.mark.parametrize("replaces", [False, True])
def test_an_edit_keeps_a_concurrent_change(agent, volume, monkeypatch, replaces):
    volume.put("a", b"one\n")
    update = Posix.update

    def overtaken(*arguments, **options):
        monkeypatch.undo()
        volume.put("a", b"one\ntwo\n") if replaces else volume.append("a", b"two\n")
        return update(*arguments, **options)

    monkeypatch.setattr(Posix, "update", overtaken)
    agent.edit(path="a", old_string="one", new_string="1")
    assert volume.get("a") == b"1\ntwo\n"


def test_write_replaces_only_what_the_agent_knows(agent, volume):
    volume.put("d/a", b"theirs")
    assert "read it first" in agent.refused("write", path="d/a", content="mine")
    agent.read(path="d/a")
    agent.edit(path="d/a", old_string="theirs", new_string="ours")
    agent.write(path="d/a", content="null")
    agent.write(path="d//a", content='{"a": 1}')
    assert volume.get("d/a") == b'{"a": 1}'
    volume.append("d/a", b"more")
    assert "read it first" in agent.refused("write", path="d/a", content="")
    agent.write(path="d/a", content="", overwrite=True)
    for path in ("d", "e/", ""):
        assert "names a directory" in agent.refused("write", path=path, content="", overwrite=True)
    assert "is a file" in agent.refused("write", path="d/a/b", content="")
    assert [(it.path, it.size) for it in volume.list(recursive=True)] == [("d/a", 0)]


def test_move_and_delete_destroy_only_what_is_named(agent, volume):
    volume.batch.put({"a": b"a", "b": b"b", "d/c": b"c"})
    assert "overwrite=true" in agent.refused("move", source="a", destination="b")
    for source, destination in (("a", "d"), ("a", "a"), ("d", "a"), ("d", "d/e"), ("/", "e")):
        agent.refused("move", source=source, destination=destination, overwrite=True)
    assert "recursive=true" in agent.refused("delete", path="d")
    assert "root" in agent.refused("delete", path=".", recursive=True)
    agent.move(source="a", destination="b", overwrite=True)
    agent.move(source="d/", destination="e/f/")
    assert agent.paged("glob", pattern="*") == ["b", "e/f/c"]
    agent.delete(path="e", recursive=True)
    assert agent.list() == "b (1 bytes)"


def test_only_read_follows_a_symbolic_link(agent, volume):
    volume.put("d/a", b"a")
    volume.symlink("d/a", "link")
    volume.symlink("gone", "dangling")
    assert agent.read(path="link") == "1\ta"
    agent.refused("read", path="dangling")
    assert "link -> d/a" in agent.list()
    assert "link to 'd/a'" in agent.refused("edit", path="link", old_string="a", new_string="b")
    assert "link to 'd/a'" in agent.refused("write", path="link", content="", overwrite=True)
    agent.delete(path="link")
    assert volume.get("d/a") == b"a"
