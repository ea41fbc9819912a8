"""`eight_ranks_vs_best_peer`: prompts a second that reach all eight ranks of an MLA model."""

from __future__ import annotations

import json
import secrets
import socket
import sys
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from bench.figure import Bound, Figure
from bench.limited_link import HOST, SERVERS, LimitedLink, cluster_behind_link, limited_link
from bench.peers.folders import PEERS
from bench.peers.gateways.store import HOLDFAST, Node
from bench.peers.kv.comparison import ENVIRONMENT
from bench.peers.ranks.group import LINK_BYTES_PER_S, ROUNDS_MAX, Group, Load, describe, median_rate
from bench.peers.ranks.worker import BLOCK_BYTES, PROMPT_BYTES, RANKS, TIMEOUT_S

BOUND = Bound(2, 6)
LINK_SHARE_MIN = 0.9
"""No system can be twice as fast as a peer that fetches once, so this share also meets the must."""
_MASTER, _CLIENT, _REDIS, _LMCACHE = 50051, 50052, 6379, 5555
"""Both namespaces are private, so these ports are free."""
_LOCAL_CACHE_BYTES = 512 << 20


def measure(rounds: int) -> list[Figure]:
    """Returns the figure."""
    with limited_link(LINK_BYTES_PER_S) as link, Node() as node:
        groups = {HOLDFAST: start_holdfast(node, link), **_start_mooncake(node, link)}
        groups["LMCache"] = _start_lmcache(node, link)
        loads = sample(groups, link, min(rounds, ROUNDS_MAX))
        return [compare(loads, link.measure_limit(2 * PROMPT_BYTES))]


def compare(loads: Mapping[str, list[Load]], limit: float) -> Figure:
    """Divides Holdfast's rates by those of the best peer. `limit` is the link's, in bytes."""
    best = max((loads[name] for name in loads if name != HOLDFAST), key=median_rate)
    ratios = [a.bytes_per_s / b.bytes_per_s for a, b in zip(loads[HOLDFAST], best, strict=True)]
    must = min(BOUND.must, round(LINK_SHARE_MIN * limit / median_rate(best), 3))
    beside = {
        name: f"{median_rate(taken) / PROMPT_BYTES:.2f} prompts/s ({describe(taken, limit)})"
        for name, taken in loads.items()
    }
    beside["link"] = f"{limit / 1e6:.1f} MB/s"
    return Figure("eight_ranks_vs_best_peer", "", ratios, Bound(must, BOUND.aim), beside)


def sample(groups: Mapping[str, Group], link: LimitedLink, rounds: int) -> dict[str, list[Load]]:
    """Stores a new prompt for each group and round, and loads them in turns after a warm-up."""
    turns = list(enumerate(list(groups) * (rounds + 1), start=1))
    checksums = {prompt: _store(groups[name], link, prompt) for prompt, name in turns}
    loads: dict[str, list[Load]] = {name: [] for name in groups}
    for prompt, name in turns:
        loads[name].append(groups[name].load(PROMPT_BYTES, prompt))
        if groups[name].call("take_checksum") != [checksums[prompt]] * RANKS:
            raise RuntimeError(f"{name} loaded wrong bytes")
    return {name: taken[1:] for name, taken in loads.items()}


def _store(group: Group, link: LimitedLink, prompt: int) -> int:
    """Returns the prompt's checksum once it has left the host, which LMCache's does later."""
    sent, deadline_s = link.bytes_from_host() + PROMPT_BYTES, time.monotonic() + TIMEOUT_S
    checksum: int = group.call("store", prompt)[0]
    while link.bytes_from_host() < sent:
        if time.monotonic() > deadline_s:
            raise RuntimeError(f"prompt {prompt} did not reach the servers")
        time.sleep(0.1)
    return checksum


def start_holdfast(node: Node, link: LimitedLink) -> Group:
    """Starts a cluster and its ranks."""
    cluster = node.stack.enter_context(cluster_behind_link())
    return Group(node, link, Path(sys.prefix), "holdfast_rank:HoldfastRank", cluster.settings)


