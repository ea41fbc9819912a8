"""Every client takes a token file, and renews its key by itself."""

import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from threading import Event

import grpc
import pytest

import holdfast
from holdfast.engines._core.connection import Connection
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.settings import EngineSettings
from holdfast.errors import (
    ConfigInvalid,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unauthenticated,
    Unavailable,
)
from holdfast.fsspec import HoldfastFileSystem
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import identity_pb2 as pb
from holdfast_proto.identity_pb2_grpc import TokenExchangeStub
from tests.support.patience import PATIENT
from tests.support.privileges import require_fuse
from tests.support.security.issuer import SUBJECT

HOLDFAST = (sys.executable, "-m", "holdfast", "--deadline=30s")
FUNCTION = """
import holdfast

@holdfast.function(volume="lake", prefix="in/events/")
def copy(event, context):
    context.cluster.volume("lake").put(f"copies/{event.path}", b"")
"""


@pytest.fixture(autouse=True)
def _variables(_environment, monkeypatch, trusting_cluster, token_file):
    monkeypatch.setenv("HOLDFAST_ADDRESS", trusting_cluster.address)
    monkeypatch.setenv("HOLDFAST_ROLE", "local/agent")
    monkeypatch.setenv("HOLDFAST_TOKEN_FILE", str(token_file))


@pytest.fixture
def agent():
    with holdfast.connect(timeouts=PATIENT) as cluster:
        yield cluster


