"""A node is ready only once the next one can stop. The daemons are real."""

import os
import shutil
import signal

import grpc
import numpy as np
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from holdfast import LocalCluster, LocalLayout
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import meta_pb2
from ops.helm.holdfast.files.rollout import Pod, next_pod
from tests.support.patience import PATIENT
from tests.support.rounds import FULL, full_only

WAIT_S = 120
BLOCK_BYTES, BLOCKS = 64 << 10, 64


def lag_of(daemon) -> str:
    state = daemon.config_path.parent / "state"
    if not (state / "ready.json").exists():
        return "not serving"
    try:
        return f"catching up: {(state / 'catching-up').read_text()}"
    except FileNotFoundError:
        return ""


def wait_until_ready(*daemons):
    wait_for("the data nodes' readiness", lambda: not any(map(lag_of, daemons)), WAIT_S)


def has_caught_up(address: str) -> bool:
    with grpc.insecure_channel(address) as channel:
        request = health_pb2.HealthCheckRequest(service="caught-up")
        try:
            reply = health_pb2_grpc.HealthStub(channel).Check(request, timeout=WAIT_S)
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.UNAVAILABLE:
                raise
            return False
    return reply.status == reply.SERVING


def wait_until_one_is_down(local):
    def is_down():
        return any(it.state == meta_pb2.NODE_STATE_DOWN for it in local.admin.list_nodes().nodes)

    wait_for("the node's absence", is_down, WAIT_S)


def stop(local, daemon):
    daemon.stop()
    wait_until_one_is_down(local)


@pytest.mark.process
@pytest.mark.parametrize("storage_class", ["durable", full_only("cache")])
def test_a_data_node_is_ready_once_it_has_what_it_missed(tmp_path, storage_class):
    layout = LocalLayout(data_nodes=2, arena_mib=64, flash_mib=128, down_after_ms=20_000)
    keys = [b"%d" % number for number in range(BLOCKS)]
    written = np.random.default_rng(0).integers(0, 256, (BLOCKS, BLOCK_BYTES), dtype=np.uint8)
    terms = {"block_bytes": BLOCK_BYTES, "redundancy": "mirror:2", "storage_class": storage_class}
    terms |= {"write_quorum": 1, "force": True} if storage_class == "durable" else {}
    with LocalCluster(layout, tmp_path) as local:
        first, second = local.data_nodes
        with local.connect(timeouts=PATIENT) as cluster:
            space = cluster.space("blocks", create=True, **terms)
            wait_until_ready(first, second)
            stop(local, first)
            assert space.put(keys, space.register(written).blocks()).kept == BLOCKS
        # At this rate, the node serves for seconds before it has all blocks.
        with first.config_path.open("a") as config:
            config.write("\n[workers]\nrebuild_mib_per_s = 1\n")
        first.start()
        wait_until_ready(first)
        stop(local, second)
        with local.connect(timeouts=PATIENT) as cluster:
            space, read = cluster.space("blocks"), np.zeros_like(written)
            space.get(keys, space.register(read).blocks())
        assert np.array_equal(read, written)


@pytest.mark.full
@pytest.mark.process
def test_a_data_node_that_was_down_without_a_restart_rebuilds_before_it_is_ready(tmp_path):
    keys = [b"%d" % number for number in range(2 * BLOCKS)]
    written = np.random.default_rng(0).integers(0, 256, (len(keys), BLOCK_BYTES), dtype=np.uint8)
    with LocalCluster(LocalLayout(data_nodes=2, arena_mib=64), tmp_path) as local:
        first, second = local.data_nodes
        first.stop()
        with first.config_path.open("a") as config:
            config.write("\n[workers]\nrebuild_mib_per_s = 1\n")
        first.start()
        with local.connect(timeouts=PATIENT) as cluster:
            wait_until_ready(first, second)
            cluster.space("blocks", create=True, block_bytes=BLOCK_BYTES, redundancy="mirror:2")
        os.kill(first.pid, signal.SIGSTOP)
        try:
            wait_until_one_is_down(local)
            with local.connect(timeouts=PATIENT) as cluster:
                space = cluster.space("blocks")
                assert space.put(keys, space.register(written).blocks()).kept == len(keys)
        finally:
            os.kill(first.pid, signal.SIGCONT)
        wait_for("the node's lag", lambda: lag_of(first), WAIT_S)
        wait_until_ready(first)
        stop(local, second)
        with local.connect(timeouts=PATIENT) as cluster:
            space, read = cluster.space("blocks"), np.zeros_like(written)
            space.get(keys, space.register(read).blocks())
        assert np.array_equal(read, written)


