"""The daemons of a local cluster belong to the process that started them."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.runtime import progress
from tests.support.patience import PATIENT
from tests.support.processes import ExecutedDaemon

pytestmark = pytest.mark.process


@pytest.mark.full
def test_a_local_cluster_stays_its_parents_in_a_child() -> None:
    program = """
        import holdfast, os, signal, sys
        running = holdfast.local(data_nodes=1, arena_mib=16)
        with running:
            child = os.fork()
            if child:
                assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
                with running.connect() as cluster:
                    assert cluster.space("kept", block_bytes=64, create=True).match([b"key"]) == 0
        if child:
            assert not running.directory.exists()
            with running, running.connect() as cluster:
                assert cluster.spaces() == []
        """
    done = subprocess.run(
        [sys.executable, "-c", textwrap.dedent(program)],
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )
    assert done.returncode == 0, done.stderr


@pytest.mark.full
def test_a_child_keeps_no_daemons_of_a_parent_that_was_killed(tmp_path: Path) -> None:
    program = """
        import holdfast, os, signal, sys, time
        running = holdfast.local(data_nodes=1, arena_mib=16, directory=sys.argv[1])
        running.start()
        if os.fork() == 0:
            os.close(1), os.close(2)
            signal.pause()
        print(*(daemon.pid for daemon in (*running.members, *running.data_nodes)), flush=True)
        os.kill(os.getpid(), signal.SIGKILL)
        """
    with subprocess.Popen(
        [sys.executable, "-c", textwrap.dedent(program), str(tmp_path)],
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as parent:
        assert parent.stdout is not None
        pids = [int(pid) for pid in parent.stdout.read().split()]
        parent.wait(120)
        try:
            assert len(pids) == 2
            wait_for("the end of its daemons", lambda: not any(map(is_running, pids)), 120)
            with holdfast.local(data_nodes=1, arena_mib=16, directory=tmp_path) as again:
                assert again.admin.status().leader_id
        finally:
            os.killpg(parent.pid, signal.SIGKILL)


def test_daemons_die_with_the_process_that_started_them(tmp_path: Path) -> None:
    program = """
        import holdfast, os, signal, sys
        running = holdfast.local(data_nodes=1, arena_mib=16)
        running.start()
        print(*(daemon.pid for daemon in (*running.members, *running.data_nodes)), flush=True)
        os.kill(os.getpid(), signal.SIGKILL)
        """
    done = subprocess.run(
        [sys.executable, "-c", textwrap.dedent(program)],
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
        cwd=tmp_path,
    )
    pids = [int(pid) for pid in done.stdout.split()]
    assert len(pids) == 2, done.stderr
    wait_for("the end of its daemons", lambda: not any(map(is_running, pids)), 120)


@pytest.mark.parametrize("is_kept", [True, False])
def test_only_a_cluster_that_keeps_its_data_warns_of_missing_backups(tmp_path, is_kept):
    with holdfast.local(arena_mib=16, directory=tmp_path if is_kept else None) as running:
        with running.connect(timeouts=PATIENT) as cluster:
            cluster.volume("data", create=True).put("file", bytes(100_000))
        looks = set()

        def has_looked_again():
            daemons = running.admin.status(with_jobs=True).daemon_jobs
            looks.update(
                it.last_run_at_ms for each in daemons for it in each.jobs if it.name == "back_up"
            )
            return len(looks) > 2

        wait_for("a check of the backups", has_looked_again, 120)
        assert any(it.check == "backup" for it in running.admin.status().problems) == is_kept


def test_a_start_that_is_stuck_fails_with_one_line_and_a_remedy(monkeypatch):
    running = holdfast.local(arena_mib=16)

    def report(step):
        if step == "starting 1 data node(s)":
            running.data_nodes[0].pause()
            monkeypatch.setattr(progress, "STALL_S", 0.5)

    with pytest.raises(holdfast.DeadlineExceeded, match=r"^.*no progress.*data-1.*try again$"):
        running.start(report)
    assert not running.data_nodes[0].running


def test_a_process_pauses_although_a_thread_is_in_an_uninterruptible_wait(tmp_path):
    # `posix_spawn` waits in that state until its child has opened the pipe, which has no writer.
    program = """
        import os, sys, threading
        os.mkfifo(sys.argv[1])
        actions = {"file_actions": [(os.POSIX_SPAWN_OPEN, 0, sys.argv[1], os.O_RDONLY, 0)]}
        arguments = ("true", ["true"], {})
        threading.Thread(target=os.posix_spawnp, args=arguments, kwargs=actions).start()
    """

    class Waiting(ExecutedDaemon):
        def command(self, lifeline):
            return (sys.executable, "-c", textwrap.dedent(program), tmp_path / "pipe")

    def states():
        threads = Path(f"/proc/{daemon.pid}/task").iterdir()
        return {(it / "stat").read_text().rpartition(")")[2].split()[0] for it in threads}

    daemon = Waiting("waiting", "", tmp_path, tmp_path / "log")
    daemon.start()
    try:
        wait_for("the thread's wait", lambda: states() == {"S", "D"}, 60)
        daemon.pause()
        assert states() - {"D"} == {"T"}
    finally:
        daemon.kill()


def is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (ProcessLookupError, FileNotFoundError):
        return False
