"""`holdfast mount` and `holdfast umount`, with prefixes, snapshots and limited keys."""

import contextlib
import errno
import fcntl
import json
import os
import signal
import sys
import urllib.request
from types import SimpleNamespace

import pytest

from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.checks import Level, check_fuse
from holdfast_cli.exit_codes import ExitCode
from holdfast_gateways.fuse import mount_points
from tests.support.fuse.mounts import WAIT_S, Mount, environment, errno_of, force_unmount
from tests.support.processes import run_command

pytestmark = pytest.mark.process


def test_a_background_mount_is_replaced_after_a_kill_and_ends_with_umount(
    flash_cluster, client, volume_name, run, tmp_path
):
    name, point = volume_name(), tmp_path / "a, b"
    url, log = f"holdfast://{name}/agents/1", tmp_path / "holdfast/mount.log"
    variables = environment(flash_cluster) | {"XDG_STATE_HOME": str(tmp_path)}
    point.mkdir()

    def mount(*options):
        said = run_command(variables, "mount", url, str(point), "--deadline", "60", *options)
        assert f"the log is {log}" in said
        return wait_for("the log", lambda: json.loads(log.read_text() or "{}").get("pid"), WAIT_S)

    try:
        pid = mount("--create")
        (point / "f").write_text("kept")
        assert client.volume(name).get("agents/1/f") == b"kept"
        assert "already mounted" in run_command(variables, "mount", url, str(point), status=1)
        os.kill(pid, signal.SIGKILL)
        wait_for("the end", lambda: errno_of(os.statvfs, point) == errno.ENOTCONN, WAIT_S)
        log.write_text("")
        pid = mount()
        with (point / "f").open() as file:
            assert "in use" in run("umount", str(point), expect=ExitCode.FAILED).stderr
            assert file.read() == "kept"
        if "still runs" in run("umount", str(point)).output:
            # Another test has made a mount namespace meanwhile, which has a copy of the mount.
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
            wait_for("the exit", lambda: '"unmounted"' in log.read_text(), WAIT_S)
        assert '"unmounted"' in log.read_text()
        assert not list(point.iterdir())
    finally:
        force_unmount(point)


def test_bad_arguments_are_explained(run, volume, tmp_path):
    url, point = f"holdfast://{volume.name}", str(tmp_path)
    (tmp_path / "file").touch()
    for arguments, status, text in [
        (("s3://a", point), ExitCode.USAGE, "is not a URL"),
        ((url, f"{point}/missing"), ExitCode.NOT_FOUND, "does not exist"),
        ((url, f"{point}/file"), ExitCode.USAGE, "is not a directory"),
        ((url, point, "--timeout", "1h"), ExitCode.USAGE, "at most 10m"),
        ((url, point, "--uid=root"), ExitCode.USAGE, "must be a number"),
        ((url, sys.prefix), ExitCode.USAGE, "would hide"),
        (("holdfast://missing", point), ExitCode.NOT_FOUND, "missing"),
        ((f"{url}@missing", point), ExitCode.NOT_FOUND, "missing"),
        ((f"{url}/missing", point), ExitCode.NOT_FOUND, "--create"),
    ]:
        assert text in run("mount", *arguments, "--foreground", expect=status).stderr
    assert "no volume is mounted" in run("umount", point, expect=ExitCode.NOT_FOUND).stderr


def test_a_machine_without_fuse_is_told_what_it_lacks(run, tmp_path, monkeypatch):
    assert check_fuse()[0].level is Level.FINE
    monkeypatch.setattr(mount_points, "DEVICE", tmp_path / "fuse")
    assert "modprobe fuse" in check_fuse()[0].advice
    said = run("mount", "holdfast://v", str(tmp_path), "-f", expect=ExitCode.USAGE).stderr
    assert "modprobe fuse" in said


def test_a_user_can_force_an_unmount_without_the_control_file_system(tmp_path, monkeypatch):
    helper, calls = tmp_path / "fusermount3", tmp_path / "calls"
    helper.write_text(f'#!/bin/sh\necho "$@" >{calls}\n')
    helper.chmod(0o755)
    mounted = SimpleNamespace(path=tmp_path, device="0:none")
    monkeypatch.setattr(mount_points, "find", lambda _: mounted)
    monkeypatch.setattr(mount_points, "_may_call_mount", lambda: False)
    monkeypatch.setattr(mount_points, "_helper", lambda: str(helper))
    assert mount_points.unmount(tmp_path, force=True, wait_s=WAIT_S)
    assert calls.read_text() == f"-uz -- {tmp_path}\n"


def test_a_snapshot_is_read_only_and_has_metrics_and_sigterm_unmounts(
    flash_cluster, volume, tmp_path
):
    volume.put("f", b"then")
    volume.snapshot("s")
    volume.put("f", b"now")
    mount = Mount(flash_cluster, f"{volume.name}@s", tmp_path / "m", "--metrics-listen=127.0.0.1:0")
    with mount as point:
        assert (point / "f").read_bytes() == b"then"
        assert errno_of((point / "g").touch) == errno.EROFS
        with (point / "f").open("rb") as first, (point / "f").open("rb") as second:
            fcntl.flock(first, fcntl.LOCK_SH)
            assert errno_of(fcntl.flock, second, fcntl.LOCK_EX | fcntl.LOCK_NB) == errno.EAGAIN
        address = json.loads(mount.log().splitlines()[0])["listen"]
        with urllib.request.urlopen(f"http://{address}/metrics", timeout=WAIT_S) as scrape:
            assert 'gateway="mount",operation="lookup"' in scrape.read().decode()
        mount.process.terminate()
        assert mount.process.wait(WAIT_S) == 0
        assert not point.is_mount()


def test_a_key_for_reading_mounts_read_only_until_it_is_revoked(
    flash_cluster, client, volume, tmp_path
):
    volume.put("f", b"old")
    key = client.keys.create(volumes=[volume.name], actions=["read"])
    with Mount(flash_cluster, volume.name, tmp_path / "m", key=key.token) as point:
        assert (point / "f").stat().st_size == 3
        assert errno_of((point / "g").touch) == errno.EROFS
        assert errno_of(os.listdir, point) == errno.EACCES
        volume.put("f", b"longer")
        wait_for("the new size", lambda: (point / "f").stat().st_size == 6, WAIT_S)
        client.keys.revoke(key.id)
        assert errno_of((point / "f").read_bytes) == errno.EACCES


def test_a_key_for_a_prefix_works_within_it_through_a_rollback_and_a_short_change_log(
    flash_cluster, client, volume, tmp_path
):
    volume.batch.put({"mine/f": b"old", "other/secret": b""})
    key = client.keys.create(
        volumes=[volume.name], prefixes=["mine/"], actions=["read", "list", "write", "delete"]
    )
    with Mount(flash_cluster, f"{volume.name}/mine", tmp_path / "m", key=key.token) as point:
        volume.snapshot("s")
        (point / "d").mkdir()
        with (point / "d/new").open("wb") as file:
            volume.rename("mine/d", "mine/e")
            file.write(b"data")
        assert volume.get("mine/e/new") == b"data"
        (point / "f").write_bytes(b"changed")
        volume.rollback("s")
        assert (point / "f").read_bytes() == b"old"
        wait_for("the rollback", lambda: not (point / "e").exists(), WAIT_S)
        volume.update(changes_kept=1)
        volume.batch.put({"mine/f": b"longer", "other/1": b"", "other/2": b""})
        wait_for("the new size", lambda: (point / "f").stat().st_size == 6, WAIT_S)
