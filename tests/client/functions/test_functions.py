"""`holdfast function run`, with real workers that fail, hang and are killed."""

import codecs
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import holdfast
from ops.programs import find
from tests.chaos.certificate import write_self_signed
from tests.support.client.function_sources import HEADER, wait_done
from tests.support.client.workers import WAIT_S, function_state, until
from tests.support.gateways.console_user import User
from tests.support.kafka.clients import running_gateway
from tests.support.rounds import full_only
from tests.support.source_files import ROOT

pytestmark = pytest.mark.process
GUIDE = ROOT / "docs" / "guides" / "functions.md"
PATIENT_COMMANDS = """
holdfast() { command holdfast --deadline 60 "$@"; }
kcat() { command kcat -m 60 "$@"; }
"""


def is_gone(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True


@pytest.mark.programs
def test_the_steps_of_the_guide(tmp_path):
    blocks = re.findall(r"```(?:python|sh|json)\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    pipeline, start, upload, shown_event, result = blocks[:5]
    (tmp_path / "pipeline.py").write_bytes(
        codecs.BOM_UTF8 + pipeline.replace("\n", "\r\n").encode()
    )
    folders = [Path(sys.executable).parent, find("aws").parent, find("kcat").parent]
    environment = os.environ | {
        "PATH": os.pathsep.join([*map(str, folders), os.environ["PATH"]]),
        "XDG_CONFIG_HOME": str(tmp_path),
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    shell = {"env": environment, "cwd": tmp_path, "text": True, "stdout": subprocess.PIPE}

    def run(script):
        script = f"{PATIENT_COMMANDS}{script}"
        return subprocess.run(["bash", "-ec", script], timeout=WAIT_S, check=False, **shell).stdout

    *setup, command = start.splitlines()
    try:
        run("\n".join(setup))
        with subprocess.Popen(["bash", "-c", f"exec {command} --deadline 60"], **shell) as worker:
            try:
                assert worker.stdout.readline() == "ready: running shout\n"
                event, expected = json.loads(run(upload)), json.loads(shown_event)
                assert event | {"id": expected["id"], "time": expected["time"]} == expected
                until("the result", lambda: re.match(r"HELLO\n.*\nshout\t.*\t0\t0", run(result)))
                worker.terminate()
                assert worker.wait(WAIT_S) == 0
            finally:
                worker.kill()
    finally:
        run("holdfast down")


@pytest.mark.full
def test_a_worker_finds_a_gateway_with_tls(served, library, name, workers):
    source = (
        f"{HEADER}@holdfast.function(topic={name!r}, name={name!r})\ndef f(e, c): note(e.value)"
    )
    workers.path.write_text(source)
    files = workers.folder / "kafka.pem", workers.folder / "kafka.key"
    write_self_signed(["127.0.0.1"], *files)
    library.topic(name).produce(b"x")
    with running_gateway(served, *files):
        workers.start("--kafka-ca-cert", str(files[0]))
        until("the call", lambda: workers.calls() == [["b'x'"]])


FAILING = """
@holdfast.function(volume=NAME, name=NAME, retries=1, backoff=0.1, timeout=15, max_hops=3)
def work(event, context):
    note(event.path, context.attempt, event.hops, event.id)
    if os.path.exists("repaired"):
        return
    if event.path == "loop":
        write = lambda: context.cluster.volume(NAME).put("loop", b"")
        thread = threading.Thread(target=write)
        thread.start(), thread.join()
    elif event.path == "raises":
        raise ValueError("bad \\udc80 input")
    elif event.path == "crashes":
        os._exit(3)
    elif event.path == "hangs" and context.attempt == 1:
        pathlib.Path("pid").write_text(str(subprocess.Popen(["sleep", "1000"]).pid))
        ctypes.PyDLL(None).pause()  # This holds the interpreter lock.
"""


def test_failures_are_retried_become_dead_letters_and_are_replayed(
    served, library, name, volume, gateway, workers, run
):
    workers.path.write_text(f"{HEADER}NAME = {name!r}{FAILING}")
    worker = workers.start()
    volume.batch.put(dict.fromkeys(["raises", "crashes", "hangs", "fine", "loop"], b""))
    until("the dead letters", lambda: function_state(library, name).failures == 3)
    wait_done(library, name)
    assert sorted(tuple(call[:3]) for call in workers.calls()) == [
        *[("crashes", "1", "0"), ("crashes", "2", "0"), ("fine", "1", "0")],
        *[("hangs", "1", "0"), ("hangs", "2", "0")],
        *[("loop", "1", "0"), ("loop", "1", "1"), ("loop", "1", "2")],
        *[("raises", "1", "0"), ("raises", "2", "0")],
    ]
    until("the end of its program", lambda: is_gone((workers.folder / "pid").read_text()))
    letters = library.topic(f"fn.{name}.dead").read(0)
    errors = {it.key: dict(it.headers)["holdfast-error"].decode() for it in letters}
    assert errors[b"raises"].startswith("ValueError: bad") and "status 3" in errors[b"crashes"]
    assert "hop limit of 3" in errors[b"loop"]
    assert f"{name}\tholdfast://{name}/*\t0\t3\t" in run("function", "list").stdout
    console = User(served, served.key)
    assert [
        it["failures"] for it in console("GET functions")["functions"] if it["name"] == name
    ] == [3]
    assert console("GET topic", topic=f"fn.{name}")["groups"][0]["lag"] == 0

    (workers.folder / "repaired").touch()
    ids = {call[0]: call[3] for call in workers.calls()}
    assert "3 events" in run("function", "replay", name).stdout
    assert wait_done(library, name).failures == 0
    replayed = {call[0]: call[3] for call in workers.calls()[10:]}
    assert replayed.keys() == {"raises", "crashes", "loop"} and replayed["raises"] == ids["raises"]
    assert "8 events" in run("function", "replay", name, "--since", "1h").stdout
    run("function", "backfill", name)
    wait_done(library, name)
    assert len(workers.calls()) == 13 + 8 + 5
    run("function", "delete", name, "--yes")
    assert worker.wait(WAIT_S) == 3 and "was deleted" in worker.output()
    assert not [topic for topic in library.topics() if topic.startswith(f"fn.{name}")]


THROUGH_S3 = """
import io, boto3, boto3.s3.transfer, botocore.config

s3 = boto3.client(
    "s3", "us-east-1", endpoint_url=URL, config=botocore.config.Config(proxies={}, read_timeout=120)
)

@holdfast.function(volume=NAME, name=NAME, max_hops=3, timeout=600)
def work(event, context):
    note(event.path, event.hops)
    if event.hops == 0:
        s3.put_object(Bucket=NAME, Key="loop", Body=b"")
    elif event.hops == 1:
        in_parts = boto3.s3.transfer.TransferConfig(multipart_threshold=1)
        s3.upload_fileobj(io.BytesIO(b"data"), NAME, "loop", Config=in_parts)
    else:
        s3.copy_object(Bucket=NAME, Key="copy", CopySource=f"{NAME}/loop")
"""


def test_the_hop_limit_stops_a_loop_through_boto3(
    served, library, name, volume, gateway, workers, monkeypatch
):
    key = library.keys.create(volumes=[name], actions=["read", "write"])
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", key.id)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", key.secret)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    url = f"http://{served.gateway_address('s3')}"
    workers.path.write_text(f"{HEADER}NAME, URL = {name!r}, {url!r}{THROUGH_S3}")
    workers.start()
    volume.put("loop", b"")
    until("the end", lambda: len(workers.calls()) > 3 or function_state(library, name).failures)
    assert workers.calls() == [["loop", "0"], ["loop", "1"], ["loop", "2"]]
    (letter,) = library.topic(f"fn.{name}.dead").read(0)
    assert letter.key == b"copy" and b"hop limit of 3" in dict(letter.headers)["holdfast-error"]


BLOCKING = """
@holdfast.function(volume=NAME, name=NAME, backfill=True, timeout=600)
def work(event, context):
    note(event.path, event.size, os.getppid())
    if (event.path, event.size) == ("0", 2) and not os.path.exists("pids"):
        pathlib.Path("pids").write_text(f"{os.getppid()} {os.getpid()}")
        threading.Event().wait()
"""


def test_workers_share_events_and_take_over_from_one_that_is_killed_in_a_call(
    library, name, volume, gateway, workers
):
    workers.path.write_text(f"{HEADER}NAME = {name!r}{BLOCKING}")
    paths = [str(number) for number in range(24)]
    volume.batch.put(dict.fromkeys(paths, b""))
    started = {str(it.pid): it for it in (workers.start(), workers.start())}

    def both_have_worked():
        volume.batch.put({f"probe-{path}": b"" for path in paths})
        wait_done(library, name)
        return {call[2] for call in workers.calls()} == started.keys()

    until("both workers", both_have_worked)
    for size in range(1, 5):
        volume.batch.put(dict.fromkeys(paths, bytes(size)))
    pids = workers.folder / "pids"
    until("the call", lambda: pids.exists() and pids.read_text())
    worker_pid, call_pid = pids.read_text().split()
    started[worker_pid].kill()
    until("the end of the call", lambda: is_gone(call_pid))
    assert wait_done(library, name).failures == 0
    for path in paths:
        sizes = [int(call[1]) for call in workers.calls() if call[0] == path]
        assert [*dict.fromkeys(sizes)] == [0, 1, 2, 3, 4] and sizes[-1] == 4
    assert [call[:2] for call in workers.calls()].count(["0", "2"]) == 2


CHAINED = """
@holdfast.function(schedule="1s", name=NAME + "-tick")
async def tick(event, context):
    context.publish(NAME, event.kind, key="k")

@holdfast.function(topic=NAME, name=NAME)
def read(event, context):
    note(event.kind, event.value.decode(), event.hops)
"""


@pytest.mark.full
def test_schedules_and_topics_with_a_limited_key(library, name, gateway, workers):
    workers.path.write_text(f"{HEADER}NAME = {name!r}{CHAINED}")
    forged = [("content-type", b"application/cloudevents+json"), ("holdfast-hops", b"many")]
    library.topic(name).produce(b"[]", headers=forged)
    key = library.keys.create(topics=[name, f"fn.{name}*"], actions=["read", "write", "manage"])
    (workers.folder / "key").write_text(key.token)
    (workers.folder / "key").chmod(0o600)
    worker = workers.start("--key", "file:key")
    until("two calls", lambda: len(workers.calls()) >= 2)
    assert workers.calls()[:2] == [["record", "[]", "0"], ["record", "schedule", "1"]]
    library.keys.revoke(key.id)
    assert worker.wait(WAIT_S) != 0 and "revoked" in worker.output()
    assert key.secret not in worker.output()
    assert "revoked" in function_state(library, f"{name}-tick").problem


@pytest.mark.parametrize(
    ("source", "status", "text"),
    [
        ("x = 1".encode("utf-16"), 2, "save it as UTF-8"),
        full_only(b"def f(:", 2, "SyntaxError"),
        full_only(b"x = 1", 2, "no function"),
        (b"import holdfast\n@holdfast.function(volume='no')\ndef f(e, c): ...", 3, "'no' does not"),
    ],
)
def test_a_file_that_cannot_run_is_explained(gateway, run, tmp_path, source, status, text):
    (tmp_path / "pipeline.py").write_bytes(source)
    assert text in run("function", "run", str(tmp_path / "pipeline.py"), expect=status).stderr


def test_the_decorator_checks_its_arguments_and_imports_no_kafka_client():
    for arguments in ({}, {"volume": "a", "topic": "b"}, {"topic": "t", "prefix": "p"}):
        with pytest.raises(holdfast.InvalidArgument):
            holdfast.function(**arguments)
    with pytest.raises(holdfast.InvalidArgument, match="two arguments"):
        holdfast.function(topic="t", name="f")(lambda event: None)
    script = "import sys, holdfast; holdfast.function; assert 'confluent_kafka' not in sys.modules"
    subprocess.run([sys.executable, "-c", script], check=True, timeout=WAIT_S)
