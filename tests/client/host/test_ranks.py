"""Processes of one host that read the same bytes, also while one of them stalls or dies."""

import signal
from contextlib import contextmanager
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import save

from holdfast.local_cluster.waiting import wait_for
from tests.support.client.blocks import contents, put_blocks
from tests.support.client.host_rank import WAIT_S, digest, ranks_of, together

pytestmark = pytest.mark.process
MIB = 1 << 20
BLOCKS, BLOCK_BYTES = 24, MIB - 1000
SAMPLES = contents(0, BLOCKS, BLOCK_BYTES)[:, ::1021].copy()
SOCKETS = Path("/proc/net/unix")


@pytest.fixture(scope="module")
def stored(client):
    space = client.space("host-ranks", block_bytes=BLOCK_BYTES, redundancy="auto", create=True)
    put_blocks(space, 0, BLOCKS)
    return space


@pytest.fixture(scope="module")
def three(flash_cluster):
    with ranks_of(flash_cluster, 3) as ranks:
        yield ranks


def shuffled(count, seed):
    random = np.random.default_rng(seed)
    return [random.permutation(BLOCKS).tolist() for _ in range(count)]


def expected(prompts):
    return [digest(SAMPLES[prompt].tobytes()) for prompt in prompts]


def claims_of(rank):
    """The addresses that the rank has claimed."""
    own = set()
    for descriptor in Path(f"/proc/{rank.process.pid}/fd").iterdir():
        own.add(descriptor.resolve().name)
    rows = [line.split() for line in SOCKETS.read_text().splitlines()]
    return {it[-1] for it in rows if it[-1].startswith("@holdfast/") and f"socket:[{it[6]}]" in own}


@contextmanager
def claimed_by(rank, flash_cluster, prompt):
    """Within it, `rank` fetches the first two pieces of `prompt` from nodes that stand still."""
    for node in flash_cluster.data_nodes:
        node.pause()
    try:
        rank.start("get", prompts=[prompt])
        wait_for("the claims", lambda: len(claims_of(rank)) == 2, WAIT_S)
        yield
    finally:
        for node in flash_cluster.data_nodes:
            node.resume()


def test_a_rank_that_is_far_ahead_waits_so_that_each_byte_is_fetched_once(three, stored):
    together(three, "open", space=stored.name, processes=3, lag=WAIT_S)
    prompts = shuffled(8, seed=1)
    three[0].start("get", prompts=prompts)
    wait_for("a full buffer", lambda: len(claims_of(three[0])) == 16, WAIT_S)
    responses = [*together(three[1:], "get", prompts=prompts), three[0].response()]
    assert [it["digests"] for it in responses] == [expected(prompts)] * 3
    assert sum(it["fetched"] for it in responses) == len(prompts) * BLOCKS * BLOCK_BYTES


def test_a_rank_whose_peers_never_come_goes_on_alone(three, stored):
    three[0].ask("open", space=stored.name, processes=8, lag=0.2)
    prompts = shuffled(8, seed=2)
    assert three[0].ask("get", prompts=prompts)["digests"] == expected(prompts)


@pytest.mark.parametrize("fault", [signal.SIGSTOP, signal.SIGKILL], ids=lambda it: it.name)
def test_the_others_fetch_the_pieces_of_a_rank_that_stalls_or_dies(
    flash_cluster, three, stored, fault
):
    prompts = shuffled(1, seed=fault)
    with ranks_of(flash_cluster, 1) as (owner,):
        together([owner, three[0]], "open", space=stored.name, processes=2, lag=WAIT_S)
        with claimed_by(owner, flash_cluster, prompts[0]):
            three[0].start("get", prompts=prompts)
            address = min(claims_of(owner))
            wait_for("a reader", lambda: SOCKETS.read_text().count(address) > 1, WAIT_S)
            owner.process.send_signal(fault)
        response = three[0].response()
    assert (response["reasons"], response["digests"]) == ({}, expected(prompts))


@pytest.mark.parametrize("experts", [["", "", ""], ["expert0", "expert1", "expert2"]])
def test_workers_fetch_the_weights_once(three, volume, experts):
    random, tensors = np.random.default_rng(3), {}
    for layer in range(4):
        for name, size in {"attention": 2_500_001, "norm": 64}.items():
            tensors[f"{layer}.{name}"] = random.integers(0, 256, size, np.uint8)
    for expert in range(3):
        tensors[f"2.expert{expert}"] = random.integers(0, 256, 3 * MIB, np.uint8)
    size = volume.put("model/a.safetensors", save(tensors)).size
    arguments = {"url": f"holdfast://{volume.name}/model", "read_ahead_bytes": 12 * MIB}
    for rank, expert in zip(three, experts, strict=True):
        rank.start("weights", workers=3, expert=expert, **arguments)
    responses = [rank.response() for rank in three]
    for response, expert in zip(responses, experts, strict=True):
        wanted = [name for name in tensors if "expert" not in name or expert in name]
        assert response["digests"] == {name: digest(tensors[name]) for name in wanted}
    # Only the chunks in which one rank's tensors border on another's are fetched twice.
    borders = 4 if experts[0] else 0
    assert size <= sum(it["tensors"] for it in responses) <= (size // MIB + 1 + borders) * MIB
