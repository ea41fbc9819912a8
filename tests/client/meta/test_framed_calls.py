"""The metadata client over the framed protocol: its connections, TLS, and where reads go."""

import asyncio
import itertools
import os
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

import holdfast
from holdfast._meta.credentials import TenantCredential
from holdfast._meta.metadata_methods import READ_FILES, WATCH_MAP, WRITE_FILES
from holdfast._meta.tls import pems_of
from holdfast.local_cluster.waiting import wait_for
from holdfast_datanode.cluster.membership_client import MembershipClient
from holdfast_kvstore.metadata import frames, members
from holdfast_kvstore.metadata.client import MetadataClient
from holdfast_kvstore.metadata.frames import Kind
from holdfast_kvstore.runtime.waiting import on_loop
from holdfast_kvstore.security.secret import (
    CLOCK_HEADER,
    SIGNATURE_HEADER,
    ReplayCache,
    Secret,
    verify,
)
from holdfast_proto import meta_pb2 as pb
from holdfast_proto import namespace_pb2 as ns
from tests.support.client.fake_members import FramedMember
from tests.support.metanode.certificates import make_certificate

PATIENCE_S = 60
REPLY = ns.BatchResults(grace_ms=7).SerializeToString()


def replying(name, request):
    return frames.frame(Kind.REPLY, REPLY)


def busy(name, request):
    return frames.frame(Kind.BUSY_REPLY, REPLY)


def silent(name, request):
    return b""


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def member(stack):
    def make(answer=replying, tls=None):
        made = FramedMember(answer, tls)
        stack.callback(made.stop)
        return made

    return make


@pytest.fixture
def connect(stack):
    def make(*addresses, tls=None, attempt_s=PATIENCE_S):
        credential = TenantCredential("team", "key")
        client = MetadataClient(addresses, credential, pems_of(tls), attempt_s=attempt_s)
        return stack.enter_context(closing(client))

    return make


def read(client, deadline_s=PATIENCE_S, **fields):
    return client.call(READ_FILES, ns.ReadBatch(**fields), deadline_s).grace_ms


def server_tls(folder):
    folder.mkdir(exist_ok=True)
    make_certificate(folder)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "tls.pem", folder / "tls.key")
    return context


def test_calls_share_a_connection_and_send_headers_only_when_they_change(member, connect):
    server = member()
    client = connect(server.address.replace("127.0.0.1", "localhost"))
    assert read(client) == read(client) == asyncio.run(on_loop(lambda: read(client))) == 7
    with holdfast.on_behalf_of("10.1.2.3"):
        read(client)
    read(client)
    assert len(server.connections) == 1
    assert ["10.1.2.3" in each.values() for each in server.headers] == [False, True, False]
    assert all(each["holdfast-key"] == "key" for each in server.headers)


def test_a_connection_that_the_member_has_closed_fails_no_call(member, connect):
    first, second = member(), member()
    client = connect(first.address, second.address)
    read(client)
    first.close_connections()
    assert read(client) == 7
    first.close_connections()
    with closing(client.stream(WATCH_MAP, pb.MapRequest(), PATIENCE_S)) as watch:
        assert list(watch) == []
    assert (first.asked, second.asked) == (["Read", "Read", "WatchMap"], [])


@pytest.mark.parametrize("answer", [silent, lambda *_: b"\0\0\0\0\xff"], ids=["hangs", "garbles"])
def test_a_faulty_member_loses_its_connection_and_is_passed_over(member, connect, answer):
    faulty = member(answer)
    assert read(connect(faulty.address, member().address, attempt_s=0.2)) == 7
    assert faulty.hung_up.wait(PATIENCE_S)


def test_a_retry_waits_only_for_what_is_left_of_the_wait(member, connect):
    waits = []

    def noting(name, request):
        waits.append(ns.ReadBatch.FromString(request).wait_ms)
        return replying(name, request)

    client = connect(member(silent).address, member(noting).address, attempt_s=0.1)
    assert read(client, wait_ms=200) == 7
    assert waits[0] == 0


def test_closing_ends_a_call_that_waits(member, connect):
    server = member(silent)
    client = connect(server.address)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(read, client, 600, wait_ms=600_000)
        wait_for("the call", lambda: server.asked, PATIENCE_S)
        client.close()
        assert isinstance(waiting.exception(PATIENCE_S), holdfast.Closed)


def test_a_cancelled_stream_ends_for_its_reader_and_its_member(member, connect):
    server = member(lambda *_: frames.frame(Kind.ITEM, pb.MapReply(epoch=3).SerializeToString()))
    with closing(connect(server.address).stream(WATCH_MAP, pb.MapRequest(), 600)) as watch:
        assert next(watch).epoch == 3
        watch.cancel()
        with pytest.raises(holdfast.Unavailable):
            next(watch)
    assert server.hung_up.wait(PATIENCE_S)


def test_a_forked_child_has_its_own_connections_and_client_ids(member, connect):
    server = member()
    client, request = connect(server.address), ns.WriteBatch()
    client.change(WRITE_FILES, request, PATIENCE_S)
    if (child := os.fork()) == 0:
        try:
            client.change(WRITE_FILES, request, PATIENCE_S)
            client.close()
        finally:
            os._exit(request.sequence)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 1
    client.change(WRITE_FILES, request, PATIENCE_S)
    assert (request.sequence, len(server.connections), len(server.asked)) == (2, 2, 3)


