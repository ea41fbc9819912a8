"""Real members, called through the framed protocol by a client that takes no care."""

from __future__ import annotations

import os
import random
import resource
import socket
import time
from contextlib import ExitStack, suppress

import pytest

import holdfast
from holdfast_kvstore.errors import InvalidArgument, Unauthenticated, Unavailable, Unsupported
from holdfast_kvstore.metadata import frames
from holdfast_kvstore.metadata.frames import Kind
from holdfast_kvstore.security.secret import NONCE_BYTES, Secret, load_secret, sign
from holdfast_kvstore.settings.addresses import split_address
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns
from tests.support.metanode.framed_caller import Caller
from tests.support.metanode.member_processes import wait_until
from tests.support.patience import PATIENT
from tests.support.rounds import draw_seed, rounds

pytestmark = [pytest.mark.xdist_group("frames")]


@pytest.fixture(scope="module")
def local(daemons):
    """Its members start with the usual soft limit of open files."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with ExitStack() as stack:
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        resource.setrlimit(resource.RLIMIT_NOFILE, (1024, hard))
        running = stack.enter_context(holdfast.local(metadata_nodes=3, arena_mib=16, flash_mib=64))
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        yield running


@pytest.fixture(scope="module")
def cluster(local):
    with local.connect(timeouts=PATIENT) as connected:
        yield connected


@pytest.fixture(scope="module")
def volume(cluster):
    created = cluster.volume("files", create=True)
    created.put("file", b"first")
    return created


def addresses(local):
    return local.address.split(",")


def leader_address(local):
    return addresses(local)[wait_until("a leader", lambda: local.admin.status().leader_id) - 1]


def as_tenant(local, key=None):
    return {"holdfast-tenant": local.tenant, "holdfast-key": key or local.key}


def record_of(local):
    with Caller(leader_address(local), as_tenant(local)) as caller:
        reply = caller.call("Namespace/DescribeVolume", ns.VolumeRequest(name="files"))
    return ns.VolumeRecord.FromString(reply)


def open_file(local):
    request = ns.ReadBatch()
    request.operations.add(kind=ns.ReadOperation.OPEN, volume=record_of(local).id, path="file")
    return request


def next_change(local, wait_ms):
    found, request = record_of(local), ns.ReadBatch(wait_ms=wait_ms)
    request.operations.add(kind=ns.ReadOperation.CHANGES, volume=found.id, position=found.position)
    return request


def test_every_member_reads_what_was_just_written(local, volume):
    request = open_file(local)
    with ExitStack() as stack:
        callers = [stack.enter_context(Caller(it, as_tenant(local))) for it in addresses(local)]
        for number in range(30):
            volume.put("file", b"%d" % number)
            assert callers[number % 3].read(request).entry.inode.inline == b"%d" % number


def test_revocation_reaches_open_connections_and_waiting_reads(local, cluster, volume):
    key, request = cluster.keys.create(volumes=["files"]), open_file(local)
    with ExitStack() as stack:
        callers = [
            stack.enter_context(Caller(address, as_tenant(local, key.token)))
            for address in addresses(local) * 2
        ]
        assert all(caller.read(request).entry.inode.size for caller in callers)
        for waiting in callers[3:]:
            waiting.send("Namespace/Read", next_change(local, 30_000))
        cluster.keys.revoke(key.id)
        for caller in callers[:3]:
            with pytest.raises(Unauthenticated):
                caller.read(request)
        volume.put("secret-name", b"")
        for waiting in callers[3:]:
            with pytest.raises(Unauthenticated):
                waiting.result()


def test_a_key_expires_on_an_open_connection(local, cluster, volume):
    key, request = cluster.keys.create(volumes=["files"], expires_in=3), open_file(local)

    def is_refused():
        try:
            return not caller.read(request)
        except Unauthenticated as error:
            return "expired" in error.message

    with Caller(leader_address(local), as_tenant(local, key.token)) as caller:
        wait_until("the key's expiry", is_refused, 30)


def test_new_headers_do_not_inherit_the_rights_of_earlier_ones(local, volume):
    secret, request = load_secret(f"file:{local.secret_path}"), open_file(local)

    def signed(secret):
        nonce = os.urandom(NONCE_BYTES)
        return {
            "holdfast-signature": sign(secret, frames.SIGNED_NAME, b"", int(time.time()), nonce)
        }

    status, read = ("Admin/Status", meta.StatusRequest()), ("Namespace/Read", request)
    used = signed(secret)
    for first, allowed, then, refused in (
        (as_tenant(local), read, as_tenant(local, local.key + "x"), read),
        (as_tenant(local), read, as_tenant(local), status),
        (as_tenant(local), read, {"holdfast-signature": ""}, status),
        (as_tenant(local), read, as_tenant(local), ("Raft/Exchange", meta.RaftBatch())),
        (signed(secret), status, signed(Secret(b"x" * 32)), status),
        (used, status, used, read),
        (as_tenant(local), read, used, status),  # A signature opens one connection.
    ):
        with Caller(addresses(local)[0], first) as caller:
            assert caller.call(*allowed)
            assert caller.call(*allowed)
            caller.socket.sendall(frames.headers_frame(then))
            with pytest.raises(Unauthenticated):
                caller.call(*refused)


def test_what_breaks_the_protocol_is_told_why(local, volume):
    request, waiting = open_file(local), next_change(local, 30_000)
    call = frames.call_frame("/holdfast.v1.Namespace/Read", waiting.SerializeToString(), 60)
    for data, error, message in (
        (frames.call_frame("/holdfast.v1.Namespace/None", b"", 1), Unsupported, "Namespace/None"),
        (frames.call_frame("/holdfast.v1.Namespace/Read", b"\xff", 9), InvalidArgument, "parse"),
        (frames.frame(Kind.RAFT, b""), InvalidArgument, "type RAFT"),
        (frames.frame(Kind.CALL, bytes(2 << 20)), InvalidArgument, "2097152 bytes, the limit"),
        (call * 2, InvalidArgument, "before the last response"),
    ):
        with Caller(addresses(local)[0], as_tenant(local)) as caller:
            caller.read(request)
            caller.socket.sendall(data)
            with pytest.raises(error, match=message):
                caller.receive()


def test_a_member_serves_on_after_damaged_conversations(local, volume):
    draw, request, address = random.Random(draw_seed()), open_file(local), leader_address(local)
    whole = frames.PLAIN_PREFACE + frames.headers_frame(as_tenant(local))
    whole += frames.call_frame("/holdfast.v1.Namespace/Read", request.SerializeToString(), 60)
    for _ in range(rounds(300, 20_000)):
        data = bytearray(whole)
        for _ in range(draw.randint(1, 3)):
            at = draw.randrange(len(data))
            data[at : at + draw.randint(0, 2)] = draw.randbytes(draw.randint(0, 2))
        with socket.create_connection(split_address(address), 60) as raw, suppress(ConnectionError):
            raw.sendall(data)
            raw.recv(frames.PREFACE_BYTES) if data.startswith(frames.PLAIN_PREFACE) else None
    with Caller(address, as_tenant(local)) as caller:
        assert caller.read(request).entry.inode.size
    assert all("Traceback" not in member.log_path.read_text() for member in local.members)


@pytest.mark.full
def test_one_change_wakes_more_followers_than_the_usual_limit_of_open_files(local, volume):
    request, address = next_change(local, 30_000), leader_address(local)
    with ExitStack() as stack:
        callers = []
        for _ in range(rounds(1_200, 10_000)):
            callers.append(stack.enter_context(Caller(address, as_tenant(local))))
            callers[-1].send("Namespace/Read", request)
        volume.put("news", b"")
        assert all([it.path for it in caller.result().changes] == ["news"] for caller in callers)


def test_a_wait_without_a_change_ends_empty(local, volume):
    request = next_change(local, 50)
    with Caller(addresses(local)[0], as_tenant(local)) as caller:
        result = caller.read(request)
    assert (list(result.changes), result.position) == ([], request.operations[0].position)


def test_a_read_does_not_wait_on_at_a_member_that_has_lost_its_leader(local, volume):
    request, address = next_change(local, 30_000), leader_address(local)
    others = [it for it, at in zip(local.members, addresses(local), strict=True) if at != address]
    with Caller(address, as_tenant(local)) as caller, ExitStack() as stack:
        caller.send("Namespace/Read", request)
        for member in others:
            member.pause()
            stack.callback(member.resume)
        with pytest.raises(Unavailable, match="leader"):
            caller.result()
    volume.put("file", b"healed")


def test_a_leader_that_was_paused_does_not_read_its_old_state(local, volume):
    request, address = open_file(local), leader_address(local)
    leader = local.members[addresses(local).index(address)]
    others = [it for it in addresses(local) if it != address]
    volume.put("file", b"before")
    with ExitStack() as stack:
        callers = [stack.enter_context(Caller(address, as_tenant(local))) for _ in range(20)]
        assert {caller.read(request).entry.inode.inline for caller in callers} == {b"before"}
        leader.pause()
        try:
            with holdfast.connect(
                others, tenant=local.tenant, key=local.key, timeouts=PATIENT
            ) as other:
                other.volume("files").put("file", b"after")
            for caller in callers:
                caller.send("Namespace/Read", request)
        finally:
            leader.resume()
        assert {caller.result().entry.inode.inline for caller in callers} == {b"after"}
