"""Assembles the SQL gateway, which authenticates Flight calls and passes them to workers."""

from __future__ import annotations

import base64
import re
import time
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial

from google.protobuf.message import Message

from holdfast import Cluster, GatewayClient
from holdfast.errors import (
    Busy,
    DeadlineExceeded,
    InvalidArgument,
    PermissionDenied,
    Unauthenticated,
    Unavailable,
)
from holdfast_gateways.runtime.announcer import Announcer
from holdfast_gateways.runtime.call_slots import CallSlots
from holdfast_gateways.runtime.config import GatewayConfig, Upstream, check_advertised
from holdfast_gateways.runtime.refusals import Refusal
from holdfast_gateways.runtime.rpc.requests import parsed
from holdfast_gateways.runtime.rpc.server import RpcGateway
from holdfast_gateways.runtime.rpc.service import Call, Methods, Service
from holdfast_gateways.sql.protocol import Job, QueryLimits
from holdfast_gateways.sql.runner import CallRunner
from holdfast_gateways.tables.maintainer import Maintainer, MaintenanceLimits
from holdfast_gateways.tables.topics.job import TopicTables
from holdfast_gateways.tables.topics.registry import AllowedRegistries
from holdfast_kvstore.objects.access import split_token, token_of
from holdfast_kvstore.security.audit import (
    ADDRESS_PATTERN,
    CLIENT_ADDRESS_HEADER,
    GATEWAY_HEADER,
    host_of_peer,
)
from holdfast_kvstore.security.bearer import AUTHORIZATION, bearer_token
from holdfast_kvstore.sql import flight
from holdfast_proto import flight_pb2 as pb

_CONTRACT = pb.DESCRIPTOR.services_by_name["FlightService"]
_MESSAGE_BYTES_MAX = 64 << 20
"""The largest request. Except for an action, a request is read only once its call has a worker."""
_ACTIONS_MAX = 8
"""The most DoAction requests that are being read at once. A large one counts until its call
ends."""
_SMALL_ACTION_BYTES = 1 << 20
_ACTION_WAIT_S = 30.0
_RECHECK_S = 3.0
_VALID_S = 60.0
_TOKENS_MAX = 256
_IN_TRANSACTION = ".in-transaction"
"""Ends the bearer token of a connection that is in a transaction. ADBC's driver sends no id of a
transaction with a bulk ingest, or with a statement that it prepared earlier. But it does adopt the
token of any response. It does so in the background, so the id still counts where there is one."""


class SqlGateway(RpcGateway):
    """A Flight SQL server. Raises ConfigInvalid.

    Args:
        config: The settings that all gateways have.
        limits: What queries may use.
        advertise: The `host:port` at which clients reach it; by default the listen address.
        maintenance: What the maintenance of tables may use; by default a query's memory.
        registries: The schema registries that topics' tables may use.
    """

    name = "sql"

    def __init__(
        self,
        config: GatewayConfig,
        limits: QueryLimits,
        advertise: str = "",
        maintenance: MaintenanceLimits | None = None,
        registries: Sequence[str] = (),
    ) -> None:
        self._registries = AllowedRegistries(registries)
        check_advertised("sql", config, advertise)
        methods: Methods = {
            "Handshake": _handshake,
            "GetFlightInfo": partial(self._reply, "GetFlightInfo"),
            "GetSchema": partial(self._reply, "GetSchema"),
            "DoGet": lambda call, bodies: self._replies("DoGet", call, _single(bodies)),
            "DoPut": partial(self._replies, "DoPut"),
            "DoAction": self._act,
        }
        service = Service(
            flight.SERVICE, _CONTRACT, methods, _MESSAGE_BYTES_MAX, key_of=_key_of, is_raw=True
        )
        super().__init__(config, service)
        maintenance = maintenance or MaintenanceLimits(memory_bytes=limits.memory_bytes)
        self._maintainer = Maintainer(self.upstream, self.metrics, maintenance)
        self._runner = CallRunner(self.upstream, limits, self._maintainer)
        self._relays = Relays(self.upstream)
        self._actions = CallSlots(_ACTIONS_MAX)
        self.announcer, self.advertised = Announcer("sql", is_required=True), advertise

    def listen(self) -> str:
        self.run_job(self._maintainer, 10)
        self.run_job(TopicTables(self, self._maintainer, self._registries), 10)
        self.run(self._runner.start, self._runner.stop)
        return super().listen()

    def _reply(self, method: str, call: Call, bodies: Iterator[bytes]) -> bytes:
        (reply,) = self._replies(method, call, _single(bodies))
        return reply

    def _act(self, call: Call, bodies: Iterator[bytes]) -> Iterator[bytes]:
        with ExitStack() as held:
            held.enter_context(self._actions.hold(call.client.cluster.tenant, _ACTION_WAIT_S))
            body = next(_single(bodies))
            if len(body) <= _SMALL_ACTION_BYTES:
                held.close()
            match parsed(pb.Action, body).type:
                case "BeginTransaction":
                    _issue_token(call, _IN_TRANSACTION)
                    begun = pb.CommandPreparedStatementQuery(prepared_statement_handle=b"read only")
                    result = flight.pack("ActionBeginTransactionResult", begun)
                    yield pb.Result(body=result).SerializeToString()
                case "EndTransaction":  # A transaction has no changes to commit or to undo.
                    _issue_token(call)
                case "ClosePreparedStatement":  # All its state is in the client's handle.
                    pass
                case _:
                    yield from self._replies("DoAction", call, iter([body]))

    def _replies(self, method: str, call: Call, bodies: Iterator[bytes]) -> Iterator[bytes]:
        context, token = call.context, self.upstream.token
        headers = {name: str(value) for name, value in context.invocation_metadata()}
        job = Job(
            method,
            call.client.cluster.tenant,
            call.key,
            self._relays.client_of(headers, host_of_peer(context.peer())),
            headers.get(flight.VOLUME_HEADER, ""),
            headers.get(flight.NAMESPACE_HEADER, "default"),
            token() if token else "",
            "grpc-java" in headers.get("user-agent", ""),
            flight.NO_SCHEMA_HEADER not in headers,
            headers.get(AUTHORIZATION, "").endswith(_IN_TRANSACTION),
        )
        try:
            replies = self._runner.run(job, bodies, context.is_active)
            scanned_bytes = yield from _while_permitted(call.client.cluster, replies)
        except PermissionDenied as error:
            if action := error.details.get("refused_action"):  # The cluster audits other refusals.
                key_id, _ = split_token(call.key) or ("", "")
                refusal = Refusal(job.host, key_id, job.tenant, True, action, error.message)
                self.refusals.add(refusal)
            raise
        context.set_trailing_metadata(((flight.SCANNED_TRAILER, str(scanned_bytes)),))


