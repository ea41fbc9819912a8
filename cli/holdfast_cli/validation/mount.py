"""Exercises `holdfast mount`, if this machine can mount at all."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path

from holdfast import Volume
from holdfast.errors import HoldfastError
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.checks.finding import Finding, fine, note
from holdfast_cli.validation.scratch import ScratchTenant
from holdfast_gateways.fuse import mount_points
from holdfast_gateways.runtime.checks import FILE_BYTES, expect_equal

_START_S, _STOP_S = 60.0, 10.0
_TIMEOUT_S_MAX = 600.0


def exercise_mount(tenant: ScratchTenant, volume: Volume) -> Finding:
    """Writes a file through a mount, and reads another. Raises HoldfastError and OSError.

    A machine that cannot mount gets a note, because that says nothing about the cluster.
    """
    if (missing := mount_points.missing_requirement()) is not None:
        return note("mount", f"not checked: {missing[0]}", missing[1])
    written, content = os.urandom(FILE_BYTES), os.urandom(FILE_BYTES)
    volume.put("to-mount", content)
    with ExitStack() as stack:
        log = stack.enter_context(tempfile.TemporaryFile("w+", errors="replace"))
        # Avoid TemporaryDirectory: if the unmount failed, it would delete the volume's files.
        folder = Path(tempfile.mkdtemp(prefix="holdfast-validate-"))
        stack.callback(folder.rmdir)
        process = _start(tenant, volume, folder, log.fileno())
        stack.callback(_stop, process, folder)
        wait_for("the mount", lambda: process.poll() is not None or folder.is_mount(), _START_S)
        if process.poll() is not None:
            log.seek(0)
            reason = log.read().strip().rpartition("\n")[2]
            return note("mount", f"not checked: {reason}", "run `holdfast doctor` on this machine")
        expect_equal("the file in the mount", (folder / "to-mount").read_bytes(), content)
        with (folder / "from-mount").open("wb") as file:
            file.write(written)
            file.flush()
            os.fsync(file.fileno())
        expect_equal("the file in the volume", volume.get("from-mount"), written)
    return fine("mount", "read, write and fsync work")


def _start(
    tenant: ScratchTenant, volume: Volume, folder: Path, log: int
) -> subprocess.Popen[bytes]:
    connection, timeout_s = tenant.connection, min(max(1.0, tenant.deadline_s), _TIMEOUT_S_MAX)
    command = [sys.executable, "-m", "holdfast", "mount", f"holdfast://{volume.name}", str(folder)]
    command += ["--foreground", f"--timeout={timeout_s}", f"--deadline={tenant.deadline_s}"]
    command += [f"--address={connection.address}", f"--ca-cert={connection.ca_file}"]
    command += [f"--tenant={tenant.name}", "--key=env:HOLDFAST_VALIDATE_KEY"]
    return subprocess.Popen(
        command,
        env=os.environ | {"HOLDFAST_VALIDATE_KEY": tenant.key},
        stdin=subprocess.DEVNULL,
        stdout=log,
        stderr=log,
    )


def _stop(process: subprocess.Popen[bytes], folder: Path) -> None:
    process.kill()
    process.wait(_STOP_S)
    with suppress(HoldfastError):  # It may never have been mounted.
        mount_points.unmount(folder, lazy=False, force=True, wait_s=_STOP_S)
