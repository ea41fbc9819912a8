"""`CachedPosix` gives the cluster's results, and others see its deferred changes."""

import contextlib
import random

import pytest

import holdfast
from holdfast import CachedPosix, FileRef, FileWrite, NameRef
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.posix import journal
from holdfast.errors import (
    HoldfastError,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    QuotaExceeded,
)
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import namespace_pb2 as ns
from tests.support.patience import PATIENT
from tests.support.rounds import draw_seed, rounds

WAIT_S = 120
_PATHS = ["a", "b", "c", "d", "d/a", "d/b", "a/a", "a/b", "d/a/b"]


class User:
    def __init__(self):
        self.ended = 0

    def lease_begins(self):
        pass

    def lease_ends(self):
        self.ended += 1

    def may_defer(self, nbytes):
        return True

    def changes_lost(self, paths, incomplete, error):
        raise AssertionError(paths)


class Files:
    """Calls by path, as a mount makes them."""

    def __init__(self, posix, prefix):
        self.posix, self.prefix = posix, prefix

    def name(self, path):
        directory = self.prefix + path[: path.rfind("/") + 1]
        return NameRef(self.prefix + path, self.stat(directory[len(self.prefix) :]).inode)

    def ref(self, path):
        found = self.stat(path)
        return FileRef(found.path, found.inode)

    def stat(self, path):
        return self.posix.stat(FileRef(self.prefix + path))

    def create(self, path):
        with self.posix.create(self.name(path), mode=0o640) as pinned:
            return pinned.info

    def write(self, path, offset, data, kept_bytes=None):
        writes = [FileWrite(offset, data)]
        with self.posix.update(self.ref(path), writes, kept_bytes=kept_bytes) as pinned:
            return pinned.info, pinned.read()

    def put(self, path, data):
        self.create(path)
        self.write(path, 0, data)

    def read(self, path):
        with self.posix.open(self.name(path)) as pinned:
            return pinned.info, b"" if pinned.info.is_dir or pinned.info.target else pinned.read()

    def mkdir(self, path):
        return self.posix.mkdir(self.name(path))

    def symlink(self, path, target):
        return self.posix.symlink(target, self.name(path))

    def link(self, source, path):
        return self.posix.link(self.ref(source), self.name(path))

    def remove(self, path, suffix=""):
        return self.posix.remove(self.name(path)._replace(path=self.prefix + path + suffix))

    def rename(self, source, path, if_absent=False):
        return self.posix.rename(self.name(source), self.name(path), if_absent=if_absent)

    def chmod(self, path, mode):
        return self.posix.set_attributes(self.ref(path), mode=mode, atime_ns=mode)

    def tree(self, path=""):
        entries = self.posix.list_page(self.ref(path))[0]
        names = [entry.path[len(self.prefix) :] for entry in entries]
        return [
            (entry, self.tree(name) if entry.is_dir else self.read(name)[1])
            for entry, name in zip(entries, names, strict=True)
        ]


@contextlib.contextmanager
def cached(volume, prefix, *, write_back=True):
    """Yields files whose cache has a lease."""
    if prefix:
        volume.mkdir(prefix, exist_ok=True)
    user = User()
    posix = CachedPosix(volume.posix, prefix, user, write_back=write_back)
    files = Files(posix, prefix)
    files.user = user
    try:
        wait_for("a lease", lambda: files.stat("") and posix.lease_left_s(), WAIT_S)
        yield files
    finally:
        posix.close()


@pytest.fixture
def patient_journal(monkeypatch):
    """Nothing is committed unless somebody waits for it."""
    monkeypatch.setattr(journal, "_GATHER_S", WAIT_S)
    monkeypatch.setattr(journal, "_LAG_S_MAX", WAIT_S)


def draw(rng):
    path, other = rng.choice(_PATHS), rng.choice(_PATHS)
    data = rng.randbytes(rng.choice((0, 10, 700, 5000)))
    weights, calls = zip(
        (5, (Files.create, path)),
        (
            6,
            (
                Files.write,
                path,
                rng.choice((0, 0, None, 5, 2000)),
                data,
                rng.choice((None, None, 0, 3)),
            ),
        ),
        (3, (Files.read, path)),
        (3, (Files.mkdir, path)),
        (1, (Files.symlink, path, other)),
        (2, (Files.link, other, path)),
        (4, (Files.remove, path, rng.choice(("", "", "/")))),
        (5, (Files.rename, other, path, rng.random() < 0.2)),
        (2, (Files.chmod, path, rng.randrange(0o7777))),
        (1, (Files.tree,)),
        strict=True,
    )
    return rng.choices(calls, weights)[0]


