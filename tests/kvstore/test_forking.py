"""A forked process is like one that the caller had started itself."""

import json
import os
import resource
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.runtime.forking.client import fork
from holdfast_kvstore.runtime.progress import STALL_S, START_S_MAX, StartProgress

WAIT_S = 120
DESCRIBE = """
import json, os, resource, tempfile
print(json.dumps([
    dict(os.environ), os.getcwd(), os.umask(0), resource.getrlimit(resource.RLIMIT_NOFILE),
    sorted(os.sched_getaffinity(0)), tempfile.gettempdir(), os.getsid(0) == os.getpid(),
]))
"""
NESTED = """
import functools, os
from holdfast_kvstore.runtime.forking.client import fork
print(os.getppid(), flush=True)
fork("inner", functools.partial(exec, "import os; print(os.getppid())", {})).wait(120)
"""


@pytest.fixture
def run(tmp_path):
    def run(program, status=0, **options):
        with (tmp_path / "output").open("w") as output:
            streams = (output.fileno(), output.fileno())
            process = fork("test", partial(exec, program, {}), output=streams, **options)
        assert process.wait(WAIT_S) == status
        return (tmp_path / "output").read_text()

    return run


def parent_of(pid):
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def test_a_process_inherits_what_the_caller_has_changed_since_the_last_one(
    run, tmp_path, monkeypatch
):
    def compare():
        command = [sys.executable, "-c", DESCRIBE]
        expected = subprocess.check_output(command, env=os.environ, start_new_session=True)
        assert json.loads(run(DESCRIBE)) == json.loads(expected)

    monkeypatch.setenv("REMOVED", "soon")
    compare()
    monkeypatch.delenv("REMOVED")
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        limits, cores = resource.getrlimit(resource.RLIMIT_NOFILE), os.sched_getaffinity(0)
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limits[0] - 1, limits[1]))
        compare()
        stack.callback(os.umask, os.umask(0o037))
        compare()
        stack.callback(os.sched_setaffinity, 0, cores)
        os.sched_setaffinity(0, {min(cores)})
        compare()


def test_a_variable_that_python_reads_at_its_start_applies(run):
    program = "print(__debug__)"
    assert run(program) == "True\n"
    assert run(program, environment=os.environ | {"PYTHONOPTIMIZE": "1"}) == "False\n"


def test_an_exit_is_reported_to_a_caller_that_blocks_signals(run):
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})
    try:
        run("raise SystemExit(7)", 7, environment=os.environ | {"TZ": "UTC-7"})
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def test_modules_are_imported_once_and_a_missing_one_fails_only_its_user(run):
    assert "No module named 'absent'" in run("import absent", 1, modules=["absent", "wave"])
    assert run("import sys; print('wave' in sys.modules)") == "True\n"


def test_a_process_forks_others_from_the_same_server(run):
    outer, inner = run(NESTED).split()
    assert outer == inner


def test_a_caller_exits_without_a_warning():
    command = [sys.executable, "-W", "error", "-c", NESTED]
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S)
    assert (done.returncode, done.stderr) == (0, "")


def test_each_thread_gets_the_status_of_its_own_process():
    def status_of(number):
        return fork("test", partial(os._exit, number)).wait(WAIT_S)

    with ThreadPoolExecutor(8) as threads:
        assert list(threads.map(status_of, range(40))) == list(range(40))


def test_a_process_outlives_a_killed_server_which_is_then_replaced(run):
    process = fork("test", signal.pause, ends_with_caller=True)
    os.kill(server := parent_of(process.pid), signal.SIGKILL)
    wait_for("the server's end", lambda: parent_of(process.pid) != server, WAIT_S)
    assert run("print(1)") == "1\n"
    assert process.poll() is None
    process.kill()
    assert process.wait(WAIT_S) == -signal.SIGKILL


def test_a_process_ends_with_its_handle_and_a_replaced_server_with_its_processes(run):
    environment = os.environ | {"TZ": "UTC-5"}
    process = fork("test", signal.pause, environment=environment, ends_with_caller=True)
    server = Path(f"/proc/{parent_of(process.pid)}")
    run("")
    assert server.exists()
    del process
    wait_for("the server's end", lambda: not server.exists(), WAIT_S)


def test_a_start_fails_only_without_progress():
    now_s = 0.0
    progress = StartProgress(lambda: now_s)
    growing = "import sys; [(b'x' * (8 << 20), print(flush=True)) for _ in sys.stdin]"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen([sys.executable, "-c", growing], **pipes) as process:
        for _ in range(3):
            now_s += STALL_S + 1
            process.stdin.write(b"\n")
            process.stdout.readline()
            assert not progress.failure([process.pid])
    assert not progress.failure([], "joined")
    now_s += STALL_S + 1
    assert progress.failure([], "joined") == "has made no progress for 60 s"
    assert not progress.failure([], "rebalancing")
    now_s += START_S_MAX
    assert "has not finished" in progress.failure([], "rebalancing again")