def test_concurrent_commands_never_share_a_client_id(connect):
    client, first, second = connect("127.0.0.1:1"), ns.WriteBatch(), ns.WriteBatch()
    with client.numbered(first), client.numbered(second):
        assert first.client_id != second.client_id


def test_reads_leave_a_busy_leader_and_return_when_redirected(member, connect, monkeypatch):
    monkeypatch.setattr(members, "REDRAW_S", 0)
    leader, follower = member(busy), member()
    client = connect(leader.address, follower.address)
    for _ in range(100):
        client.call(WRITE_FILES, ns.WriteBatch(), PATIENCE_S)
        read(client)
    assert set(follower.asked) == {"Read"}
    assert leader.asked.count("Write") == 100

    def redirect(name, request):
        raise holdfast.NotLeader(leader.address)

    leader.answer, follower.answer, before = replying, redirect, len(follower.asked)
    assert read(client) == read(client) == 7
    assert (len(follower.asked), leader.asked[-2:]) == (before + 1, ["Read", "Read"])


def test_reads_return_after_a_quiet_while_and_avoid_a_member_that_failed():
    known, times = members.Members(["a:1", "b:1"]), itertools.count(0, members.REDRAW_S)
    while known.reader(now_s := next(times)) != "b:1":
        known.spread_reads(now_s)
    assert known.reader(now_s + members.QUIET_S) == "a:1"
    assert known.stop_reading_at("b:1", now_s, has_failed=True)
    for later_s in itertools.islice(times, 9):
        known.spread_reads(later_s)
        assert known.reader(later_s) == "a:1"


def test_tls_carries_large_calls_and_a_client_certificate(member, connect, tmp_path):
    context = server_tls(tmp_path)
    context.load_verify_locations(pem := tmp_path / "tls.pem")
    context.verify_mode = ssl.CERT_REQUIRED

    def echo(name, request):
        path = ns.ReadBatch.FromString(request).operations[0].path
        reply = ns.BatchResults(results=[ns.OperationResult(cursor=path.encode())])
        return frames.frame(Kind.REPLY, reply.SerializeToString())

    client = connect(
        member(echo, context).address, tls=holdfast.Tls(pem, pem, tmp_path / "tls.key")
    )
    request = ns.ReadBatch(operations=[ns.ReadOperation(path="ab" * (4 << 20))])
    assert client.call(READ_FILES, request, PATIENCE_S).results[0].cursor == b"ab" * (4 << 20)


@pytest.mark.parametrize("request_bytes", [1, 8 << 20], ids=["receiving", "sending"])
def test_a_lost_member_breaks_no_other_tls_connection_of_the_loop(
    member, connect, tmp_path, request_bytes
):
    context, pem = server_tls(tmp_path), tmp_path / "tls.pem"
    lost = member(tls=context)
    client = connect(lost.address, tls=holdfast.Tls(pem))
    read(client)

    async def echo(reader, writer):
        with closing(writer):
            writer.write(await reader.readline())

    async def echoed_after_the_loss():
        async with await asyncio.start_server(echo, "127.0.0.1", ssl=context) as server:
            address, trust = (
                server.sockets[0].getsockname(),
                ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
            )
            trust.load_verify_locations(pem)
            reader, writer = await asyncio.open_connection(*address, ssl=trust)
            with closing(writer):
                lost.stop()
                assert lost.hung_up.wait(PATIENCE_S)
                operations = [ns.ReadOperation(path="a" * request_bytes)]
                with pytest.raises(holdfast.Unavailable):
                    await on_loop(lambda: read(client, 0.7, operations=operations))
                writer.write(b"still here\n")
                return await reader.readline()

    assert asyncio.run(echoed_after_the_loss()) == b"still here\n"


def test_no_call_is_sent_to_a_member_that_tls_does_not_vouch_for(member, connect, tmp_path):
    secured, plain = member(tls=server_tls(tmp_path)), member()
    server_tls(tmp_path / "other")
    ours, other = holdfast.Tls(tmp_path / "tls.pem"), holdfast.Tls(tmp_path / "other/tls.pem")
    for address, tls, words in (
        (secured.address, None, "if the cluster uses TLS, pass --ca-cert"),
        (plain.address, ours, "it does not use TLS"),
        (secured.address, other, r"other/tls\.pem did not sign"),
        (secured.address.replace("127.0.0.1", "localhost"), ours, "not valid for 'localhost'"),
    ):
        with pytest.raises(holdfast.Unavailable, match=words):
            read(connect(address, tls=tls), 0.7)
    assert secured.headers == plain.headers == []


def test_a_data_node_signs_each_connection_once_and_corrects_its_clock(stack, member):
    secret, ticks = Secret(bytes(16)), itertools.count(1000)

    def verifying(name, request):
        signature = server.headers[-1][SIGNATURE_HEADER]
        verify(secret, signature, frames.SIGNED_NAME, b"", int(time.time()), ReplayCache())
        return frames.frame(Kind.REPLY, pb.HeartbeatReply(epoch=5).SerializeToString())

    server = member(verifying)
    client = MembershipClient([server.address], secret, unix_s=lambda: next(ticks))
    stack.callback(client.close)
    for _ in range(2):
        assert client.heartbeat(pb.HeartbeatRequest(), 1000 * PATIENCE_S).epoch == 5
    refused, first, second = server.headers
    assert refused[SIGNATURE_HEADER] != first[SIGNATURE_HEADER] == second[SIGNATURE_HEADER]
    assert int(first[CLOCK_HEADER]) < int(second[CLOCK_HEADER]) < 2_000_000