def simplified(value, change):
    """Applies `change` to each `FileStat` in a result."""
    if hasattr(value, "inode"):
        return change(value)
    return [simplified(it, change) for it in value] if isinstance(value, list | tuple) else value


def outcome(files, call, *arguments):
    try:
        result = call(files, *arguments)
    except HoldfastError as error:
        return type(error)
    return simplified(result, lambda it: (it.path, it.mode, it.links, it.size, it.target))


@pytest.mark.variations
@pytest.mark.parametrize("write_back", [False, True])
def test_random_calls_have_the_results_that_the_cluster_gives(client, volume_name, write_back):
    seed = draw_seed()
    print(f"replay with HOLDFAST_SEED={seed}")
    rng, deferred = random.Random(seed), 0
    control, volume = (client.volume(volume_name(), create=True) for _ in range(2))
    for each in (control, volume):
        each.batch.put({"w/a": b"file", "w/a/a": b"hidden", "w/d/a/b": bytes(3000)})
    control.mkdir("w/", exist_ok=True)
    plain = Files(control.posix, "w/")
    with cached(volume, "w/", write_back=write_back) as files:
        for step in range(rounds(400, 5000)):
            call = draw(rng)
            assert outcome(files, *call) == outcome(plain, *call), (step, call[0], call[1:2])
            deferred += files.posix.deferred_usage()[1] > 0
        believed = files.tree()
    assert bool(deferred) == write_back

    assert believed == Files(volume.posix, "w/").tree()
    assert volume.check().ok


def test_repeated_reads_do_not_reach_the_cluster(volume, monkeypatch):
    def read_all():
        with pytest.raises(NotFound):
            files.stat("d/absent")
        return files.tree()

    volume.batch.put({"w/d/small": b"x", "w/d/large": bytes(5000)})
    reads, original = [], Namespace.read_all

    def counted(self, operations):
        reads.extend(it for it in operations if it.kind != it.LEASE)
        return original(self, operations)

    def is_served_from_the_cache():
        reads.clear()
        return read_all() == first and not reads

    monkeypatch.setattr(Namespace, "read_all", counted)
    with cached(volume, "w/", write_back=False) as files:
        first = read_all()
        wait_for("reads without a call", is_served_from_the_cache, WAIT_S)


def upload(volume, path):
    started = volume.create_upload(path)
    started.put_part(1, b"part")
    started.complete()


