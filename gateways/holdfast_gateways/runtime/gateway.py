"""The base of every gateway: its shared parts, its start-up and its shutdown."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import ExitStack, closing
from typing import ClassVar

from holdfast import GatewayClient
from holdfast.errors import ConfigInvalid
from holdfast_gateways.runtime.announcer import DEADLINE_S, Announcer
from holdfast_gateways.runtime.client_cache import SWEEP_S, ClientCache
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.metrics import GatewayMetrics
from holdfast_gateways.runtime.refusals import RefusalReporter
from holdfast_kvstore.runtime.jobs import Job, Jobs
from holdfast_kvstore.runtime.sockets import ConnectionLimits, SocketServer

ADMISSION_S = 10.0
"""How long a request may wait for a slot."""


class Gateway(ABC):
    """A server of one protocol. Raises ConfigInvalid.

    A gateway derives from `HttpGateway` or `RpcGateway` if it speaks HTTP or gRPC. Its constructor
    must check its own options and files without the network, because `--check` never starts it.
    """

    name: ClassVar[str]
    """The protocol's name in logs, metrics and audit records."""
    sweep_s: ClassVar[float] = SWEEP_S

    def __init__(self, config: GatewayConfig, connections_max: int = 1024) -> None:
        self.config = config
        self.upstream = config.upstream.serving(self.name, config.upstream.token)
        self.upstream.check()
        self.limits = ConnectionLimits(connections_max, config.stall_s, config.grace_s)
        self.metrics = GatewayMetrics(self.name, config.metrics)
        self.refusals = RefusalReporter(self.name)
        self.clients = ClientCache(self.upstream.connect, config.clients_max)
        self.announcer = Announcer(self.name)
        self.advertised = ""
        """The address to announce, if it is not the listen address."""
        self.jobs = Jobs()
        self.running = ExitStack()
        """The cleanups of the parts that have been started. `stop` runs them."""
        self._servers: list[SocketServer] = []

    @abstractmethod
    def listen(self) -> str:
        """Starts the gateway's own parts and its server, and returns the server's address."""

    def responds(self, timeout_s: float) -> bool:
        """Returns whether the gateway would begin to handle a new request within that time."""
        return all(server.responds(timeout_s) for server in self._servers)

    def sweep(self) -> None:
        """Closes the clients that have been idle for long. It is called every `sweep_s`."""
        self.clients.sweep()

    def start(self) -> str:
        """Starts to serve, and returns the address. A failure stops what has been started.

        Raises Unavailable if it cannot listen, and Unauthenticated for a refused token.
        """
        try:
            self.running.callback(self.clients.close)
            self.running.callback(self.jobs.every("sweep", self.sweep, self.sweep_s).stop, 0)
            self.run(self.metrics.start, self.metrics.stop)
            if has_token := self.upstream.token is not None:
                self.refusals.client = self.connect_as_gateway(self.upstream.metadata_s)
                self.run_job(self.refusals)
            address = self.listen()
            if has_token and self.config.is_listed:
                self._announce(self.advertised or address)
        except BaseException:
            self.stop()
            raise
        return address

    def stop(self) -> None:
        """Refuses new requests, and cancels those that outlast the grace period."""
        self.running.close()

    def run(self, start: Callable[[], object], stop: Callable[[], object]) -> None:
        """Starts a part. The gateway stops its parts in the reverse order."""
        start()
        self.running.callback(stop)

    def run_job(self, job: Job, stop_s: float = 1.0) -> None:
        """Starts a background job. `stop` waits up to `stop_s` for the job to end."""
        self.running.callback(self.jobs.start(job).stop, stop_s)

    def run_server(self, server: SocketServer) -> str:
        address = server.start(shares_port=self.config.workers > 1)
        self.running.callback(server.stop)
        self._servers.append(server)
        return address

    def connect_as_gateway(self, deadline_s: float) -> GatewayClient:
        """Returns a client with the gateway's token, which `stop` closes."""
        if (token := self.config.upstream.token) is None:
            raise ConfigInvalid(f"the {self.name} gateway needs a gateway token")
        client = GatewayClient(self.upstream.address, token, deadline_s, self.upstream.tls)
        return self.running.enter_context(closing(client))

    def _announce(self, address: str) -> None:
        announcer, client = self.announcer, self.connect_as_gateway(DEADLINE_S)
        announcer.jobs = self.jobs
        announcer.begin(client, address, self.config.listener.has_tls)
        # A gateway that stops without leaving the list is reported as dead.
        self.run_job(announcer, 2 * DEADLINE_S if announcer.is_required else DEADLINE_S)
