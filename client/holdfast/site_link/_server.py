"""The server of the link: for this site's metadata nodes, and for other sites' gateways."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Event, Thread
from time import monotonic
from typing import Any, NamedTuple

import grpc
import structlog

from holdfast._meta.tls import Tls
from holdfast.errors import Closed, FailedPrecondition, HoldfastError, PermissionDenied, Unavailable
from holdfast.site_link._download import call_like, reply_to
from holdfast.site_link._local import LocalSite
from holdfast.site_link._peer import CALL_S, Connection, Peer
from holdfast.site_link._read_cache import ReadCache
from holdfast.site_link._replication import Replication
from holdfast.site_link._slice_copy import SliceCopy
from holdfast.site_link._snapshots import KnownSnapshots
from holdfast.site_link._transfers import Jobs, Transfers, Work, keys_of_write_keys
from holdfast_kvstore.cluster.sites import MESSAGE_BYTES_MAX, new_identity, normalized_certificate
from holdfast_kvstore.errors import to_wire
from holdfast_kvstore.security.secret import Secret
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_LOG = structlog.get_logger("gateway")
_CALLS_MAX = 512
_SERVE_S = 1.5
_SLOW_SERVE_S = 10.0
_SLOW_CALLS = ("fetch", "push", "rows", "begin_export", "hand_over")
_SERVER_OPTIONS = (
    ("grpc.so_reuseport", 0),
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.http2.lookahead_bytes", MESSAGE_BYTES_MAX),
    ("grpc.http2.min_ping_interval_without_data_ms", 1000),
    ("grpc.http2.max_ping_strikes", 0),
    ("grpc.keepalive_time_ms", 60_000),
)


class Observation(NamedTuple):
    """One finished call."""

    operation: str
    tenant: str
    """The tenant for which the call was admitted, or empty."""
    error: HoldfastError | None
    seconds: float | None
    """The duration of the call, or None for a long poll."""
    received_bytes: int
    sent_bytes: int


class SiteLink:
    """Connects one cluster with the sites that it is paired with. It keeps nothing on disk.

    Args:
        address: The metadata nodes as `host:port`, separated by commas.
        secret: The cluster secret.
        listen: Where to serve. Every connection uses mutual TLS with the sites' own certificates.
        tls: TLS files for the metadata nodes.
        observe: Is called after each call.
    """

    def __init__(
        self,
        address: str,
        secret: Secret,
        listen: str,
        tls: Tls | None = None,
        observe: Callable[[Observation], None] | None = None,
    ) -> None:
        self._listen, self._observe = listen, observe
        self._local = LocalSite(address, secret, tls)
        self._peers: dict[str, Peer] = {}
        self._stopped, self._snapshots = Event(), KnownSnapshots()
        self._cache = ReadCache(self._snapshots)
        self._jobs, self._transfers = Jobs(), Transfers(self._local)
        self._replication = Replication(self._local, self._peer, self._snapshots, self._stopped)
        self._adoptions = ThreadPoolExecutor(8, "holdfast-adopt")
        # Until the cluster is a site, use a throwaway identity, with which nobody can connect.
        key, certificate = new_identity()
        self._identity = pb.LocalSite(info=pb.SiteInfo(certificate=certificate), private_key=key)
        self._trusted, self._offered = certificate, b""
        self._server = grpc.server(
            ThreadPoolExecutor(_CALLS_MAX, "holdfast-site"),
            options=_SERVER_OPTIONS,
            maximum_concurrent_rpcs=_CALLS_MAX,
        )

    def start(self) -> str:
        """Starts to serve, and returns the `host:port` at which it listens."""
        methods: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {
            name: grpc.unary_unary_rpc_method_handler(partial(self._handle, name, handler))
            for name, handler in (("Relay", self._relay), ("Call", self._call))
        }
        service = grpc.method_handlers_generic_handler("holdfast.v1.SiteGateway", methods)
        self._server.add_generic_rpc_handlers([service])
        fetch: Any = self._certificates  # gRPC's type stubs omit that it may return None.
        credentials = grpc.dynamic_ssl_server_credentials(
            fetch(), fetch, require_client_authentication=True
        )
        try:
            port = self._server.add_secure_port(self._listen, credentials)
        except RuntimeError as error:
            raise FailedPrecondition(f"cannot listen on {self._listen}: {error}") from error
        self._server.start()
        for job in (self._watch, self._replication.run):
            Thread(target=job, name="holdfast-site-state", daemon=True).start()
        return f"{self._listen.rpartition(':')[0]}:{port}"

    def stop(self) -> None:
        """Ends all calls. Clients repeat theirs when a gateway runs again."""
        self._stopped.set()
        self._server.stop(1.0).wait(5.0)
        for peer in self._peers.values():
            peer.close()
        self._local.close()

    # ------------------------------------------------------------------------ this site's state

    def _certificates(self) -> grpc.ServerCertificateConfiguration | None:
        """Returns the TLS configuration, or None if unchanged. gRPC calls it per connection."""
        if (trusted := self._trusted) == self._offered:
            return None
        self._offered, own = trusted, self._identity
        return grpc.ssl_server_certificate_configuration(
            [(own.private_key, own.info.certificate)], trusted
        )

    def _watch(self) -> None:
        version, problem = 0, ""
        while not self._stopped.is_set():
            try:
                state = self._local.watch(version)
            except HoldfastError as error:
                if error.message != problem and not self._stopped.is_set():
                    _LOG.warning("failed to read the state of sites", error=error.message)
                problem = error.message
                self._stopped.wait(1.0)
                continue
            if state.HasField("local") and not self._stopped.is_set():
                version = state.version
                self._follow(state)

    def _follow(self, state: pb.SiteState) -> None:
        own = self._identity = state.local
        trusted = [info.certificate for info in (own.info, *state.peers)]
        self._trusted = b"".join(trusted + [invite.certificate for invite in own.invites])
        old, peers = dict(self._peers), {}
        for info in state.peers:
            known = old[info.name].info if info.name in old else None
            if known and (known.address, known.certificate) == (info.address, info.certificate):
                peer = old.pop(info.name)
            else:
                peer = Peer(info, own, self._local, self._snapshots.note_directory)
            peers[info.name] = peer
            peer.local_version, peer.has_refused = state.version, info.name in state.refused_peers
        self._peers = peers
        for peer in old.values():
            peer.close()
        name = own.info.name
        cached = {e.id for e in state.volumes if name not in (e.sharing.home, *e.sharing.uncached)}
        self._snapshots.keep_only(cached)
        self._cache.keep_only(cached)
        self._replication.volumes = {e.id: e for e in state.volumes if name in e.sharing.replicas}

    def _peer(self, name: str) -> Peer:
        if (peer := self._peers.get(name)) is None:
            raise Unavailable(f"the site gateway has no link to site {name!r}")
        return peer

    # ------------------------------------------------------------------------ calls

    def _handle(
        self,
        method: str,
        handler: Callable[[pb.SiteCall], pb.SiteReply],
        body: bytes,
        context: grpc.ServicerContext,
    ) -> bytes:
        began_s, failure, call = monotonic(), None, pb.SiteCall.FromString(body)
        try:
            presented: Any = context.auth_context()["x509_pem_cert"]
            call.certificate = normalized_certificate(presented[0])
            reply = handler(call)
        except Exception as error:
            if isinstance(error, HoldfastError) and not isinstance(error, Closed):
                failure = error
            else:  # Report a retryable error, because a change may have been applied.
                if not self._stopped.is_set():
                    _LOG.exception("request failed", method=method)
                failure = Unavailable("a site gateway has failed or is stopping: see its log")
            code, message, details = to_wire(failure)
            reply = pb.SiteReply(
                error=ns.OperationError(code=code, message=message, details=details)
            )
        data, kind = reply.SerializeToString(), call.WhichOneof("call")
        if self._observe is not None:
            tenant = "" if failure or kind in ("poll", "join") else call.tenant
            seconds = None if kind == "poll" else monotonic() - began_s
            self._observe(
                Observation(f"{method}.{kind}", tenant, failure, seconds, len(body), len(data))
            )
        return data

    def _relay(self, call: pb.SiteCall) -> pb.SiteReply:
        """Handles a call from a metadata node of this site, which has authenticated its client."""
        if call.certificate != self._identity.info.certificate:
            raise PermissionDenied("only this site's metadata nodes may relay calls")
        kind, call.certificate = call.WhichOneof("call"), b""
        if kind == "status":
            return pb.SiteReply(links={name: peer.status() for name, peer in self._peers.items()})
        if kind == "pair":
            return self._pair(call.pair)
        if kind == "adopt" and call.site == self._identity.info.name:
            return self._adopt(call, call.source)
        peer = self._peer(call.site)
        if kind in ("fetch", "push"):
            start = self._transfers.fetch if kind == "fetch" else self._transfers.push
            return self._jobs.run(call, peer, partial(start, peer, call))
        call.ClearField("cache_spaces")
        if kind == "read":
            return self._cache.read(peer, call)
        if kind == "describe":
            return self._cache.describe(peer, call)
        reply = peer.call(call)
        self._snapshots.note_reply(call, reply)
        return reply

    def _call(self, call: pb.SiteCall) -> pb.SiteReply:
        """Handles a call from another site, after the metadata nodes have authorized it."""
        for peer in self._peers.values():
            if peer.info.certificate == call.certificate:
                peer.check_release()
        kind, data = call.WhichOneof("call"), call.push.data
        if kind == "push":
            call.push.data = b""
        reply = self._local.serve(call, _SLOW_SERVE_S if kind in _SLOW_CALLS else _SERVE_S)
        if kind == "fetch":
            chunks = call.fetch
            data = self._local.get(call.tenant, reply.spaces, chunks.size_class, chunks.keys)
            return reply_to(chunks, data)
        if kind == "poll":
            reply.poll.serves_ranges = True
        if kind == "push":
            keys = keys_of_write_keys(call.push.keys)
            self._local.put(call.tenant, reply.spaces, call.push.size_class, keys, data)
            return pb.SiteReply()
        return self._adopt(call, reply.source) if kind == "adopt" else reply

    def _pair(self, invitation: pb.Invitation) -> pb.SiteReply:
        connection = Connection(invitation.site, invitation.private_key, invitation.certificate)
        with connection.channel:
            return connection.call(pb.SiteCall(join=self._identity.info), CALL_S)

    def _adopt(self, call: pb.SiteCall, previous_home: str) -> pb.SiteReply:
        """Copies what a write has stored at the previous home, so that it can be committed here."""
        if not previous_home:
            return pb.SiteReply()
        peer, base = self._peer(previous_home), pb.SiteCall(volume=call.volume, tenant=call.tenant)

        def copy() -> int:
            request = call_like(base)
            request.staged.CopyFrom(call.adopt)
            slices = peer.bulk_call(request).slices
            return SliceCopy(self._local, peer, base, peer.check_reachable).run(slices)

        return self._jobs.run(call, peer, lambda: Work([self._adoptions.submit(copy)]))