def _start_mooncake(node: Node, link: LimitedLink) -> dict[str, Group]:
    """A master and its memory among the servers, and a real client with a hot cache on the host."""
    master = (PEERS / "bin/mooncake_master", f"--rpc_address={SERVERS}", f"--rpc_port={_MASTER}")
    node.spawn("mooncake-master", master, _accepts(SERVERS, _MASTER), ENVIRONMENT)

    def start_client(address: str, nbytes: int, environment: Mapping[str, str]) -> None:
        command = (
            *(PEERS / "bin/mooncake_client", f"--host={address}", f"--port={_CLIENT}"),
            *(f"--master_server_address={SERVERS}:{_MASTER}", "--metadata_server=P2PHANDSHAKE"),
            *(f"--global_segment_size={nbytes}", f"--threads={RANKS}"),
        )
        environment = {**ENVIRONMENT, "MC_TCP_BIND_ADDRESS": address, **environment}
        node.spawn(f"mooncake-{address}", command, _accepts(address, _CLIENT), environment)

    start_client(SERVERS, 4 * (ROUNDS_MAX + 1) * PROMPT_BYTES, {})
    hot_cache = {
        "MC_STORE_LOCAL_HOT_CACHE_SIZE": str(_LOCAL_CACHE_BYTES),
        "MC_STORE_LOCAL_HOT_BLOCK_SIZE": str(BLOCK_BYTES),
        "MC_STORE_LOCAL_HOT_CACHE_USE_SHM": "1",
        "MC_STORE_LOCAL_HOT_ADMISSION_THRESHOLD": "1",
        "MC_STORE_MEMCPY": "1",
    }
    with link.on_host():
        start_client(HOST, 0, hot_cache)
    start = partial(Group, node, link, PEERS, "mooncake_rank:MooncakeRank")
    return {
        name: start({"address": f"{HOST}:{_CLIENT}", "in_shares": in_shares})
        for name, in_shares in (("Mooncake", False), ("Mooncake in shares", True))
    }


def _start_lmcache(node: Node, link: LimitedLink) -> Group:
    """Redis among the servers, and LMCache's server with its L1 in shared memory on the host."""
    password, memory = secrets.token_hex(16), f"lmcache_l1_pool_{secrets.token_hex(8)}"
    redis = (
        *(PEERS / "bin/redis-server", "--bind", SERVERS, "--port", _REDIS, "--save", ""),
        *("--requirepass", password, "--disable-thp", "no"),
    )
    node.spawn("redis", redis, _accepts(SERVERS, _REDIS))
    level_2 = {"type": "resp", "host": SERVERS, "port": _REDIS, "password": password}
    server = (
        *(PEERS / "bin/python", "-m", "lmcache.v1.multiprocess.server", "--host=127.0.0.1"),
        *(f"--port={_LMCACHE}", f"--max-workers={RANKS}", "--disable-observability"),
        *("--supported-transfer-mode=engine_driven", f"--shm-name={memory}", "--no-l1-use-lazy"),
        *(f"--l1-size-gb={_LOCAL_CACHE_BYTES / 2**30}", "--eviction-policy=LRU"),
        *(f"--l2-adapter={json.dumps(level_2)}", "--l2-store-policy=skip_l1"),
    )
    node.stack.callback(Path("/dev/shm", memory).unlink, missing_ok=True)
    with link.on_host():
        node.spawn("lmcache", server, _accepts("127.0.0.1", _LMCACHE), ENVIRONMENT)
    return Group(
        node, link, PEERS, "lmcache_rank:LMCacheRank", {"url": f"tcp://127.0.0.1:{_LMCACHE}"}
    )


def _accepts(address: str, port: int) -> Callable[[], bool]:
    def probe() -> bool:
        with socket.socket() as client:
            client.settimeout(1.0)
            return not client.connect_ex((address, port))

    return probe
