"""Creates and stats from separate processes, beside etcd, by the CPU time of all three members.

On a small machine the clients take most of the processors, so a rate would measure them. Both
sides have the same Python processes as clients, each with one call in flight to the leader.
"""

from __future__ import annotations

import itertools
import multiprocessing
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from multiprocessing.connection import Connection

import grpc
import numpy as np

import holdfast
from bench.cpu import cpu_seconds
from bench.figure import Bound, Figure
from bench.peers.volumes.creates import CONTENT, Creator, metadata_cluster
from bench.peers.volumes.etcd import MEMBERS, etcd_cluster

CLIENTS = 32
SAMPLE_S = 3.0
_TIMEOUT_S = 120
_BOUNDS = {"create": Bound(0.65, 1.2), "stat": Bound(1.5, 4)}


def measure(rounds: int) -> list[Figure]:
    """Returns etcd's CPU time for an operation over Holdfast's. Idle CPU time is included."""
    with etcd_cluster() as etcd, metadata_cluster(MEMBERS) as local, local.connect() as cluster:
        local.admin.set_tenant_qos(local.tenant, max_ops=1_000_000)
        volume = cluster.volume("creates", create=True)
        key = cluster.keys.create(volumes=["creates"], actions=["read", "write", "list"])
        pids = {"Holdfast": [member.pid for member in local.members], "etcd": etcd.pids}
        samples: dict[tuple[str, str], list[tuple[int, float]]] = {}
        leader = local.address.split(",")[local.members.index(local.leader())]
        with _clients(leader, local.tenant, key.token, etcd.leader_port()) as pipes:
            for _, operation, side in itertools.product(range(1 + rounds), _BOUNDS, pids):
                sample = _sample(pipes, side, operation, pids[side])
                samples.setdefault((side, operation), []).append(sample)
        created = CLIENTS + sum(count for count, _ in samples["Holdfast", "create"])
        if (found := volume.info().files) != created:
            raise RuntimeError(f"{created} files were created, but the volume has {found}")
    figures = []
    for operation, bound in _BOUNDS.items():
        beside, costs = {}, {}
        for side in pids:
            counts, used_s = np.array(samples[side, operation][1:]).T  # The first round warms up.
            costs[side] = used_s / counts
            rate = np.median(counts) / SAMPLE_S
            beside[side] = f"{1e6 * np.median(costs[side]):.0f} us, {rate:.0f}/s"
        ratios = list(costs["etcd"] / costs["Holdfast"])
        figures.append(Figure(f"metadata_clients_{operation}_vs_etcd", "", ratios, bound, beside))
    return figures


def _sample(
    pipes: Sequence[Connection], side: str, operation: str, pids: Sequence[int]
) -> tuple[int, float]:
    """Returns the number of operations, and the members' CPU seconds."""
    before_s, end_s = sum(map(cpu_seconds, pids)), time.monotonic() + SAMPLE_S
    for pipe in pipes:
        pipe.send((side, operation, end_s))
    count = sum(map(_receive, pipes))
    time.sleep(0.1)  # Followers apply a little later.
    return count, sum(map(cpu_seconds, pids)) - before_s


def _receive(pipe: Connection) -> int:
    if not pipe.poll(_TIMEOUT_S):
        raise RuntimeError("a client does not respond")
    return int(pipe.recv())


@contextmanager
def _clients(*arguments: object) -> Iterator[list[Connection]]:
    context, pipes = multiprocessing.get_context("forkserver"), []
    context.set_forkserver_preload([__name__])
    with ExitStack() as stack:
        for number in range(CLIENTS):
            pipe, theirs = context.Pipe()
            process = context.Process(target=_client, args=(theirs, number, *arguments))
            process.start()
            theirs.close()
            stack.callback(process.join, _TIMEOUT_S)
            stack.callback(process.kill)
            pipes.append(pipe)
        for pipe in pipes:
            _receive(pipe)
        yield pipes


def _client(pipe: Connection, number: int, address: str, tenant: str, key: str, port: int) -> None:
    volume = holdfast.connect(address, tenant=tenant, key=key).volume("creates")
    creator, own, numbers = Creator(volume, number << 40), f"files/own-{number}", itertools.count()
    channel = grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)])
    put: Callable[..., bytes] = channel.unary_unary("/etcdserverpb.KV/Put")
    get: Callable[..., bytes] = channel.unary_unary("/etcdserverpb.KV/Range")

    def etcd_put() -> bytes:
        # PutRequest {key = 1, value = 2}. A RangeRequest with only a key is linearizable.
        name = b"\x0a\x10%04d%012d" % (number, next(numbers))
        return put(name + b"\x12\x80\x02" + CONTENT, timeout=_TIMEOUT_S)

    calls: dict[tuple[str, str], Callable[[], object]] = {
        ("Holdfast", "create"): creator.create,
        ("Holdfast", "stat"): lambda: volume.stat(own),
        ("etcd", "create"): etcd_put,
        ("etcd", "stat"): lambda: get(b"\x0a\x10%04d%012d" % (number, 0), timeout=_TIMEOUT_S),
    }
    volume.put(own, CONTENT)
    etcd_put()
    if CONTENT not in calls["etcd", "stat"]():  # type: ignore[operator]
        raise RuntimeError("etcd does not return what was put")
    pipe.send(0)
    while True:
        side, operation, end_s = pipe.recv()
        call, count = calls[side, operation], 0
        while time.monotonic() < end_s:
            call()
            count += 1
        pipe.send(count)
