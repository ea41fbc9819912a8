"""Assembles the listener, the two protocols and the services into the member's server."""

from __future__ import annotations

import asyncio

from holdfast_kvstore.errors import FailedPrecondition, HoldfastError
from holdfast_kvstore.runtime.request_metrics import RequestMetrics
from holdfast_kvstore.security.reloading import Reloading
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.tenant_gate import TenantGate
from holdfast_metanode.raft.channels import TlsFiles
from holdfast_metanode.server.framed import FramedServer
from holdfast_metanode.server.grpc_server import GrpcServer
from holdfast_metanode.server.listener import Listener, bind
from holdfast_metanode.services.calls.dispatcher import Dispatcher
from holdfast_metanode.services.calls.key_uses import KeyUses
from holdfast_metanode.services.calls.write_queue import WRITE, WriteQueue
from holdfast_metanode.services.registry import routes_of
from holdfast_metanode.upgrade.steps import Migration

_LOOK_S = 0.5


class Server:
    """Binds the member's port. Raises FailedPrecondition if it cannot listen there."""

    def __init__(
        self,
        member: MemberContext,
        tls: Reloading[TlsFiles] | None,
        metrics: RequestMetrics,
        key_uses: KeyUses,
        gate: TenantGate,
        migration: Migration,
    ) -> None:
        self._member = member
        listen = member.config.member.listen
        try:
            sockets = bind(listen)
        except OSError as error:
            # This is not ConfigInvalid, because after a reboot the address may appear late.
            raise FailedPrecondition(
                f"member.listen: cannot listen on {listen}: {error}"
            ) from error
        host, _, port = member.config.reached_at.rpartition(":")
        self.address = f"{host}:{sockets[0].getsockname()[1] if port == '0' else port}"
        routes = routes_of(member)
        dispatcher = Dispatcher(member, metrics, key_uses, gate, migration)
        key_pair = None if tls is None else lambda: tls.current().key_pair
        context = None if tls is None else lambda: tls.current().server_context
        writes = WriteQueue(member, dispatcher, routes[WRITE])
        self._framed = FramedServer(routes, dispatcher, writes)
        self._grpc = GrpcServer(routes, dispatcher, key_pair, self._has_caught_up)
        self._listener = Listener(sockets, self._framed, self._grpc.relay, context)

    async def start(self) -> None:
        await self._grpc.start()
        self._listener.start()

    async def run(self) -> None:
        await asyncio.gather(
            self._framed.run(), self._grpc.report_health(self._is_serving), self._end_vain_waits()
        )

    async def stop(self, grace_s: float) -> None:
        """Lets calls end within `grace_s`, and closes every connection."""
        self._listener.stop_accepting()
        await asyncio.gather(self._framed.stop(grace_s), self._grpc.stop(grace_s))
        await self._listener.close()

    async def _end_vain_waits(self) -> None:
        """Fails long-polling reads while no leader is known, since no change could reach them."""
        host = self._member.host
        while True:
            known = host.status.configuration
            is_member = host.status.member_id in (*known.voters, *known.learners) or known.joint
            is_led = is_member and host.role_status.leader is not None
            self._member.appends.refuse("" if is_led else "does not hear from a leader")
            await asyncio.sleep(_LOOK_S)

    async def _has_caught_up(self) -> bool:
        """Whether this member votes, and has applied all that a majority had committed just now."""
        try:
            if not self._is_serving():
                return False
            await self._member.proposer.read_point()
        except HoldfastError:
            return False
        status = self._member.host.status
        return status.member_id in status.configuration.voters

    def _is_serving(self) -> bool:
        with self._member.machine.view() as view:
            return view.bootstrapped() and self._member.host.role_status.leader is not None
