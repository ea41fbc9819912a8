"""Two network namespaces, joined by a link that `tc tbf` limits in both directions.

    enter_private_namespaces()
    with limited_link(125e6) as link, cluster_behind_link() as cluster:
        with link.on_host():
            engine = subprocess.Popen(command, env=os.environ | cluster.environment)

This program and its servers stay in its own private namespace, at `SERVERS`. The other namespace
is the clients' host, at `HOST`. Both share the file system, so Holdfast's clients on the host need
`transport="tcp"`, or they would bypass the link through shared memory.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.peers.isolation import is_isolated
from ops.soft_roce.cluster import ClusterAccess, serving_cluster

SERVERS, HOST = "10.79.0.1", "10.79.0.2"
DATA_NODES = 4
_NAMESPACE = Path("/proc/thread-self/ns/net")
_DEVICE = "limited"
_QUEUE = "burst 256kb latency 50ms"
"""The bucket holds a few of the kernel's segments of 64 KiB, which `tbf` would otherwise split."""
_TIMEOUT_S = 60.0


@dataclass(frozen=True)
class LimitedLink:
    """The link, and the descriptor of the host's namespace."""

    namespace: int
    bytes_per_s: float | None
    """The configured rate of each direction, or None for no limit."""

    @contextmanager
    def on_host(self) -> Iterator[None]:
        """Moves the calling thread to the host. The processes, threads and sockets that it creates
        meanwhile stay there."""
        with _returning():
            os.setns(self.namespace, os.CLONE_NEWNET)
            yield

    def bytes_to_host(self) -> int:
        """Returns the bytes that the servers have sent, including headers and retransmissions."""
        return _counter("tx")

    def bytes_from_host(self) -> int:
        """Returns the bytes that the servers have received."""
        return _counter("rx")

    def measure_limit(self, nbytes: int) -> float:
        """Returns the bytes per second of one raw TCP stream to the host."""
        with ExitStack() as stack:
            pool = stack.enter_context(ThreadPoolExecutor(1))
            listener = stack.enter_context(socket.create_server((SERVERS, 0)))
            with self.on_host():
                receiver = socket.create_connection(listener.getsockname(), _TIMEOUT_S)
            stack.enter_context(receiver)
            sender = stack.enter_context(listener.accept()[0])
            buffer, began_s = bytearray(1 << 20), time.perf_counter()
            pool.submit(sender.sendall, bytes(nbytes))
            received = 0
            while received < nbytes:
                received += receiver.recv_into(buffer)
            return nbytes / (time.perf_counter() - began_s)


@contextmanager
def limited_link(bytes_per_s: float | None) -> Iterator[LimitedLink]:
    """Makes the host and its link, which exist until the end of the block. One at a time."""
    if not is_isolated():
        raise RuntimeError("a limited link needs a private network: call enter_private_namespaces")
    with ExitStack() as stack:
        with _returning():
            os.unshare(os.CLONE_NEWNET)
            link = LimitedLink(os.open(_NAMESPACE, os.O_RDONLY), bytes_per_s)
        stack.callback(os.close, link.namespace)
        host = f"/proc/{os.getpid()}/fd/{link.namespace}"
        _run(f"ip link add {_DEVICE} type veth peer name {_DEVICE} netns {host}")
        stack.callback(_run, f"ip link delete {_DEVICE}")
        _configure(SERVERS, bytes_per_s)
        with link.on_host():
            _run("ip link set lo up")
            _configure(HOST, bytes_per_s)
        yield link


@dataclass(frozen=True)
class LinkedCluster:
    """A cluster at `SERVERS`. `access.connect()` reaches it from here, without the link."""

    access: ClusterAccess
    settings: Mapping[str, str]
    """An engine's settings that reach it over TCP."""
    environment: Mapping[str, str]
    """The same for `holdfast.connect`, except for the transport."""


@contextmanager
def cluster_behind_link(arena_mib: int = 256, flash_mib: int = 0) -> Iterator[LinkedCluster]:
    """Starts a metadata node with TLS, and data nodes that each have this much memory and flash."""
    with (
        serving_cluster(
            SERVERS, flash_mib=flash_mib, data_nodes=DATA_NODES, arena_mib=arena_mib, enabled=False
        ) as cluster,
        cluster.access.engine_settings() as rig,
    ):
        names = {"address": "ADDRESS", "tenant": "TENANT", "key": "KEY", "ca_file": "CA_CERT"}
        settings = {name: str(rig[name]) for name in names}
        environment = {f"HOLDFAST_{names[name]}": value for name, value in settings.items()}
        yield LinkedCluster(cluster.access, {**settings, "transport": "tcp"}, environment)


@contextmanager
def _returning() -> Iterator[None]:
    """Returns the calling thread to its present network namespace at the end of the block."""
    with _NAMESPACE.open("rb") as before:
        try:
            yield
        finally:
            os.setns(before, os.CLONE_NEWNET)


def _configure(address: str, bytes_per_s: float | None) -> None:
    _run(f"ip address add {address}/24 dev {_DEVICE}")
    _run(f"ip link set {_DEVICE} mtu 9000 up")
    if bytes_per_s is not None:
        _run(f"tc qdisc add dev {_DEVICE} root tbf rate {8 * bytes_per_s:.0f}bit {_QUEUE}")


def _counter(direction: str) -> int:
    (device,) = json.loads(_run(f"ip -json -statistics link show {_DEVICE}"))
    return int(device["stats64"][direction]["bytes"])


def _run(command: str) -> str:
    environment = {"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin"}
    ended = subprocess.run(
        command.split(),
        capture_output=True,
        text=True,
        env=environment,
        timeout=_TIMEOUT_S,
        check=False,
    )
    if ended.returncode:
        raise RuntimeError(f"`{command}` failed: {ended.stderr.strip()}")
    return ended.stdout
