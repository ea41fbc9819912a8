"""The tools list, glob and grep."""

import glob
import subprocess
from pathlib import Path

import pytest

import holdfast_kvstore
from holdfast import VolumeBatch
from holdfast_gateways.mcp import pages
from tests.support.volumes.limited_keys import limited  # noqa: F401

SOURCE = Path(holdfast_kvstore.__file__).parent


@pytest.fixture
def fetched(monkeypatch):
    """The paths whose content was fetched."""
    paths, get = [], VolumeBatch.get

    def counting(self, wanted, **options):
        paths.extend(wanted)
        return get(self, wanted, **options)

    monkeypatch.setattr(VolumeBatch, "get", counting)
    return paths


def test_results_equal_those_of_real_programs(attach, volume):
    names = glob.glob("**/*.py", root_dir=SOURCE, recursive=True)  # noqa: PTH207
    volume.batch.put({name: (SOURCE / name).read_bytes() for name in names})
    agent = attach(volume.name)
    for pattern in (r"^def \w+\(", "Error$", r"^\s+return None"):
        command = ["grep", "-HnP", pattern, *sorted(names)]
        expected = subprocess.check_output(command, cwd=SOURCE, text=True).splitlines()
        assert agent.paged("grep", pattern=pattern, limit=40) == expected
    for pattern in ("**/*.py", "*/__init__.py", "objects/[a-l]*.py", "s*/**/??????.py"):
        expected = sorted(glob.glob(pattern, root_dir=SOURCE, recursive=True))  # noqa: PTH207
        assert agent.paged("glob", pattern=pattern, limit=40) == expected


def test_patterns(attach, volume):
    files = {"a.ts": b"One\r\n\r\n", "s/b.tsx": b"\xffone", "s/t/c.py": b"", "#d e": b"a" * 50_000}
    volume.batch.put(files | {"long": "é".encode() * 900 + b"needle" + b"." * 900})
    agent = attach(volume.name)
    assert agent.paged("glob", pattern="*.{ts,tsx}") == ["a.ts", "s/b.tsx"]
    assert agent.paged("glob", pattern="./*.ts*") == ["a.ts"]
    assert agent.paged("glob", pattern="t/*", path="/s") == ["s/t/c.py"]
    assert agent.paged("glob", pattern="#d e") == ["#d e"]
    assert agent.glob(pattern="s") == "[No file matches.]"
    assert agent.grep(pattern="^.?one$", ignore_case=True) == "a.ts:1:One\ns/b.tsx:1:\ufffdone"
    assert agent.grep(pattern="^$") == "a.ts:2:"
    assert agent.grep(pattern="ne", glob="*.tsx", files_only=True) == "s/b.tsx"
    assert agent.grep(pattern="(a*)*b", path="#d e") == "[No line matches.]"
    assert "needle" in agent.grep(pattern="needle") and "column=851" in agent.grep(pattern="needle")
    assert "no lookaround" in agent.refused("grep", pattern="(?=a)")
    assert "fewer braces" in agent.refused("glob", pattern="{a,b}" * 40)
    assert "not a glob" in agent.refused("glob", pattern="a\\")
    assert "'..'" in agent.refused("glob", pattern="../*")
    assert "cursor" in agent.refused("glob", pattern="*", cursor="next")


def test_nothing_is_skipped_silently(attach, volume):
    objects = {f".git/objects/{n}": b"word" for n in range(1100)}
    others = {".github/a": b"word", "s/__pycache__/a": b"word", "binary": b"word\0", "huge": b""}
    volume.batch.put(objects | others)
    volume.truncate("huge", 1 << 30)
    volume.symlink(".github/a", "link")
    agent = attach(volume.name)
    match, *notes = agent.grep(pattern="word").split("\n")
    assert match == ".github/a:1:word" and len(notes) == 4
    for reason in ("2 path(s) of git or caches", "1 binary", "1 symbolic", "1 file(s) of more"):
        assert reason in "".join(notes)
    assert len(agent.paged("grep", pattern="word", path=".git", limit=600)) == 1100
    assert agent.paged("glob", pattern="**/__pycache__/*") == ["s/__pycache__/a"]


def test_pages_lose_nothing_while_the_agent_fixes_what_it_found(attach, volume, monkeypatch):
    names = [f"{a}{b}" for a in ("a", "a.b/", "a/", "é") for b in "xyz"]
    volume.batch.put(dict.fromkeys(names, b"old\nold\n"))
    agent = attach(volume.name)
    assert agent.paged("list", limit=1) == agent.list().split("\n")
    assert len(agent.paged("grep", pattern="old", limit=1)) == 24
    with monkeypatch.context() as patch:
        patch.setattr(pages, "_PAGE_S", -1)
        assert len(agent.paged("grep", pattern="old")) == 24

    def fix(lines):
        for line in lines:
            if line.endswith(":1:old"):
                agent.edit(path=line[:-6], old_string="old\n", new_string="", replace_all=True)

    assert len(agent.paged("grep", fix, pattern="old", limit=5)) == 24
    assert agent.grep(pattern="old") == "[No line matches.]"


def test_a_second_grep_fetches_only_what_has_changed(attach, volume, fetched):
    volume.batch.put({f"{n:03}": b"old" + b"\n" * 1000 for n in range(300)})
    agent, small = attach(volume.name), attach(volume.name, cache_bytes=220_000)
    agent.grep(pattern="new")
    volume.put("007", b"new")
    volume.rename("008", "moved")
    fetched.clear()
    assert (agent.grep(pattern="new"), fetched) == ("007:1:new", ["007"])
    for _ in range(10):
        fetched.clear()
        small.grep(pattern="new")
    assert 100 < len(fetched) < 150
    for _ in range(10):  # The cache follows the agent to the files that did not fit.
        fetched.clear()
        small.grep(pattern="new", glob="2*")
    assert not fetched


def test_a_key_with_prefixes_finds_what_it_may_see(attach, volume, limited):  # noqa: F811
    seen = ["src/app/a", "src/app/b/c", "src/lib-1/d", "top/e"]
    volume.batch.put(dict.fromkeys([*seen, "src/secret", "secret"], b"word"))
    key = limited(prefixes=["src/app/", "src/app/b/", "src/lib*", "top/"])
    agent = attach(volume.name, key)
    assert agent.paged("list", limit=1) == ["src/", "top/"]
    assert agent.paged("list", path="src") == ["src/app/", "src/lib-1/"]
    assert agent.paged("glob", pattern="*", limit=1) == seen
    assert agent.paged("grep", pattern="word", path="src", files_only=True) == seen[:3]
    assert "only the user can grant" in agent.refused("read", path="secret")
    assert "cannot be undone" in agent.write(path="src/app/new", content="a")
    agent.edit(path="src/app/new", old_string="a", new_string="b")
    agent.move(source="src/app/new", destination="top/new")
    assert volume.get("top/new") == b"b"
    agent.refused("diff")
