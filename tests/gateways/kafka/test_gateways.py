"""Several gateways side by side, and TLS."""

import contextlib
import os
import random
import subprocess
import sys
from types import SimpleNamespace

import pytest
from kio.schema.errors import ErrorCode
from kio.schema.find_coordinator.v2.request import FindCoordinatorRequest
from kio.schema.metadata.v4.request import MetadataRequest
from kio.schema.offset_commit.v7 import request as commit

from holdfast.errors import ConfigInvalid, Unavailable
from holdfast_gateways.kafka.daemon import KafkaConfig
from holdfast_gateways.kafka.peers import Peers
from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from holdfast_metanode.cluster.gateway_registry import GatewayRegistry
from tests.chaos.certificate import write_self_signed
from tests.support.kafka.clients import (
    WAIT_S,
    Wire,
    running_gateway,
    take,
)
from tests.support.metanode.member_processes import wait_until
from tests.support.rounds import draw_seed


def test_a_group_never_has_two_coordinators():
    print(f"HOLDFAST_SEED={(seed := draw_seed())}")
    generator = random.Random(seed)
    world = SimpleNamespace(now_ms=0, registry=GatewayRegistry(), since_ms=0, loses_reply=False)

    def announce(announcement):
        world.registry.announce(announcement, world.now_ms)
        if world.loses_reply:
            raise Unavailable("the reply is lost")
        return world.registry.live("kafka", world.now_ms, world.since_ms)

    def start():
        peers = Peers(lambda: world.now_ms / 1000)
        peers.begin(SimpleNamespace(announce=announce), "127.0.0.1:1", tls=False)
        return peers

    gateways, cut_off, served = [start(), start(), start()], set(), 0
    for _ in range(5000):
        world.now_ms += generator.randrange(500)
        world.loses_reply = generator.random() < 0.1
        index, event = generator.randrange(3), generator.random()
        if event < 0.005:
            world.registry, world.since_ms = GatewayRegistry(), world.now_ms
        elif event < 0.01:
            gateways[index] = start()
        elif event < 0.03:
            cut_off = {it for it in range(3) if generator.random() < 0.3}
        elif index not in cut_off:
            with contextlib.suppress(Unavailable):
                gateways[index].announce()
        for group in "abcd":
            count = sum(it.has_lease() and it.is_mine("tenant", group) for it in gateways)
            assert count <= 1
            served += count
    assert served > 8000


def test_killing_the_coordinator_loses_and_duplicates_nothing(
    served, library, key, topic, clients_of, tmp_path
):
    environment = os.environ | {"HOLDFAST_SECRET": f"file:{served.secret_path}"}
    command = [sys.executable, "-m", "holdfast", "gateway", "kafka", "--address", served.address]
    processes = {}
    with contextlib.ExitStack() as stack:
        for _ in range(2):
            process = subprocess.Popen([*command, "--listen", "127.0.0.1:0"], env=environment)
            stack.callback(process.wait, WAIT_S)
            stack.callback(process.terminate)
            (address,) = wait_until(
                "the gateway is listed",
                lambda: {it.address for it in library.gateways("kafka")} - set(processes),
            )
            processes[address] = process
        kafka = clients_of(",".join(processes), key.id, key.secret, reconnect_backoff_max_ms=500)
        with contextlib.ExitStack() as connections:
            wires = [connections.enter_context(Wire(it, key.id, key.secret)) for it in processes]
            find = FindCoordinatorRequest(key=topic)
            wait_until("they agree", lambda: len({it.call(find).port for it in wires}) == 1)
            node = wires[0].call(find)
        consumer, producer, failures = kafka.consumer(topic, [topic]), kafka.producer(), []
        stack.callback(consumer.close)
        kafka.produce(topic, [b"committed"] * 4)
        take(consumer, 4)
        consumer.commit(asynchronous=False)
        member_id = consumer.memberid()

        values = [b"%06d" % number + bytes(1000) for number in range(4000)]
        for number, value in enumerate(values):
            producer.produce(topic, value, None, number % 4, lambda it, _: failures.append(it))
            if number % 500 == 0 and number < 3000:
                producer.flush(WAIT_S)
            if number == 3500:
                producer.poll(0.01)
                processes[f"{node.host}:{node.port}"].kill()
        assert producer.flush(WAIT_S) == 0
        assert not any(failures)
        for partition in range(4):
            stored = [record.value for record in library.topic(topic).read(partition, 1)]
            assert stored == values[partition::4]

        # The survivor takes over the group, whose member goes on as before.
        assert sorted(message.value() for message in take(consumer, len(values))) == values
        consumer.commit(asynchronous=False)
        assert consumer.memberid() == member_id
        assert [it.offset for it in library.streams.committed(topic)] == [1001] * 4


def test_a_newcomer_holds_a_commit_until_it_has_its_lease(served, key, topic, monkeypatch):
    monkeypatch.setattr("holdfast_gateways.kafka.coordinator._LEASE_WAIT_S", WAIT_S)
    partition = commit.OffsetCommitRequestPartition(
        partition_index=0, committed_offset=0, committed_metadata=""
    )
    topics = (commit.OffsetCommitRequestTopic(name=topic, partitions=(partition,)),)
    with (
        running_gateway(served),
        running_gateway(served) as newcomer,
        Wire(newcomer.address, key.id, key.secret) as wire,
    ):
        group = next(
            name
            for name in (f"{topic}-{number}" for number in range(1000))
            if newcomer.address.endswith(f":{wire.call(FindCoordinatorRequest(key=name)).port}")
        )
        response = wire.call(
            commit.OffsetCommitRequest(group_id=group, member_id="", topics=topics)
        )
        assert response.topics[0].partitions[0].error_code == ErrorCode.none


def test_tls(served, library, key, topic, clients_of, tmp_path):
    files = tmp_path / "kafka.pem", tmp_path / "kafka.key"
    write_self_signed(["127.0.0.1"], *files)
    with running_gateway(served, *files) as gateway:
        assert [it.tls for it in library.gateways("kafka")] == [True]
        tls = {"security_protocol": "SASL_SSL", "ssl_ca_location": str(files[0])}
        kafka = clients_of(gateway.address, key.id, key.secret, **tls)
        values = [random.Random(number).randbytes(200_000) for number in range(40)]
        assert not any(kafka.produce(topic, values))
        with contextlib.closing(kafka.consumer(topic, [topic])) as consumer:
            assert sorted(it.value() for it in take(consumer, len(values))) == sorted(values)
    assert library.gateways("kafka") == []


@pytest.mark.parametrize("advertise", ["0.0.0.0:7340", "[::]:7340", "kafka-1", "kafka-1:0"])
def test_the_advertised_address_must_be_reachable(advertise):
    config = GatewayConfig(Upstream("127.0.0.1:1", token=str), Listener("127.0.0.1:0"))
    with pytest.raises(ConfigInvalid, match="advertise"):
        KafkaConfig(config, advertise)


def test_a_newcomer_responds_only_once_the_others_list_it(served, key):
    with (
        running_gateway(served) as first,
        Wire(first.address, key.id, key.secret) as old,
        running_gateway(served) as newcomer,
        Wire(newcomer.address, key.id, key.secret),
    ):
        brokers = old.call(MetadataRequest(topics=(), allow_auto_topic_creation=False)).brokers
        assert newcomer.address in {f"{it.host}:{it.port}" for it in brokers}
