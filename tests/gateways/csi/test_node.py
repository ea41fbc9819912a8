"""Real mounts through the node plugin and the mounter, while either of them is killed."""

import errno
import os
import signal
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.csi.mount_keys import MountKeys
from holdfast_gateways.fuse import mount_points
from tests.support.csi.driver import MIB, WAIT_S, Role, capability, children_of, fails_with, refused

pytestmark = [pytest.mark.process, pytest.mark.programs]


@contextmanager
def paused(*daemons):
    with ExitStack() as stack:
        for daemon in daemons:
            stack.callback(daemon.resume)
            daemon.pause()
        yield


def test_pods_share_a_claim_that_any_user_can_write_and_that_grows(controller, node, volume, path):
    node.publish(volume.name, path, "timeout=3m,lock-lease=20s", "noatime")
    node.publish(volume.name, second := path.with_name("second"))
    command = ["sh", "-c", 'echo hello > "$0/file"', path]
    subprocess.run(command, user=1000, group=1000, check=True, timeout=WAIT_S)
    assert ((second / "file").read_text(), volume.stat("file").uid) == ("hello\n", 1000)
    nbytes, files = node.NodeGetVolumeStats(volume_id=volume.name, path=str(path)).usage
    assert (nbytes.total, nbytes.used, nbytes.available, files.used) == (MIB, 6, MIB - 6, 1)

    content, larger = os.urandom(2 * MIB), {"required_bytes": 4 * MIB}
    with fails_with(errno.EDQUOT):
        (second / "large").write_bytes(content)
    controller.ControllerExpandVolume(volume_id=volume.name, capacity_range=larger)
    (second / "large").write_bytes(content)
    node.unpublish(volume.name, second)
    assert (path / "large").read_bytes() == content


def test_a_read_only_mount_has_one_hidden_key_that_only_reads(
    served, node, mounter, volume, path, keys
):
    volume.put("file", b"content")
    node.publish(volume.name, path, readonly=True)
    node.publish(volume.name, path, "ro")
    node.publish(volume.name, path, volume_capability=capability(mode="MULTI_NODE_READER_ONLY"))
    with refused("ALREADY_EXISTS"):
        node.publish(volume.name, path)
    with refused("NOT_FOUND", "another volume"):
        node.unpublish("other", path)
    assert (path / "file").read_bytes() == b"content"
    with fails_with(errno.EROFS):
        (path / "file").unlink()

    (key,), (pid,) = keys().values(), children_of(mounter.pid)
    assert (key.volumes, set(key.actions)) == ((volume.name,), {"read", "list"})
    environment = Path(f"/proc/{pid}/environ").read_text()
    token = environment.partition("HOLDFAST_MOUNT_KEY=")[2].partition("\0")[0]
    shown = "".join(it.read_text() for it in (node.log, mounter.log, Path(f"/proc/{pid}/cmdline")))
    assert key.id in token
    assert token[-16:] not in shown
    assert served.key not in shown
    assert mounter.socket.stat().st_mode & 0o077 == 0


def test_a_pod_can_write_with_its_fs_group_or_as_the_given_owner(node, volume, path):
    volume.set_attributes("", mode=0o755)
    volume.put("object", b"put ")

    def run(script, **ids):
        subprocess.run(["sh", "-ec", script], cwd=path, check=True, timeout=WAIT_S, **ids)

    node.publish(volume.name, path, volume_capability=capability(group="2000"))
    # The kubelet makes a sub path like this.
    (path / "cache").mkdir(), (path / "cache").chmod(path.stat().st_mode & 0o7777)
    run("touch cache/file; printf 'group ' >>object", user=1000, group=1000, extra_groups=[2000])
    node.unpublish(volume.name, path)
    node.publish(volume.name, path, "uid=1001,gid=1001")
    run("rm cache/file; printf owner >>object", user=1001, group=1001, extra_groups=[])
    assert volume.get("object") == b"put group owner"


def test_a_snapshot_of_an_existing_volume_can_be_mounted(node, library, pods):
    existing = library.volume("csi-existing", create=True)
    existing.put("file", b"then")
    name = existing.snapshot("monday").name
    existing.put("file", b"now")
    node.publish(name, pods / "existing")
    assert (pods / "existing/file").read_bytes() == b"then"
    node.unpublish(name, pods / "existing")


def test_open_files_survive_the_plugin_whose_successor_revokes_only_leaked_keys(
    node, mounter, library, volume, path, keys, tmp_path
):
    node.publish(volume.name, path, "write-back")
    (used,) = keys()
    with (path / "log").open("wb", buffering=0) as file:
        file.write(b"before ")
        node.stop(signal.SIGKILL)
        file.write(b"during ")
        os.fsync(file.fileno())
        leaked, of_namesake = (
            MountKeys(library, "gpu-1", it).create(volume.name, str(path), read_only=False).id
            for it in (Path(f"{mounter.socket}.id"), tmp_path / "id")
        )
        node.start()
        wait_for("the revocation", lambda: leaked not in keys(), WAIT_S)
        node.publish(volume.name, path, "write-back")
        with refused("FAILED_PRECONDITION", "in use"):
            node.unpublish(volume.name, path)
        assert set(keys()) == {used, of_namesake}
        file.write(b"after")
    node.unpublish(volume.name, path)
    assert volume.get("log") == b"before during after"
    library.keys.revoke(of_namesake)