def _while_permitted(
    cluster: Cluster, replies: Generator[bytes, None, int]
) -> Generator[bytes, None, int]:
    """Passes replies on until the caller's key ends, although a worker may have all in memory."""
    checked_s = time.monotonic()
    with closing(replies):
        while True:
            try:
                reply = next(replies)
            except StopIteration as end:
                return int(end.value)
            if time.monotonic() > checked_s + _RECHECK_S:
                with suppress(Busy, DeadlineExceeded, Unavailable):
                    cluster.gateways("sql")  # Any call that needs a valid key would do.
                checked_s = time.monotonic()
            yield reply


def _single(bodies: Iterator[bytes]) -> Iterator[bytes]:
    if (body := next(bodies, None)) is None:
        raise InvalidArgument("the call has no request")
    yield body


def _handshake(call: Call, bodies: Iterator[bytes]) -> Iterator[Message]:
    """Exchanges a user name and password for a bearer token, which is the key itself.

    It sends no message. After one, ADBC's driver would leave the call open, and would adopt this
    token again when it ends the call, by then perhaps in a transaction.
    """
    _issue_token(call)
    yield from ()


def _issue_token(call: Call, suffix: str = "") -> None:
    call.context.send_initial_metadata(((AUTHORIZATION, f"Bearer {call.key}{suffix}"),))


def _key_of(header: object) -> str | None:
    """Returns the key in a Bearer or Basic header. Basic has an id and secret, or a whole key."""
    scheme, _, encoded = str(header).partition(" ")
    if scheme.lower() != "basic":
        return bearer_token(str(header).removesuffix(_IN_TRANSACTION))
    try:
        user, _, password = base64.b64decode(f"{encoded}==").decode().partition(":")
    except ValueError:
        return None
    is_id = user.startswith("HF") and not split_token(password)
    return token_of(user, password) if is_id else password


class Relays:
    """Trusts a forwarded client address if it comes with a valid gateway token. Thread-safe."""

    def __init__(self, upstream: Upstream) -> None:
        self._upstream = upstream
        self._valid_until_s: dict[str, float] = {}

    def client_of(self, headers: Mapping[str, str], peer: str) -> str:
        """Returns the address of a call's client. It is `peer` unless a gateway says otherwise."""
        address, token = headers.get(CLIENT_ADDRESS_HEADER, ""), headers.get(GATEWAY_HEADER)
        is_relayed = token and re.fullmatch(ADDRESS_PATTERN, address) and self._is_valid(token)
        return address if is_relayed else peer

    def _is_valid(self, token: str) -> bool:
        if self._valid_until_s.get(token, 0.0) < time.monotonic():
            upstream = self._upstream
            client = GatewayClient(
                upstream.address, lambda: token, upstream.metadata_s, upstream.tls
            )
            try:
                with closing(client):
                    client.find_access_keys(())
            except (InvalidArgument, Unauthenticated):
                return False
            if len(self._valid_until_s) >= _TOKENS_MAX:
                self._valid_until_s.clear()
            self._valid_until_s[token] = time.monotonic() + _VALID_S
        return True
