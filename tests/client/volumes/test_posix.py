"""The calls that a mount makes: guards, atomic updates and locks."""

import random
import stat

import pytest

import holdfast
from holdfast import FileLock, FileRef, FileWrite, NameRef
from tests.support.patience import PATIENT
from tests.support.rounds import draw_seed, rounds

ROOT = 1


@pytest.fixture
def local(in_process):
    return in_process.volume("home", create=True)


def created(posix, path="f", parent=ROOT):
    return FileRef(path, posix.create(NameRef(path, parent)).info.inode)


def random_write(draw, posix, model):
    offset = draw.choice([None, 0, draw.randrange(1200), draw.randrange(200_000)])
    data = draw.randbytes(draw.choice([1, 300, 5000, 100_000]))
    start = len(model) if offset is None else offset
    if draw.random() < 0.2:
        model[start : start + len(data)] = bytes(len(model[start : start + len(data)]))
        return FileWrite(offset, None, len(data))
    skipped = draw.choice([0, len(data) // 2])
    model += bytes(max(0, start - len(model)))
    model[start : start + len(data) - skipped] = data[skipped:]
    return FileWrite(offset, posix.stage("f", data) if draw.random() < 0.3 else data, None, skipped)


@pytest.mark.parametrize("round_number", range(rounds(2, 40)))
def test_random_updates_match_a_model(in_process, local, round_number):
    print("seed", seed := draw_seed() + round_number)
    draw, posix, model = random.Random(seed), local.posix, bytearray()
    file = created(posix)
    for _ in range(100):
        kept, size = (draw.choice([None] * 4 + [0, 500, 150_000]) for _ in range(2))
        model = model[:kept]
        writes = [random_write(draw, posix, model) for _ in range(draw.randrange(4))]
        model = model if size is None else model[:size].ljust(size, b"\0")
        with posix.update(file, writes, kept_bytes=kept, size=size, mtime_ns=7) as updated:
            assert (updated.read(), updated.info.mtime_ns) == (model, 7)
        in_process.collect()
        assert local.get("f") == model
    in_process.check_references()
    assert local.check().problems == []


def test_a_call_on_what_another_client_has_moved_is_stale_and_changes_nothing(local):
    posix = local.posix
    directory = posix.mkdir(NameRef("d", ROOT))
    file = created(posix, "d/f", directory.inode)
    local.rename("d", "e")
    local.put("d/f", b"another file")
    name, free = NameRef("d/f", directory.inode), NameRef("g", ROOT)
    for call in (
        lambda: posix.update(file, [FileWrite(0, b"x")]),
        lambda: posix.open(file),
        lambda: posix.set_attributes(file, mode=0),
        lambda: posix.link(file, free),
        lambda: posix.remove(name),
        lambda: posix.rename(name, free),
        lambda: posix.create(NameRef("d/new", directory.inode)),
        lambda: posix.list_page(FileRef("d/", directory.inode)),
    ):
        with pytest.raises(holdfast.NotFound) as error:
            call()
        assert "stale" in error.value.details
    assert [(each.path, each.size) for each in local.list(recursive=True)] == [
        *(("d/f", 12), ("e/", 0), ("e/f", 0))
    ]
    moved = next(change for change in local.changes() if change.kind == "rename")
    assert (moved.inode, moved.path) == (directory.inode, "e/")


def test_names_behave_as_in_posix(local):
    posix = local.posix
    local.put("implicit/only", b"")
    parent = posix.stat(FileRef("implicit"))
    with pytest.raises(holdfast.AlreadyExists):
        posix.create(NameRef("implicit", ROOT))
    with pytest.raises(holdfast.IsADirectory):
        posix.remove(NameRef("implicit", ROOT))
    assert posix.remove(NameRef("implicit/only", parent.inode)).links == 0
    assert posix.stat(FileRef("")).links == 3
    posix.remove(NameRef("implicit/", ROOT))

    file = created(posix)
    posix.link(file, NameRef("g", ROOT))
    posix.rename(NameRef("f", ROOT), NameRef("g", ROOT))
    assert posix.remove(NameRef("f", ROOT)).links == 1
    posix.update(file._replace(by_number=True), [FileWrite(0, b"through g")])
    assert local.get("g") == b"through g"
    assert stat.S_ISFIFO(posix.create(NameRef("pipe", ROOT), special=stat.S_IFIFO).info.mode)
    assert local.check().problems == []


def test_extended_attributes_change_one_by_one(local):
    posix, file = local.posix, created(local.posix)
    posix.set_attributes(file, xattrs={"a": b"\0\xff", "b": b""})
    with pytest.raises(holdfast.AlreadyExists):
        posix.set_attributes(file, xattrs={"a": b""}, xattrs_exist=False)
    with pytest.raises(holdfast.NotFound):
        posix.set_attributes(file, xattrs={"c": None}, xattrs_exist=True)
    with pytest.raises(holdfast.InvalidArgument):
        posix.set_attributes(file, xattrs={"c": bytes((128 << 10) - 1)})
    assert posix.set_attributes(file, xattrs={"b": None}).xattrs == {"a": b"\0\xff"}


def test_random_locks_match_a_model_of_each_byte(local):
    print("seed", seed := draw_seed())
    draw, file, held = random.Random(seed), created(local.posix), {}
    with local.posix.lock_session(lease_s=600) as one, local.posix.lock_session(lease_s=600) as two:
        for _ in range(rounds(600, 20_000)):
            session, start = draw.choice([one, two]), draw.randrange(8)
            mode, end = draw.choice(["shared", "exclusive"]), draw.randint(start + 1, 8)
            lock = FileLock(mode, draw.randrange(2), start, end, draw.random() < 0.2)
            mine = held.setdefault((session, lock.owner, lock.is_flock), [None] * 8)
            if draw.random() < 0.5:
                session.unlock(file.inode, lock)
                mine[start:end] = [None] * (end - start)
                continue
            others = [v for k, v in held.items() if v is not mine and k[2] == lock.is_flock]
            modes = {each for other in others for each in other[start:end] if each}
            is_free = not modes or (modes | {mode}) == {"shared"}
            assert (session.lock(file, lock)[0] is None) == is_free
            if is_free:
                mine[start:end] = [mode] * (end - start)


@pytest.mark.full
def test_a_file_refuses_more_than_1024_locks_until_one_is_released(local):
    file, extra = created(local.posix), FileLock("shared", 1024)
    with local.posix.lock_session(lease_s=600) as session:
        for owner in range(1024):
            assert session.lock(file, FileLock("shared", owner))[0] is None
        with pytest.raises(holdfast.QuotaExceeded, match="a file can have 1024 locks"):
            session.lock(file, extra)
        assert session.lock(created(local.posix, "other"), extra)[0] is None
        session.unlock(file.inode, FileLock("shared", 0))
        assert session.lock(file, extra)[0] is None


def test_a_silent_session_loses_its_locks_only_to_a_waiter_and_is_then_fenced(in_process, local):
    posix, file, lock = local.posix, created(local.posix), FileLock("exclusive")
    with posix.lock_session(lease_s=600) as silent, posix.lock_session(lease_s=600) as waiter:
        assert silent.lock(file, lock)[0] is None
        assert waiter.lock(file, lock)[0] == lock
        in_process.rig.now_ms += 700_000
        posix.update(file, [FileWrite(0, b"still locked")], session=silent)
        assert waiter.lock(file, lock)[0] is None
        with pytest.raises(holdfast.Expired, match="locks are lost"):
            posix.update(file, [FileWrite(0, b"too late")], session=silent)
        assert local.get("f") == b"still locked"


def test_an_inode_number_gives_a_limited_key_no_access(flash_cluster, client, volume):
    inode = volume.put("secret", b"secret").inode
    volume.put("public/f", b"")
    keys = [client.keys.create(prefixes=["public/"]), client.keys.create(actions=["read"])]
    limited, reading = (
        holdfast.connect(flash_cluster.address, key=key.token, tenant="*", timeouts=PATIENT)
        for key in keys
    )
    with limited, reading, limited.volume(volume.name).posix.lock_session("public/") as session:
        posix, lock = limited.volume(volume.name).posix, FileLock("exclusive")
        for call in (
            posix.open,
            posix.update,
            posix.set_attributes,
            lambda f: session.lock(f, lock),
        ):
            with pytest.raises(holdfast.PermissionDenied):
                call(FileRef("public/f", inode, by_number=True))
            with pytest.raises(holdfast.NotFound):
                call(FileRef("public/f", inode))
        with reading.volume(volume.name).posix.lock_session() as shared:
            assert shared.lock(FileRef("secret"), FileLock("shared"))[0] is None
            with pytest.raises(holdfast.PermissionDenied):
                shared.lock(FileRef("secret"), lock)


def test_an_update_can_depend_on_its_ranges_alone(local):
    posix, ranges = local.posix, [(4096, 8192), (16384, 20480)]
    file, writes = created(posix), [FileWrite(start, b"m" * 4096) for start, _ in ranges]
    with posix.update(file, [FileWrite(0, b"." * 30_000)]) as base:
        condition = {"if_match": base.info.etag, "ranges_id": base.ranges_id(ranges)}
    posix.update(file, [FileWrite(8192, b"o" * 8192)]).close()
    with pytest.raises(holdfast.errors.ConditionFailed):
        posix.update(file, writes, if_match=condition["if_match"])
    with posix.update(file, writes, **condition) as base:
        assert base.read(4096, 16384) == b"m" * 4096 + b"o" * 8192 + b"m" * 4096
        condition = {"if_match": base.info.etag, "ranges_id": base.ranges_id(ranges)}
    posix.update(file, [FileWrite(20479, b"o")]).close()
    with pytest.raises(holdfast.errors.ConditionFailed):
        posix.update(file, writes, **condition)
    assert local.get("f")[20479:20480] == b"o"
    with posix.update(file, size=50_000) as base:
        hole = {"if_match": base.info.etag, "ranges_id": base.ranges_id([(40_000, 40_001)])}
    posix.update(file, size=35_000).close()
    with pytest.raises(holdfast.errors.ConditionFailed):
        posix.update(file, [FileWrite(40_000, b"m")], **hole)