@pytest.mark.full
def test_a_mount_that_a_killed_plugin_has_begun_is_adopted(node, mounter, volume, path, keys):
    with ThreadPoolExecutor(1) as threads:
        first = threads.submit(node.publish, volume.name, path)
        (pid,) = wait_for("the mount's process", lambda: children_of(mounter.pid), WAIT_S)
        before = set(keys())
        node.stop(signal.SIGKILL)
        first.exception(WAIT_S)
    node.start()
    wait_for("the mount", lambda: f"holdfast://{volume.name}" in mounter.log.read_text(), WAIT_S)
    node.publish(volume.name, path)
    (path / "file").write_text("works")
    assert (children_of(mounter.pid), set(keys())) == ([pid], before)


def test_a_dead_mount_is_reported_once_and_replaced(node, mounter, volume, path, keys):
    node.publish(volume.name, path)
    (path / "file").write_text("durable")
    (former,) = keys()
    mounter.stop(signal.SIGKILL)
    mounter.start()
    with refused("DATA_LOSS", "may be lost"):
        node.publish(volume.name, path)
    node.publish(volume.name, path)
    assert (path / "file").read_text() == "durable"
    (present,), (pid,) = keys(), children_of(mounter.pid)
    assert present != former

    os.kill(pid, signal.SIGKILL)
    with refused("DATA_LOSS", "status -9"):
        node.unpublish(volume.name, path)


def test_a_mounter_that_is_stopped_commits_open_files(node, mounter, volume, path):
    node.publish(volume.name, path, "write-back")
    descriptor = os.open(path / "open", os.O_WRONLY | os.O_CREAT)
    os.write(descriptor, b"buffered")
    status = mounter.stop(signal.SIGTERM)
    with suppress(OSError):
        os.close(descriptor)
    with fails_with(errno.EROFS):
        (path / "astray").touch()
    mounter.start()
    assert (status, volume.get("open")) == (0, b"buffered")
    wait_for("the new mount", (path / "open").exists, WAIT_S)
    node.publish(volume.name, path, "write-back")


@pytest.mark.full
def test_an_unpublish_in_an_outage_keeps_the_deferred_changes(served, node, volume, path):
    node.publish(volume.name, path, "write-back")
    for number in range(20):
        (path / str(number)).write_text("first")
    with paused(*served.data_nodes):
        (path / "last").write_bytes(content := os.urandom(50_000))
        node.publish(volume.name, path, "write-back")
        with refused("UNAVAILABLE", "cannot commit yet"):
            node.unpublish(volume.name, path)
    node.unpublish(volume.name, path)
    assert volume.get("last") == content


@pytest.mark.full
def test_changes_that_can_never_be_committed_fail_one_unpublish(
    served, node, library, volume, path, keys
):
    node.publish(volume.name, path, "write-back")
    for number in range(20):
        (path / str(number)).write_text("first")
    with paused(*served.data_nodes):
        (path / "last").write_bytes(os.urandom(50_000))
        library.keys.revoke(*keys())
    with refused("DATA_LOSS", "could not commit all changes"):
        node.unpublish(volume.name, path)
    assert not volume.exists("last")


@pytest.mark.full
@pytest.mark.parametrize("is_killed", [False, True])
def test_changes_that_a_stopped_mounter_has_lost_are_reported_by_the_next(
    served, node, mounter, volume, path, is_killed
):
    node.publish(volume.name, path, "write-back", "timeout=2m" if is_killed else "timeout=3s")
    for number in range(20):
        (path / str(number)).write_text("first")
    with paused(*served.data_nodes):
        (path / "last").write_bytes(os.urandom(50_000))
        if is_killed:
            os.kill(mounter.pid, signal.SIGTERM)
            wait_for("the unmount", lambda: not mount_points.find(path), WAIT_S)
        mounter.stop(signal.SIGKILL if is_killed else signal.SIGTERM)
    mounter.start()
    assert not volume.exists("last")
    with refused("DATA_LOSS", "did not finish committing"):
        node.unpublish(volume.name, path)


