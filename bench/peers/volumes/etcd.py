"""Three members of etcd on loopback, with default settings, and a load of puts for them."""

from __future__ import annotations

import http.client
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress

from bench.pairs import Sample
from bench.peers.folders import PEERS
from holdfast.local_cluster.layout import free_ports
from tests.support.servers import start_server

MEMBERS = 3
_TIMEOUT_S = 60


class Etcd:
    """A running cluster, known by its members' client ports."""

    def __init__(self, ports: Sequence[int]) -> None:
        self._ports = ports
        self.pids: list[int] = []

    def leader_port(self) -> int | None:
        """Returns the client port of the leader, or None while there is none."""
        for port in self._ports:
            connection = http.client.HTTPConnection("127.0.0.1", port, timeout=_TIMEOUT_S)
            with suppress(ConnectionError), closing(connection):
                connection.request("GET", "/metrics")
                if b"\netcd_server_is_leader 1\n" in connection.getresponse().read():
                    return port
        return None

    def has_leader(self) -> bool:
        """Returns whether a member leads."""
        return self.leader_port() is not None

    def put(self, clients: int, seconds: float, value_bytes: int) -> Sample:
        """Keeps `clients` puts in flight, straight to the leader."""
        port = self.leader_port()
        if port is None:
            raise RuntimeError("etcd has lost its leader")
        command = [PEERS / "bin" / "etcd_load", port, clients, seconds, value_bytes]
        output = subprocess.check_output(list(map(str, command)), timeout=seconds + _TIMEOUT_S)
        return Sample(*map(float, output.split()))


@contextmanager
def etcd_cluster() -> Iterator[Etcd]:
    """Runs etcd in the temporary folder, where a local Holdfast cluster has its files too."""
    ports = free_ports(2 * MEMBERS)
    urls = [f"http://127.0.0.1:{port}" for port in ports]
    peers = ",".join(f"m{number}={url}" for number, url in enumerate(urls[MEMBERS:]))
    etcd = Etcd(ports[:MEMBERS])
    with tempfile.TemporaryDirectory(prefix="etcd-") as folder, ExitStack() as stack:
        for number in range(MEMBERS):
            client_url, peer_url = urls[number], urls[MEMBERS + number]
            command = [
                *(PEERS / "bin" / "etcd", "--name", f"m{number}", "--initial-cluster", peers),
                *("--data-dir", f"{folder}/m{number}", "--logger", "zap", "--log-level", "error"),
                *("--listen-client-urls", client_url, "--advertise-client-urls", client_url),
                *("--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url),
            ]
            is_ready = etcd.has_leader if number == MEMBERS - 1 else lambda: True
            process = start_server(command, is_ready)
            etcd.pids.append(process.pid)
            stack.callback(process.wait, _TIMEOUT_S)
            stack.callback(process.kill)
        yield etcd
