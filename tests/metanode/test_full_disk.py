"""Real metadata nodes on small file systems that something else fills."""

import re
import shutil
import subprocess
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest

import holdfast
from holdfast.errors import StorageFull
from holdfast.local_cluster.waiting import wait_for
from holdfast_metanode.store import LmdbStore
from tests.support.patience import PATIENT
from tests.support.privileges import require_namespaces

FULL = r"disk of .* is full.*free some space on it, or enlarge it"


@contextmanager
def small_disk(folder):
    """Yields a file system that exists only in the mount namespace of a child process."""
    folder.mkdir()
    script = 'mount -t tmpfs -o size=40m small "$0" && echo && cat'
    command, pipe = ("unshare", "--mount", "sh", "-c", script, folder), subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe) as holder:
        assert holder.stdout.readline()
        yield Path(f"/proc/{holder.pid}/root{folder}")


@contextmanager
def cluster_on_small_disks(tmp_path, members):
    require_namespaces("--mount")
    with ExitStack() as stack:
        for number in range(1, members + 1):
            disk = stack.enter_context(small_disk(tmp_path / f"disk-{number}"))
            (disk / "state").mkdir()
            (tmp_path / "cluster" / f"meta-{number}").mkdir(parents=True)
            (tmp_path / "cluster" / f"meta-{number}" / "state").symlink_to(disk / "state")
        local = holdfast.local(metadata_nodes=members, arena_mib=16, directory=tmp_path / "cluster")
        stack.enter_context(local)
        cluster = stack.enter_context(local.connect(timeouts=PATIENT))
        yield local, cluster.volume("files", create=True)


def filler_of(member):
    return member.config_path.parent / "state" / "filler"


def fill(member):
    with filler_of(member).open("ab", buffering=0) as filler, suppress(OSError):
        while True:
            filler.write(bytes(1 << 20))
    assert shutil.disk_usage(filler_of(member)).free == 0


def is_written(volume, path):
    try:
        return volume.put(path, path.encode())
    except StorageFull:
        return None


def test_a_checkpoint_does_not_take_the_last_space(tmp_path):
    require_namespaces("--mount")
    with small_disk(tmp_path / "disk") as disk, closing(LmdbStore(disk, 1 << 30)) as store:
        (disk / "filler").write_bytes(bytes(30 << 20))
        with pytest.raises(OSError, match=FULL):
            store.take_checkpoint()
        (disk / "filler").unlink()
        store.take_checkpoint()


def test_the_only_member_refuses_changes_and_goes_on_by_itself(daemons, tmp_path):
    with cluster_on_small_disks(tmp_path, 1) as (local, volume):
        (member,) = local.members
        volume.put("before", b"before")
        local.admin.create_tenant("other")
        fill(member)
        with pytest.raises(StorageFull, match=FULL):
            volume.put("refused", b"refused")
        with pytest.raises(StorageFull, match=FULL):
            local.admin.create_tenant("refused")
        local.admin.suspend_tenant("other")
        local.data_nodes[0].restart()
        local.wait_for_nodes(1)
        assert volume.get("before") == b"before"
        filler_of(member).unlink()
        volume.put("after", b"after")

        # After a crash the state is copied, and this one exceeds what recovering the log frees.
        volume.batch.put([(f"{number:0200}", bytes(1_000)) for number in range(3_000)])
        member.kill()
        fill(member)
        member.start()
        wait_for("the exit", lambda: not member.running, 60)
        assert member.exit_code == 1
        assert re.search(FULL, member.log_tail().splitlines()[-1])
        filler_of(member).unlink()
        member.start()
        local.wait_for_members()
        assert [volume.get(it) for it in ("before", "after")] == [b"before", b"after"]
        assert not volume.exists("refused")


@pytest.mark.full
def test_work_goes_around_one_full_member_and_stops_at_two(daemons, tmp_path):
    with cluster_on_small_disks(tmp_path, 3) as (local, volume):
        first = local.leader()
        fill(first)
        paths = []
        while first.running:
            paths.append(f"file-{len(paths)}")
            volume.put(paths[-1], paths[-1].encode())
            assert len(paths) < 5_000
        assert first.exit_code == 1
        assert re.search(FULL, first.log_tail().splitlines()[-1])
        filler_of(first).unlink()
        first.start()
        local.wait_for_members()

        leader = local.leader()
        followers = [it for it in local.members if it is not leader]
        for member in followers:
            # Enough is left for the changes until the leader hears of it.
            filler_of(member).write_bytes(bytes(30 << 20))
        wait_for("a refusal", lambda: not is_written(volume, "probe"), 60)
        with pytest.raises(StorageFull, match=FULL):
            volume.put("refused", b"refused")
        for member in followers:
            filler_of(member).unlink()
        wait_for("a write", lambda: is_written(volume, "after"), 60)
        assert [volume.get(it).decode() for it in paths] == paths
        assert not volume.exists("refused")