def test_the_lost_writes_of_a_killed_pod_fail_one_unpublish(served, node, mounter, volume, path):
    node.publish(volume.name, path, "timeout=3s")
    logged = len(mounter.log.read_text())
    script = "import sys; f = open(sys.argv[1], 'wb', 0); print(flush=True); input(); "
    script += "f.write(bytes(50_000)); print(flush=True); input()"
    command = [sys.executable, "-c", script, path / "log"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as pod:
        pod.stdout.readline()
        with paused(*served.data_nodes):
            pod.stdin.write(b"\n")
            assert pod.stdout.readline()
            pod.kill()
            wait_for("the loss", lambda: "are lost" in mounter.log.read_text()[logged:], WAIT_S)
    assert volume.stat("log").size == 0
    with refused("DATA_LOSS", "changes are lost"):
        node.unpublish(volume.name, path)


def test_unlinked_files_take_at_most_the_size_of_the_claim(node, volume, path):
    node.publish(volume.name, path)
    content = os.urandom(MIB * 3 // 4)
    with tempfile.TemporaryFile(dir=path, buffering=0) as second:
        with tempfile.TemporaryFile(dir=path, buffering=0) as first:
            first.write(content)
            with fails_with(errno.EDQUOT):
                os.posix_fallocate(second.fileno(), 0, len(content))
            with fails_with(errno.EDQUOT):
                os.pwrite(first.fileno(), b"x", MIB)
            assert os.pread(first.fileno(), MIB, 0) == content

        def has_room():
            with suppress(OSError):
                return os.pwrite(second.fileno(), content, 0) == len(content)

        wait_for("the release of the first file", has_room, WAIT_S)


@pytest.mark.full
def test_a_pod_can_end_although_its_key_cannot_be_revoked_yet(served, node, volume, path, keys):
    node.publish(volume.name, path)
    impatient = Role("node", served, node.socket.parent)
    impatient.command.append("--deadline=1s")
    node.stop()
    try:
        with impatient, paused(*served.members):
            impatient.unpublish(volume.name, path)
        assert not path.exists()
    finally:
        node.start()
    wait_for("the revocation", lambda: not keys(), WAIT_S)


@pytest.mark.parametrize("stem", ["gpu-", "n" * 252], ids=["short", "long"])
def test_nodes_from_one_disk_image_tell_their_keys_apart(library, volume, tmp_path, stem):
    first, second = (MountKeys(library, stem + it, tmp_path / "id") for it in "12")
    key = first.create(volume.name, "/a", read_only=False)
    assert ([it.id for it in first.list()], second.list()) == ([key.id], [])


@pytest.mark.full
def test_mounts_start_eight_at_a_time(node, mounter, volume, pods):
    paths, starting = [pods / f"burst-{it}" for it in range(12)], []
    with ThreadPoolExecutor(len(paths)) as threads:
        calls = [threads.submit(node.publish, volume.name, it) for it in paths]
        while wait(calls, timeout=0.1).not_done:
            started = len(children_of(mounter.pid))
            starting.append(started - sum(bool(mount_points.find(it)) for it in paths))
    for call, path in zip(calls, paths, strict=True):
        call.result()
        node.unpublish(volume.name, path)
    assert 1 < max(starting) <= 8


@pytest.mark.full
def test_many_agents_come_and_go_at_once_in_their_own_clones(
    controller, node, mounter, library, volume, pods
):
    volume.put("task", b"Fix ")
    source = {"snapshot": {"id": controller.snapshot(volume.name).snapshot_id}}

    def work(_):
        name = controller.claim(volume_content_source=source)
        node.publish(name, pods / name, "write-back")
        with (pods / name / "task").open("a") as file:
            file.write(name)
        node.unpublish(name, pods / name)
        assert library.volume(name).get("task") == f"Fix {name}".encode()
        return (name,)

    with ThreadPoolExecutor(8) as threads:
        clones = set(threads.map(work, range(24)))
    assert not clones & {it.volumes for it in library.keys.list()}
    assert (volume.get("task"), children_of(mounter.pid)) == (b"Fix ", [])


def test_a_refused_publish_leaves_nothing(node, volume, path, keys):
    for name in ("absent", "pvc-*"):
        with refused("NOT_FOUND"):
            node.publish(name, path)
    with refused("INVALID_ARGUMENT", "'create' is not valid"):
        node.publish(volume.name, path, "create")
    with refused("INVALID_ARGUMENT", "'uid' is not valid"):
        node.publish(volume.name, path, "uid=4294967295")
    with refused("INVALID_ARGUMENT", "must be a group's id"):
        node.publish(volume.name, path, volume_capability=capability(group="staff"))
    with refused("INVALID_ARGUMENT", "'prefix' is unknown"):
        node.publish(volume.name, path, volume_context={"prefix": "a/"})
    with refused("INVALID_ARGUMENT", "absolute"):
        node.publish(volume.name, "relative")
    with refused("INTERNAL", "No such file"):
        node.publish(volume.name, path / "no/parent")
    assert (path.exists(), keys()) == (False, {})


@pytest.mark.full
def test_a_mount_that_fails_to_start_says_why(served, pods, volume, keys):
    (folder := pods.parent / "other").mkdir()
    mounter = Role("mounter", served, folder)
    mounter.command.append(f"--ca-cert={folder}/absent.pem")
    with mounter, Role("node", served, folder) as node, refused("UNAVAILABLE", "absent.pem"):
        node.publish(volume.name, pods / "failed")
    assert ((pods / "failed").exists(), keys()) == (False, {})


@pytest.mark.full
def test_a_second_mounter_does_not_take_the_socket(mounter):
    ended = subprocess.run(mounter.command, capture_output=True, text=True, timeout=WAIT_S)
    assert (ended.returncode, "is in use" in ended.stderr) == (1, True)