CHANGES = {
    "put": lambda v: v.put("top/w/f", b"new"),
    "append": lambda v: v.append("top/w/f", b"new"),
    "attributes": lambda v: v.set_attributes("top/w/f", mode=0o600),
    "new name": lambda v: v.objects.put("top/w/g", b""),
    "copy": lambda v: v.copy("outside", "top/w/f"),
    "move in": lambda v: v.rename("outside", "top/w/g"),
    "move out": lambda v: v.rename("top/w/f", "g"),
    "move above": lambda v: (v.rename("top", "old"), v.put("top/w/g", b"")),
    "delete above": lambda v: (v.delete("top", recursive=True), v.put("top/w/g", b"")),
    "rollback": lambda v: v.rollback("empty"),
    "link out": lambda v: (v.link("top/w/f", "g"), v.write("g", 0, b"NEW")),
    "upload": lambda v: upload(v, "top/w/g"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_each_change_by_others_is_seen_at_once(volume, change):
    volume.mkdir("top/w")
    volume.snapshot("empty")
    volume.batch.put({"top/w/f": b"old", "outside": b"outside"})
    with cached(volume, "top/w/", write_back=False) as files:
        before = files.tree()
        CHANGES[change](volume)
        assert files.user.ended
        assert before != files.tree() == Files(volume.posix, "top/w/").tree()


def test_a_hard_link_that_is_made_between_two_leases_is_not_cached(flash_cluster, client, volume):
    volume.batch.put({"w/f": b"old"})
    key = client.keys.create(volumes=[volume.name], prefixes=["w/"], actions=["read", "list"])
    with holdfast.connect(flash_cluster.address, key=key.token, timeouts=PATIENT) as narrow:
        posix = CachedPosix(narrow.volume(volume.name).posix, "w/", User(), write_back=False)
        files = Files(posix, "w/")

        def has_lease():
            return files.read("f") and posix.lease_left_s() and files.read("f")

        with contextlib.closing(posix):
            wait_for("a lease", has_lease, WAIT_S)
            volume.link("w/f", "outside")
            wait_for("the next lease", has_lease, WAIT_S)
            volume.write("outside", 0, b"new")
            assert files.read("f")[1] == b"new"


READS = {
    "get": lambda v: v.get("top/w/f"),
    "object": lambda v: v.objects.open("top/w/f").read(),
    "list": lambda v: b"data" * [it.path for it in v.list("top/w/")].count("top/w/f"),
    "list above": lambda v: b"data" * [it.path for it in v.list(recursive=True)].count("top/w/f"),
    "copy": lambda v: v.copy("top/w/f", "g") and v.get("g"),
    "link": lambda v: v.get("link"),
    "object behind a link": lambda v: v.objects.following_links.open("link").read(),
    "snapshot": lambda v: v.snapshot("s").get("top/w/f"),
    "clone": lambda v: v.clone(v.name + "-clone").get("top/w/f"),
    "move above": lambda v: v.rename("top", "new") and v.get("new/w/f"),
}


@pytest.mark.usefixtures("patient_journal")
@pytest.mark.parametrize("read", READS)
def test_each_access_by_others_sees_the_deferred_changes(volume, read):
    volume.symlink("top/w/f", "link")
    with cached(volume, "top/w/") as files:
        files.put("f", b"data")
        assert files.posix.deferred_usage()[1] == 1
        assert READS[read](volume) == b"data"


@pytest.mark.usefixtures("patient_journal")
def test_neighbors_and_denied_calls_recall_nothing(flash_cluster, client, volume):
    key = client.keys.create(volumes=[volume.name], prefixes=["w2/"], actions=["read", "write"])
    with cached(volume, "w/") as files, cached(volume, "w2/") as neighbor:
        files.put("f", b"data")
        neighbor.put("f", b"other")
        assert volume.get("w2/f") == b"other"
        volume.put("wf", b"")
        with holdfast.connect(flash_cluster.address, key=key.token, timeouts=PATIENT) as narrow:
            for call in (lambda it: it.get("w/f"), lambda it: it.put("w/f", b"")):
                with pytest.raises(PermissionDenied):
                    call(narrow.volume(volume.name))
        assert (files.user.ended, files.posix.deferred_usage()[1]) == (0, 1)


def test_a_volume_whose_reads_are_audited_grants_no_lease(volume):
    with cached(volume, "w/") as files:
        volume.update(audit="all")
        for number in range(10):
            files.put(f"f{number}", b"")
            assert not files.posix.lease_left_s()


def test_a_modified_client_can_use_only_its_inodes_and_its_subtree_and_each_step_once(volume):
    kind, namespace = ns.WriteOperation, volume._namespace
    number, lease = volume._record.id, {"path": "w/", "lease": 5}
    parent = volume.mkdir("w") and volume.posix.stat(FileRef("w/")).inode

    def create(path, step, inode, **fields):
        deferred = {"step": step, "inode": inode, "etag": "e"}
        fields = {"kind": kind.CREATE, "path": path, "parent": parent, "lease": 5, **fields}
        return namespace.write(kind(volume=number, deferred=deferred, **fields))

    acquire = kind(kind=kind.ACQUIRE_LEASE, volume=number, is_delegation=True, **lease)
    upgrade = kind(is_upgrade=True)
    upgrade.MergeFrom(acquire)
    assert not namespace.write(upgrade).HasField("lease"), "an upgrade revives nothing"
    granted = namespace.write(acquire).lease
    first = granted.inode_next
    assert create("w/a", 1, first + 1).entry.number == first + 1
    assert not create("w/again", 1, first + 2).HasField("entry")
    for inode in (parent, first, first + 1, granted.inode_end):
        with pytest.raises(InvalidArgument, match="not granted"):
            create("w/b", 2, inode)
    with pytest.raises(HoldfastError, match="earlier change"):
        create("w/b", 3, first + 2)
    with pytest.raises(HoldfastError, match="lost its delegation"):
        create("outside", 2, first + 2, parent=1)
    with pytest.raises(InvalidArgument, match="in its delegation"):
        create("w/b", 2, 0, kind=kind.RENAME, source="outside")
    namespace.write(kind(kind=kind.RELEASE_LEASE, volume=number, **lease))
    assert [it.path for it in volume.list("w/")] == ["w/a"]


@pytest.mark.usefixtures("patient_journal")
def test_changes_that_wait_for_room_let_other_files_be_read_and_deleted(volume):
    volume.batch.put({"w/old": bytes(9000), "w/kept": b"kept", "w/changed": b"old"})
    volume.update(quota_bytes=10_000)
    with cached(volume, "w/") as files:
        files.write("changed", 0, b"new" * 1000)
        with pytest.raises(QuotaExceeded):
            files.posix.flush()
        assert volume.get("w/changed") == b"old"  # The mount gives its delegation up.
        assert files.read("kept")[1] == b"kept"
        for call in (files.read, files.remove):
            with pytest.raises(QuotaExceeded):
                call("changed")
        files.remove("old")
        wait_for("the commit", lambda: volume.get("w/changed") == b"new" * 1000, WAIT_S)


@pytest.mark.usefixtures("patient_journal")
def test_each_rewrite_of_a_new_file_is_a_version(volume):
    volume.objects.configure(versioning="enabled")
    with cached(volume, "w/") as files:
        files.put("f", b"one")
        files.write("f", 0, b"two", 0)
    assert (volume.get("w/f"), volume.info().used_bytes) == (b"two", 6)


def test_a_narrow_key_follows_its_own_link_after_a_rename(flash_cluster, client, volume):
    actions = ["read", "list", "write", "delete"]
    key = client.keys.create(volumes=[volume.name], prefixes=["w/"], actions=actions)
    with (
        holdfast.connect(flash_cluster.address, key=key.token, timeouts=PATIENT) as narrow,
        cached(narrow.volume(volume.name), "w/", write_back=False) as files,
    ):
        files.symlink("a", "/usr/bin/python3")
        files.stat("a")
        files.rename("a", "b")
        assert files.stat("b").checked_target("w/") == "/usr/bin/python3"


def test_one_attempt_recalls_every_lease_that_is_in_its_way(volume):
    kind, namespace, number = ns.WriteOperation, volume._namespace, volume._record.id
    leases = [{"volume": number, "path": f"{name}/", "lease": 5} for name in "abc"]
    namespace.write_all([kind(kind=kind.ACQUIRE_LEASE, **each) for each in leases])
    rename = kind(kind=kind.RENAME, volume=number, source="a/f", path="b/f")
    namespace.writes.run([rename, kind(kind=kind.MKDIR, volume=number, path="c/d")])
    renewals = namespace.read_all([ns.ReadOperation(kind="LEASE", **each) for each in leases])
    assert ns.SubtreeLease.HELD not in [each.lease.state for each in renewals]


@pytest.mark.usefixtures("patient_journal")
def test_a_new_file_that_is_linked_and_unlinked_is_one_put(volume):
    with cached(volume, "w/") as files:
        position = volume.info().position
        files.put("temporary", b"data" * 1000)
        files.link("temporary", "final")
        files.remove("temporary")
        believed = files.stat(""), files.tree()
    stored = Files(volume.posix, "w/")
    assert believed == (stored.stat(""), stored.tree())
    assert [(it.kind, it.path) for it in volume.changes(position)] == [("put", "w/final")]


@pytest.mark.usefixtures("patient_journal")
def test_gaps_in_a_tiny_file_are_deferred_as_zeros(volume):
    with cached(volume, "w/") as files:
        files.put("f", b"start")
        assert files.write("f", 5000, b"end")[1] == b"start".ljust(5000, b"\0") + b"end"
        assert files.posix.deferred_usage()[1] == 1
        believed = files.tree()
        assert Files(volume.posix, "w/").tree() == believed
        assert files.write("f", 1 << 20, b"far")[0].hole_bytes == (1 << 20) - 5003
