"""Calls to the metadata cluster: redirects, retries, deadlines, errors."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from threading import Event

import grpc
import pytest

import holdfast
from holdfast._meta.credentials import ClusterCredential, TenantCredential
from holdfast._meta.metadata_methods import DESCRIBE_SPACE, OPEN_SPACE, STATUS, WATCH_MAP
from holdfast.local_cluster.layout import free_ports
from holdfast_kvstore.metadata.calls import TlsPems
from holdfast_kvstore.metadata.client import ATTEMPT_S, MetadataClient
from holdfast_kvstore.metadata.frames import SIGNED_NAME
from holdfast_kvstore.security.secret import ReplayCache, Secret, verify
from holdfast_proto import meta_pb2 as pb
from tests.support.client.fake_members import Answer, FakeMember
from tests.support.metanode.certificates import make_certificate

Make = Callable[[Answer], FakeMember]


@pytest.fixture
def member() -> Iterator[Make]:
    with ExitStack() as stack:

        def make(answer: Answer) -> FakeMember:
            made = FakeMember(answer)
            stack.callback(made.stop)
            return made

        yield make


def client_of(*addresses: str) -> MetadataClient:
    return MetadataClient(addresses, TenantCredential("team", "key"))


def describe(client: MetadataClient, deadline_s: float = 5) -> pb.SpaceInfo:
    return client.call(DESCRIBE_SPACE, pb.SpaceName(name="space"), deadline_s)


def found(name: str, body: bytes) -> bytes:
    return pb.SpaceInfo(name="space", number=7).SerializeToString()


def test_a_follower_names_the_leader_which_is_asked_from_then_on(member: Make) -> None:
    leader = member(found)

    def redirect(name: str, body: bytes) -> bytes:
        raise holdfast.NotLeader(leader.address)

    follower = member(redirect)
    client = client_of(follower.address)
    assert describe(client).number == 7
    assert describe(client).number == 7
    assert (len(follower.asked), len(leader.asked)) == (1, 2)
    client.close()


def test_two_members_that_name_each_other_end_at_the_deadline(member: Make) -> None:
    addresses: list[str] = []

    def answer(name: str, body: bytes) -> bytes:
        raise holdfast.NotLeader(addresses[0])

    first, second = member(answer), member(answer)
    addresses.append(second.address)
    client = client_of(first.address, second.address)
    start = time.monotonic()
    with pytest.raises(holdfast.Unavailable, match=r"DescribeSpace got no response within 2 s"):
        describe(client, 2)
    assert time.monotonic() - start < 10
    assert len(first.asked) + len(second.asked) < 40
    client.close()


def test_a_dead_member_is_passed_over(member: Make) -> None:
    alive = member(found)
    client = client_of(f"127.0.0.1:{free_ports(1)[0]}", alive.address)
    assert describe(client).number == 7
    client.close()


def test_a_member_that_closes_the_connection_as_it_stops_is_passed_over(member: Make) -> None:
    def cancel(name: str, body: bytes) -> bytes:
        raise ConnectionResetError

    client = client_of(member(cancel).address, member(found).address)
    assert describe(client).number == 7
    client.close()


def test_a_member_that_hangs_takes_a_part_of_the_deadline_only(member: Make) -> None:
    release = Event()

    def hang(name: str, body: bytes) -> bytes:
        release.wait(10)
        return b""

    hanging, alive = member(hang), member(found)
    client = client_of(hanging.address, alive.address)
    try:
        assert describe(client, 5).number == 7
    finally:
        release.set()
        client.close()


@pytest.mark.slow
def test_a_call_that_outlasts_the_first_attempts_succeeds_within_its_deadline(member):
    def slow(name, body):
        Event().wait(ATTEMPT_S + 0.5)
        return found(name, body)

    client = client_of(member(slow).address)
    try:
        assert describe(client, 30).number == 7
    finally:
        client.close()


def test_a_retry_repeats_client_id_and_sequence(member: Make) -> None:
    seen: list[tuple[bytes, int]] = []

    def answer(name: str, body: bytes) -> bytes:
        request = pb.OpenSpaceRequest.FromString(body)
        seen.append((request.client_id, request.sequence))
        if len(seen) < 3:
            raise holdfast.OutcomeUnknown("the answer was lost")
        return pb.OpenSpaceReply().SerializeToString()

    client = client_of(member(answer).address)
    request = pb.OpenSpaceRequest()
    client.change(OPEN_SPACE, request, 5)
    assert request.client_id and seen == [(request.client_id, 1)] * 3
    client.close()


def test_the_servers_error_arrives_as_its_class_with_its_details(member: Make) -> None:
    def answer(name: str, body: bytes) -> bytes:
        raise holdfast.SpaceMismatch("team/space", "block_bytes", "4096", "8192")

    server = member(answer)
    client = client_of(server.address)
    with pytest.raises(holdfast.SpaceMismatch) as caught:
        describe(client)
    assert (caught.value.stored, caught.value.asked) == ("4096", "8192")
    assert len(server.asked) == 1
    client.close()


def test_nobody_there_is_unavailable_and_names_the_addresses() -> None:
    port = free_ports(1)[0]
    client = client_of(f"127.0.0.1:{port}")
    with pytest.raises(holdfast.Unavailable, match=f"127.0.0.1:{port}"):
        describe(client, 2)
    client.close()


def test_retries_leave_the_random_numbers_of_a_seeded_program_alone():
    client = client_of(f"127.0.0.1:{free_ports(1)[0]}")
    state = random.getstate()
    with pytest.raises(holdfast.Unavailable):
        describe(client, 1)
    client.close()
    assert random.getstate() == state


def test_closing_ends_a_call_under_way(member: Make) -> None:
    client = client_of(f"127.0.0.1:{free_ports(1)[0]}")
    client.close()
    with pytest.raises(holdfast.Closed):
        describe(client)


def test_a_tenant_sends_its_key_and_an_operator_signs_each_call(member: Make) -> None:
    server = member(lambda *_: b"")
    with closing(client_of(server.address)) as tenant:
        describe(tenant)
    assert server.headers.pop() == {"holdfast-tenant": "team", "holdfast-key": "key"}

    secret, replays = Secret(b"s" * 32), ReplayCache()
    with closing(MetadataClient([server.address], ClusterCredential(secret))) as operator:
        for _ in range(3):
            operator.call(STATUS, pb.StatusRequest(), 5)
    assert (len(server.connections), len(server.headers)) == (2, 3)
    for headers in server.headers:
        verify(secret, headers["holdfast-signature"], SIGNED_NAME, b"", int(time.time()), replays)


def test_a_key_is_not_shown() -> None:
    assert "hunter2" not in repr(TenantCredential("team", "hunter2"))


@pytest.mark.parametrize("has_tls", [False, True])
def test_a_server_that_speaks_only_http2_is_named_as_such(tmp_path: Path, has_tls: bool) -> None:
    make_certificate(tmp_path)
    key, pem = (tmp_path / "tls.key").read_bytes(), (tmp_path / "tls.pem").read_bytes()
    server = grpc.server(ThreadPoolExecutor(1))
    if has_tls:
        port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(key, pem)]))
    else:
        port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    credential = TenantCredential("team", "key")
    client = MetadataClient([f"127.0.0.1:{port}"], credential, TlsPems(pem) if has_tls else None)
    try:
        with pytest.raises(holdfast.Unavailable, match="passes TCP through, not only HTTP/2"):
            describe(client, 2)
    finally:
        client.close()
        server.stop(0).wait(5)


def test_a_member_that_does_not_run_is_not_taken_for_one_with_tls() -> None:
    client = client_of(f"127.0.0.1:{free_ports(1)[0]}")
    with pytest.raises(holdfast.Unavailable) as caught:
        describe(client, 2)
    assert "TLS" not in caught.value.message
    assert caught.value.details["reason"] == holdfast.Unavailable.UNREACHED
    client.close()


def test_a_member_that_answered_was_reached(member: Make) -> None:
    def answer(name: str, body: bytes) -> bytes:
        raise holdfast.NotLeader(None)

    client = client_of(member(answer).address)
    with pytest.raises(holdfast.Unavailable) as caught:
        describe(client, 2)
    assert "reason" not in caught.value.details
    client.close()


@pytest.mark.parametrize("address", ["http://127.0.0.1:7300", "dns:///host:7300", "host/x:7300"])
def test_an_address_with_a_slash_is_refused_at_once(address: str) -> None:
    with pytest.raises(holdfast.InvalidArgument, match="leave out http://"):
        holdfast.connect(address, tenant="team", key="key")


@pytest.mark.parametrize("address", ["", "host", "host:", ":7300", "host:0", "host:65536", " , "])
def test_an_address_must_be_host_and_port(address: str) -> None:
    with pytest.raises(holdfast.InvalidArgument):
        holdfast.connect(address, tenant="team", key="key")


def test_a_wrong_address_that_a_member_advertises_keeps_nobody_out(member: Make) -> None:
    answers = {
        "Authenticate": pb.AuthenticateReply(
            cluster_id=bytes(16),
            tenant_number=1,
            ticket=pb.Ticket(bytes=bytes(140), lifetime_ms=60_000),
            member_addresses=["10.0.0.1:73000", "http://10.0.0.2:7300", ""],
        ),
        "GetMap": pb.MapReply(),
        "ListSpaces": pb.ListSpacesReply(spaces=[pb.SpaceInfo(name="space")]),
    }

    def answer(name: str, body: bytes) -> bytes:
        return answers[name].SerializeToString() if name in answers else b""

    with holdfast.connect(member(answer).address, tenant="team", key="key") as cluster:
        assert cluster.spaces() == ["space"]


def test_a_leader_whose_address_is_wrong_is_looked_for_at_the_others(member: Make) -> None:
    def redirect(name: str, body: bytes) -> bytes:
        raise holdfast.NotLeader("10.0.0.1:73000")

    client = client_of(member(redirect).address, member(found).address)
    assert describe(client).number == 7
    client.close()


def test_connecting_sends_nothing() -> None:
    cluster = holdfast.connect("192.0.2.1:7300", tenant="team", key="key")
    assert "not used yet" in repr(cluster)
    cluster.close()
    with pytest.raises(holdfast.Closed):
        cluster.space("space")


def test_a_stream_of_a_closed_client_is_closed(member: Make) -> None:
    client = client_of(member(found).address)
    client.close()
    with pytest.raises(holdfast.Closed):
        client.stream(WATCH_MAP, pb.MapRequest(), 5)