def run(*words):
    done = subprocess.run([*HOLDFAST, *words], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout


@contextmanager
def running(*words):
    with subprocess.Popen([*HOLDFAST, *words]) as process:
        try:
            yield
        finally:
            process.terminate()
            process.wait(60)


def wait_for_renewal(owner):
    """Returns once a key is alive beyond the expiry that all keys have now."""
    end_ms = max(it.expires_at_ms for it in owner.keys.list())

    def is_renewed():
        return end_ms < time.time() * 1000 < max(it.expires_at_ms for it in owner.keys.list())

    wait_for("a renewal", is_renewed, 60)


def wait_for_expiry(owner):
    """Returns once the tickets of all keys have expired too."""

    def have_expired():
        return all(it.expires_at_ms < time.time() * 1000 - 2500 for it in owner.keys.list())

    wait_for("the keys to expire", have_expired, 60)


def test_a_client_renews_and_outlasts_an_expired_token(owner, put_role, agent, issuer, token_file):
    put_role(lifetime=3)
    volume, data = agent.volume("lake"), os.urandom(1 << 20)
    volume.put("in/large", data)
    (first,) = agent.keys.list()
    wait_for_renewal(owner)
    assert volume.get("in/large") == data
    hasty = holdfast.connect()
    assert hasty.volumes() == ["lake"]
    token_file.write_text(issuer.token(exp=1))
    wait_for_expiry(owner)
    with hasty, pytest.raises(Unavailable, match="token is refused: it has expired"):
        hasty.volumes()
    token_file.write_text(issuer.token())
    assert volume.get("in/large") == data
    volume.put("in/large", data[::-1])
    assert [it.id for it in agent.keys.list()] == [first.id]


def test_a_write_waits_for_its_expired_tickets(owner, put_role, agent, issuer, token_file):
    put_role(lifetime=2)
    volume, data = agent.volume("lake"), os.urandom(100_000)
    for _ in range(20):  # The client then has spare slices, and goes to the data nodes first.
        volume.put("in/waiting", data[::-1])
    token_file.write_text(issuer.token(exp=1))
    with ThreadPoolExecutor(1) as threads:
        wait_for_expiry(owner)
        writing = threads.submit(volume.put, "in/waiting", data)
        with pytest.raises(TimeoutError):
            writing.result(4)
        token_file.write_text(issuer.token())
        writing.result()
    assert owner.volume("lake").get("in/waiting") == data


def test_a_client_follows_its_role_but_not_past_a_revocation(owner, put_role, agent):
    put_role()
    volume = agent.volume("lake")
    assert volume.get("in/file") == b"inside"
    put_role(rules=["read,list,write volume=lake prefix=out/"])
    listed = agent.sql("SELECT path FROM system.files").to_pylist()
    assert (listed, volume.get("out/file")) == ([{"path": "out/file"}], b"outside")
    with pytest.raises(PermissionDenied):
        volume.get("in/file")
    owner.keys.revoke(agent.keys.list()[0].id)
    with pytest.raises(Unauthenticated, match="was revoked"):
        volume.get("out/file")


def test_a_revoked_key_stays_revoked_after_it_was_removed(owner, put_role, exchange, issuer):
    put_role(lifetime=2)
    request = pb.AssumeRoleRequest(
        tenant="local", name="agent", token=issuer.token(), session=bytes(16)
    )
    with grpc.insecure_channel(os.environ["HOLDFAST_ADDRESS"]) as channel:
        assume = TokenExchangeStub(channel).AssumeRole
        # A new key removes ended ones that sort behind it, so a very low id would stay for long.
        for number in range(64):
            request.session = bytes([number]) * 16
            if (key_id := assume(request, timeout=60).key.id) > "HFA":
                break
        role = put_role(lifetime=3)
        owner.keys.revoke(key_id)

        def is_removed():
            exchange.assume_role(role.arn, request.token, lifetime=0.001)
            with suppress(NotFound):
                return owner.keys.revoke(key_id)
            return True

        wait_for("new keys to remove the expired one", is_removed, 120)
        with pytest.raises(grpc.RpcError, match="was revoked"):
            assume(request, timeout=60)


@pytest.mark.full
def test_writes_apply_once_while_their_role_changes(owner, put_role, agent):
    put_role()
    volume = agent.volume("lake")

    def write(number):
        volume.put(f"in/once/{number}", b"new", if_absent=True)

    with ThreadPoolExecutor(4) as threads:
        for round_number in range(30):
            writes = threads.map(write, range(20 * round_number, 20 * round_number + 20))
            put_role(lifetime=100 + round_number)
            list(writes)
    assert len(list(owner.volume("lake").list("in/once/"))) == 600


def test_a_space_that_leaves_the_role_takes_no_other_with_it(owner, put_role, agent):
    for name in ("kept", "lost"):
        owner.space(name, block_bytes=4096, create=True)
    put_role(rules=["read space=kept space=lost"], lifetime=4)
    kept, lost = agent.space("kept"), agent.space("lost")
    put_role(rules=["read space=kept"])
    with pytest.raises(PermissionDenied, match="space 'lost'"):
        wait_for("the end of the ticket", lambda: lost.match([b"key"]), 60)
    assert (kept.match([b"key"]), agent.spaces()) == (0, ["kept"])
    put_role(rules=["read"])
    assert agent.space("lost").match([b"key"]) == 0


@pytest.mark.full
def test_a_write_back_mount_loses_nothing_without_a_key(
    owner, put_role, issuer, token_file, tmp_path
):
    require_fuse()
    put_role(lifetime=3)
    point, written, is_done = tmp_path / "mount", {}, Event()
    point.mkdir()

    def write():
        while not is_done.wait(0.03) and len(written) < 4000:
            name, data = str(len(written)), os.urandom(5000)
            (point / name).write_bytes(data)
            written[f"in/back/{name}"] = data

    options = ("--foreground", "--write-back", "--create", "holdfast://lake/in/back")
    with running("mount", *options, point), ThreadPoolExecutor(1) as threads:
        wait_for("the mount", point.is_mount, 60)
        writing = threads.submit(write)
        token_file.write_text(issuer.token(exp=1))
        wait_for_expiry(owner)
        token_file.write_text(issuer.token())
        is_done.set()
        writing.result()
    assert written and owner.volume("lake").batch.get(list(written)) == list(written.values())


@pytest.mark.full
def test_a_mount_keeps_its_open_files_through_renewals(owner, put_role, tmp_path):
    require_fuse()
    put_role(lifetime=4)
    point, data = tmp_path / "mount", os.urandom(300_000)
    point.mkdir()
    with running("mount", "--foreground", "holdfast://lake/in", point):
        wait_for("the mount", point.is_mount, 60)
        with (point / "log").open("wb", buffering=0) as file:
            file.write(data)
            wait_for_renewal(owner)
            file.write(data)
            put_role(lifetime=5)
            file.write(data)
    assert owner.volume("lake").get("in/log") == 3 * data
    assert {it.subject for it in owner.audit.records(prefix="in/log", category="write")} == {
        SUBJECT
    }


def test_a_trigger_belongs_to_the_role_and_outlives_the_key(owner, put_role, agent):
    put_role(rules=["read,list,write"])
    topic = owner.topic("changes", create=True)
    agent.triggers.create("changes", topic="changes", volume="lake", prefix="in/watched")
    owner.keys.revoke(agent.keys.list()[0].id)
    owner.volume("lake").put("in/watched", b"")
    wait_for("the event", lambda: topic.describe().ranges[0].end_offset == 1, 60)
    owner.roles.delete("agent")
    owner.volume("lake").put("in/watched", b"again")
    wait_for("the trigger's end", lambda: owner.triggers.list()[0].problem, 60)
    assert topic.describe().ranges[0].end_offset == 1
    owner.triggers.delete("changes")


@pytest.mark.full
def test_a_function_worker_follows_its_role(owner, put_role, tmp_path):
    rules, volume = ["read,list,write,delete,manage"], owner.volume("lake")
    put_role(rules=rules)
    (tmp_path / "copying.py").write_text(FUNCTION)
    with running("function", "run", tmp_path / "copying.py"):
        wait_for("the trigger", owner.triggers.list, 60)
        volume.put("in/events/1", b"")
        wait_for("the first call", lambda: volume.exists("copies/in/events/1"), 60)
        put_role(rules=rules, lifetime=60)
        volume.put("in/events/2", b"")
        wait_for("the second call", lambda: volume.exists("copies/in/events/2"), 60)


def test_engines_and_fsspec_take_a_role(owner, put_role, token_file):
    put_role("engine", rules=["read,write space=kv-*", "read volume=lake"])
    for name in ("kv-model", "other"):
        owner.space(name, block_bytes=4096, create=True)
    options = {"role": "local/engine", "token_file": str(token_file)}
    with closing(Connection(EngineSettings.of(options), Counters())) as connection:
        assert connection.space_names() == ["kv-model"]
    files = HoldfastFileSystem(skip_instance_cache=True, **options)
    assert files.cat_file("lake/in/file") == b"inside"


@pytest.mark.full
def test_the_command_line_manages_and_assumes_roles(trusting_cluster, owner, issuer, monkeypatch):
    monkeypatch.setenv("OWNER_KEY", trusting_cluster.key)
    as_owner = ("--tenant=local", "--key=env:OWNER_KEY")
    trust = (f"--issuer={issuer.url}", "--claim=sub=other", "--claim=sub=system:*")
    created = run("role", "create", "agent", *trust, "--rule=read volume=lake", *as_owner)
    assert "arn:aws:iam::local:role/agent" in created
    assert "sub=other sub=system:*" in run("role", "list", *as_owner)
    assert run("cat", "holdfast://lake/in/file") == "inside"
    assert json.loads(run("role", "assume", "--json"))["subject"] == SUBJECT
    run("role", "delete", "agent", "--yes", *as_owner)
    assert owner.roles.list() == []


def test_the_variables_of_aws_count_unless_they_are_for_aws(
    put_role, monkeypatch, token_file, caplog
):
    monkeypatch.delenv("HOLDFAST_ROLE")
    monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(token_file))
    monkeypatch.setenv("AWS_ROLE_ARN", put_role().arn)
    with holdfast.connect(timeouts=PATIENT) as cluster:
        assert cluster.keys.list()[0].subject == SUBJECT
    for role in ("123456789012:role/agent", "123456789012:role/path/a@b", "local:roles/agent"):
        monkeypatch.setenv("AWS_ROLE_ARN", f"arn:aws:iam::{role}")
        with pytest.raises(ConfigInvalid, match="is configured"):
            holdfast.connect()
        assert ("AWS_ROLE_ARN is ignored" in caplog.text) == role.startswith("local")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_token_file_reads_as_people_save_it(put_role, issuer, token_file, agent, encoding):
    put_role()
    token_file.write_text(f"# For the agent\r\n {issuer.token()} \r\n\r\n", encoding)
    assert agent.tenant == "local"


def test_wrong_arguments_are_named_without_the_token(token_file, tmp_path):
    token = token_file.read_text()
    os.mkfifo(tmp_path / "pipe")
    for cause, arguments in {
        "cannot be read": {"token_file": tmp_path / "absent"},
        "not a JSON Web Token": {"token_file": os.devnull},
        "in place of the path": {"token_file": token},
        "a token was given": {"token_file": f"Bearer {token}"},
        "is a pipe": {"token_file": tmp_path / "pipe"},
        "TENANT/NAME": {"role": token},
        "either a key": {"role": "local/agent", "key": "hf_a"},
        "does not belong": {"tenant": "other"},
    }.items():
        with pytest.raises(InvalidArgument, match=cause) as caught:
            holdfast.connect(**arguments)
        assert token[-20:] not in str(caught.value)
