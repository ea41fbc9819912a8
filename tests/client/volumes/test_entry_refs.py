"""Calls that name an inode find it wherever other clients have moved it."""

import random

import pytest

import holdfast
from holdfast import EntryRef, FileRef, FileWrite
from holdfast.errors import NotFound
from tests.support.patience import PATIENT
from tests.support.rounds import draw_seed, rounds


@pytest.fixture
def local(in_process):
    return in_process.volume("home", create=True)


def seen(volume, path, top=""):
    """Returns what a mount of `top` knows after it has looked a path up."""
    ends = [at + 1 for at, it in enumerate(path.removesuffix("/")) if it == "/"]
    directories = [path[:end] for end in [0, *ends] if end >= len(top)]
    inodes = [volume.posix.stat(FileRef(it)).inode for it in (*directories, path)]
    return EntryRef(path, tuple(inodes[:-1]), volume.info().position, inodes[-1])


def inside(directory, name):
    return EntryRef(
        directory.path + name, (*directory.directories, directory.inode), directory.position
    )


def path_of(volume, ref):
    try:
        return volume.posix.stat(ref).path
    except NotFound as error:
        return "stale" if error.details["stale"] else None


@pytest.mark.parametrize("round_number", range(rounds(2, 30)))
def test_every_old_reference_leads_where_a_listing_shows_its_inode(local, round_number):
    print("seed", seed := draw_seed() + round_number)
    draw, refs = random.Random(seed), []

    def present(directory=""):
        for entry in local.posix.list_page(FileRef(directory))[0]:
            yield entry.inode, entry.path
            yield from present(entry.path) if entry.is_dir else ()

    for step in range(80):
        paths = ["", *dict(present()).values()]
        directory = draw.choice([it for it in paths if not it or it.endswith("/")])
        old, new, choice = draw.choice(paths), f"{directory}{step}", draw.random()
        if choice < 0.4 or not old:
            local.put(new + draw.choice(["", "/f", "/d/f"]), b"")
        elif choice < 0.93 and not new.startswith(old):
            local.rename(old, new)
        elif choice >= 0.93:
            local.delete(old, recursive=True)
        where = dict(present())
        refs += [seen(local, it) for it in draw.sample(sorted(where.values()), min(2, len(where)))]
        for ref in draw.sample(refs, min(20, len(refs))):
            assert path_of(local, ref) == where.get(ref.inode, "stale"), (step, ref)


def test_each_call_acts_at_the_present_path_and_is_logged_with_it(local):
    posix = local.posix
    local.batch.put({"a/b/f": b"", "a/c/g": b""})
    file, first, second = (seen(local, it) for it in ("a/b/f", "a/b/", "a/c/"))
    local.rename("a/b", "x/y")
    local.rename("a", "z")
    position = local.info().position
    posix.update(file, [FileWrite(0, b"data")]).close()
    posix.link(file, inside(second, "linked"))
    posix.rename(inside(second, "g"), inside(first, "h"))
    posix.remove(inside(first, "f"))
    posix.set_attributes(file, mode=0o600)
    assert [(it.kind, it.path) for it in local.changes(position)] == [
        ("write", "x/y/f"),
        ("put", "z/c/linked"),
        ("rename", "x/y/h"),
        ("delete", "x/y/f"),
        ("attributes", "z/c/linked"),
    ]
    posix.mkdir(inside(first, "a"))
    assert [it.path for it in posix.list_page(first, b"a/b/a/")[0]] == ["x/y/h"]


def test_what_has_left_the_top_or_the_sight_of_the_key_is_stale(flash_cluster, client, volume):
    volume.batch.put({f"w/{name}/f": b"" for name in ("stays", "leaves", "hides")})
    refs = [seen(volume, f"w/{name}/f") for name in ("stays", "leaves", "hides")]
    below_top = seen(volume, "w/leaves/f", "w/")
    for name, path in {"stays": "w/new", "leaves": "listed/new", "hides": "secret/new"}.items():
        volume.rename(f"w/{name}", path)
    assert path_of(volume, below_top) == "stale"
    actions = ["read", "list", "write"]
    key = client.keys.create(volumes=[volume.name], prefixes=["w/", "listed/"], actions=actions)
    with holdfast.connect(flash_cluster.address, key=key.token, timeouts=PATIENT) as cluster:
        narrow = cluster.volume(volume.name)
        assert [path_of(narrow, it) for it in refs] == ["w/new/f", "listed/new/f", "stale"]
        with pytest.raises(NotFound) as refusal:
            narrow.posix.update(refs[2], [FileWrite(0, b"data")])
        assert "secret" not in str(refusal.value)
    assert volume.get("secret/new/f") == b""


def test_a_call_from_before_a_rollback_is_refused_with_its_position(local):
    local.put("f", b"old")
    file = seen(local, "f")
    local.snapshot("before")
    local.rollback("before")
    position = local.info().position
    for call in (local.posix.stat, local.posix.update):
        with pytest.raises(NotFound) as refusal:
            call(file)
        assert refusal.value.details == {"stale": "true", "reset": str(position)}
    assert local.posix.stat(file._replace(position=position)).size == 3
