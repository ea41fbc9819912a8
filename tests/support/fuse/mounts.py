"""Mounts that are served by processes of their own, and that cannot outlive or hang a test."""

import contextlib
import os
import subprocess
import sys
import threading
from pathlib import Path

from holdfast import NotFound
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.fuse import mount_points
from tests.support.privileges import require_fuse
from tests.support.processes import start_command

WAIT_S = 120
GIT = {
    "GIT_CONFIG_GLOBAL": os.devnull,
    **{f"GIT_{role}_NAME": "Agent" for role in ("AUTHOR", "COMMITTER")},
    **{f"GIT_{role}_EMAIL": "agent@example.com" for role in ("AUTHOR", "COMMITTER")},
}
_MARGIN_S = 20
_running = set()


def environment(cluster, key=None):
    """Returns the variables with which `holdfast` reaches a cluster."""
    return {
        **os.environ,
        "HOLDFAST_ADDRESS": cluster.address,
        "HOLDFAST_TENANT": cluster.tenant,
        "HOLDFAST_KEY": "env:TEST_KEY",
        "TEST_KEY": key or cluster.key,
        "COLUMNS": "200",
    }


def force_unmount(path):
    with contextlib.suppress(NotFound):
        mount_points.unmount(path, force=True, wait_s=WAIT_S)


class Mount:
    """`holdfast mount --foreground`. As a context manager, it gives the mount point."""

    def __init__(self, cluster, source, path, *options, key=None):
        require_fuse()
        self.path = path
        path.mkdir(exist_ok=True)
        self._log = path.with_suffix(".log")
        self._arguments = ["mount", f"holdfast://{source}", path, "-f", "--deadline", "60"]
        self._arguments += options
        self._environment = environment(cluster, key)
        self._log.unlink(missing_ok=True)
        self.process = self.start()
        _running.add(self)

    def start(self, *options):
        """Starts a process for this mount, with further options."""
        return start_command(
            [*self._arguments, *options],
            self._log,
            environment=self._environment,
            modules=["holdfast_gateways.fuse.daemon"],
        )

    def replace(self, *options):
        """Returns once a new process serves the mount, and the old one has ended."""
        count, successor = self.log().count('"mounted"'), self.start("--replace", *options)

        def has_taken_over():
            assert successor.poll() is None, self.log()
            return self.log().count('"mounted"') > count

        try:
            wait_for("the handover", has_taken_over, WAIT_S)
        except BaseException:
            successor.kill()
            raise
        old, self.process = self.process, successor
        assert old.wait(WAIT_S) == 0, self.log()

    def log(self):
        return self._log.read_text()

    def stop(self):
        force_unmount(self.path)
        self.process.kill()
        self.process.wait(WAIT_S)
        force_unmount(self.path)  # in case it was still starting
        _running.discard(self)

    def __enter__(self):
        def is_ready():
            assert self.process.poll() is None, self.log()
            return '"mounted"' in self.log()

        try:
            wait_for("the mount", is_ready, WAIT_S)
        except BaseException:
            self.stop()
            raise
        return self.path

    def __exit__(self, *exc_info):
        self.stop()
        print(self.log())
        assert "Traceback" not in self.log()


@contextlib.contextmanager
def watchdog(timeout_s=300):
    """Ends every mount if its block takes too long, which fails the calls that wait for one.

    It acts before pytest's `timeout_s`, whose signal cannot end a call that waits for a mount.
    """
    timer = threading.Timer(
        timeout_s - _MARGIN_S, lambda: [each.process.kill() for each in list(_running)]
    )
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


@contextlib.contextmanager
def python(program, *arguments):
    """Runs a program that has pipes for its input and output, and kills it at the end."""
    command = [sys.executable, "-S", "-u", "-c", program, *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as run:
        try:
            yield run
        finally:
            run.kill()


def is_in_kernel(process):
    """Returns whether a process waits for a mount's reply."""
    return "request_wait_answer" in Path(f"/proc/{process.pid}/wchan").read_text()


def errno_of(call, *arguments):
    """Returns the error number of a call, or 0 if it succeeds."""
    try:
        call(*arguments)
    except OSError as error:
        return error.errno
    return 0
