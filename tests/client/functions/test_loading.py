"""A worker whose file cannot be loaded when it replaces a process."""

import errno
import subprocess
import threading

import pytest
from structlog.testing import capture_logs

from holdfast.worker import process as process_module
from holdfast.worker.process import Connection, FunctionProcess
from holdfast_kvstore.runtime.backoff import Backoff
from tests.support.client.function_sources import HEADER, wait_done
from tests.support.client.workers import WAIT_S, until

FRAGILE = """
if os.path.exists("broken"):
    raise MemoryError("no room for the model")

@holdfast.function(topic=NAME, name=NAME, retries=1, backoff=0.01)
def fragile(event, context):
    note("fragile", event.value.decode())
    if event.value == b"crash" and len(open("calls").readlines()) == 1:
        open("broken", "w").close()
        os._exit(1)

@holdfast.function(topic=NAME, name=NAME + "-other")
def other(event, context):
    if event.value == b"later":
        note("other", "later")
"""


@pytest.mark.full
def test_events_wait_and_other_functions_run_until_the_file_loads_again(
    library, name, gateway, workers
):
    workers.path.write_text(f"{HEADER}NAME = {name!r}{FRAGILE}")
    worker, topic = workers.start(), library.topic(name)
    topic.produce(b"crash")
    until("it to leave its group", lambda: worker.output().count("failed to load a function") > 3)
    topic.produce(b"later")
    until("the other function", lambda: ["other", "later"] in workers.calls())
    (workers.folder / "broken").unlink()
    assert wait_done(library, name).failures == 0
    assert workers.calls()[2:] == [["fragile", "crash"], ["fragile", "later"]]
    assert "no room for the model" in worker.output()
    worker.terminate()
    assert worker.wait(WAIT_S) == 0


@pytest.fixture
def process(served, tmp_path, monkeypatch):
    monkeypatch.setattr(process_module, "_LOAD_ATTEMPTS", 1)
    monkeypatch.setattr(process_module, "_LOAD_BACKOFF", Backoff(0.001, 1))
    connection = Connection(served.address, served.tenant, served.key, deadline_s=60)
    started = FunctionProcess(tmp_path / "pipeline.py", connection, threading.Event())
    yield started
    started.kill()


@pytest.mark.full
def test_each_way_in_which_a_load_fails_is_logged_and_retried(process, tmp_path, monkeypatch):
    def failure(source):
        (tmp_path / "pipeline.py").write_text(HEADER + source)
        with capture_logs() as logs:
            assert not process.load("f")
        (entry,) = logs
        pauses.append(entry["pause_s"])
        return entry["error"]

    def refuse(*_, **__):
        raise OSError(errno.ENOMEM, "Cannot allocate memory")

    pauses, declaration = [], "@holdfast.function(topic='t')\ndef {}(e, c): ..."
    assert "signal 9" in failure("os.kill(os.getpid(), 9)")
    assert "no longer declares" in failure(declaration.format("g"))
    with monkeypatch.context() as patch:
        patch.setattr(process_module, "LOAD_S_MAX", 0.1)
        assert "time limit" in failure("threading.Event().wait()")
        patch.setattr(subprocess, "Popen", refuse)
        assert "Cannot allocate memory" in failure("")
    assert pauses == [0.001, 0.002, 0.004, 0.008]
    (tmp_path / "pipeline.py").write_text(HEADER + declaration.format("f"))
    assert process.load("f")


def test_a_stopping_worker_does_not_wait_for_an_import(process, tmp_path):
    (tmp_path / "pipeline.py").write_text(HEADER + "threading.Event().wait()")
    process._stopping.set()
    assert not process.load("f")
