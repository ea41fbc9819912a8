"""Logs users in, and gives each request a connection with its user's own credential."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from holdfast import AdminClient
from holdfast.errors import InvalidArgument, Unauthenticated
from holdfast_gateways.console.api.call import Arguments, Call, plain
from holdfast_gateways.console.sessions import Role, Session, Sessions
from holdfast_gateways.runtime.claims import is_well_formed
from holdfast_gateways.runtime.client_cache import ClientCache
from holdfast_gateways.runtime.config import Upstream
from holdfast_kvstore.objects.access import split_token
from holdfast_kvstore.security.bearer import ADMIN_TOKEN


class Backend:
    """The console's access to the cluster. Its methods block, and raise the cluster's errors."""

    def __init__(self, upstream: Upstream, clients: ClientCache, sessions: Sessions) -> None:
        self._upstream = upstream
        self._clients = clients
        self._sessions = sessions

    def log_in(self, arguments: Arguments) -> Session:
        key = arguments.text("key").strip()
        if not key.startswith("hf") or not is_well_formed(key):
            # The input may be the cluster secret, which must not be forwarded.
            raise InvalidArgument(
                "this is not an admin token, an API key or an access key's token, which all start "
                "with 'hf'"
            )
        if ADMIN_TOKEN.is_well_formed(key):
            session = self._operator_session(key)
        else:
            session = self._tenant_session(arguments.text("tenant").strip(), key)
        self._sessions.add(session)
        return session

    def _operator_session(self, token: str) -> Session:
        upstream = self._upstream
        with ExitStack() as cleanup:
            admin = AdminClient(
                upstream.address,
                deadline_s=upstream.metadata_s,
                tls=upstream.tls,
                token=token,
                protocol=upstream.protocol,
                gateway_token=upstream.token,
            )
            cleanup.callback(admin.close)
            admin.status()  # This call needs no leader, so operators can log in during an outage.
            cleanup.pop_all()
        return Session(Role.OPERATOR, "", token, admin)

    def _tenant_session(self, tenant: str, key: str) -> Session:
        with self._clients.lease(tenant, key) as client:
            cluster = client.cluster
            # Both branches call the cluster, because a cached client may not know yet that its key
            # was revoked.
            if split_token(key) is None:
                return Session(Role.TENANT, cluster.describe_tenant().name, key)
            (own,) = cluster.keys.list()
            return Session(Role.ACCESS_KEY, cluster.tenant, key, access_key=plain(own))

    @contextmanager
    def call(self, session: Session, arguments: Arguments) -> Iterator[Call]:
        """Yields the context of one request. A key that the cluster refuses ends the session."""
        try:
            if session.admin is not None:
                yield Call(session, self._sessions, arguments, session.admin, self._upstream)
            else:
                with self._clients.lease(session.tenant, session.key) as client:
                    yield Call(session, self._sessions, arguments, client.cluster, self._upstream)
        except Unauthenticated:
            self._sessions.end(session)
            raise