@pytest.mark.full
@pytest.mark.process
@pytest.mark.parametrize("loss", ["new disk", full_only("no durable flash")])
def test_a_data_node_is_not_ready_while_its_data_lacks_a_copy(tmp_path, loss):
    layout = LocalLayout(data_nodes=2, arena_mib=64, flash_mib=128, down_after_ms=20_000)
    files = {str(number): os.urandom(20_000) for number in range(20)}
    with LocalCluster(layout, tmp_path) as local, local.connect(timeouts=PATIENT) as cluster:
        first, second = local.data_nodes
        volume = cluster.volume("data", create=True, redundancy="mirror:2")
        for name, content in files.items():
            volume.put(name, content)
        wait_until_ready(first, second)
        first.kill()  # It returns before the leader has missed it.
        if loss == "no durable flash":
            config = first.config_path.read_text()
            first.config_path.write_text(config.replace("[flash]", "[flash]\ndurable_percent = 0"))
            first.start()
            wait_for("the reason", lambda: "needs 2 nodes with flash" in lag_of(first), WAIT_S)
            return
        shutil.rmtree(first.config_path.parent / "state")
        (first.config_path.parent / "flash").unlink()
        first.start()
        wait_for("the reason", lambda: "node 1 is down" in lag_of(first), WAIT_S)
        wait_until_one_is_down(local)
        local.admin.remove_node(1, force=True)
        wait_until_ready(first, second)
        stop(local, second)
        assert {name: volume.get(name) for name in files} == files


@pytest.mark.process
def test_nodes_are_not_ready_without_a_majority_and_are_after_a_cold_start(tmp_path):
    with LocalCluster(LocalLayout(metadata_nodes=3, arena_mib=64), tmp_path) as local:
        addresses, (data_node,) = local.address.split(","), local.data_nodes
        wait_for("the members' readiness", lambda: all(map(has_caught_up, addresses)), WAIT_S)
        wait_until_ready(data_node)
        os.kill(data_node.pid, signal.SIGUSR1)  # A pause of background work must not hide a lag.
        for member in local.members[1:]:
            member.kill()
        wait_for("the member's lag", lambda: not has_caught_up(addresses[0]), WAIT_S)
        wait_for("the data node's lag", lambda: "no contact" in lag_of(data_node), WAIT_S)
        if not FULL:
            return
        local.restart()
        wait_for("the members' readiness", lambda: all(map(has_caught_up, addresses)), WAIT_S)
        wait_until_ready(*local.data_nodes)


@pytest.mark.parametrize(
    ("states", "has_turn", "chosen"),
    [
        ("aaa", True, "0"),
        ("aaa", False, None),
        ("Aaa", True, "1"),
        ("Raa", True, None),
        ("Saa", True, None),
        ("aaP", True, None),
        ("asa", True, "1"),
        ("ssa", True, None),
        ("Spp", False, "1"),
        ("Ppp", True, None),
        ("AAA", True, None),
    ],
)
def test_the_choice_of_the_next_pod(states, has_turn, chosen):
    """A pod is pending, started, ready or available. A capital letter is an updated pod."""
    pods = [
        Pod(str(index), "", it.islower(), it in "sraSRA", it in "raRA", it in "aA")
        for index, it in enumerate(states)
    ]
    found = next_pod(pods, has_turn=has_turn)
    assert (found and found.name) == chosen
