"""The settings of a gateway, and the rules for its listen address and TLS."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from pathlib import Path
from typing import TypeVar

from holdfast import Cluster, Timeouts, Tls, connect
from holdfast.errors import ConfigInvalid
from holdfast_gateways.runtime.metrics import MetricsEndpoint
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.objects.access import ANY_TENANT
from holdfast_kvstore.runtime.cores import usable_cores
from holdfast_kvstore.security.reloading import Reloading
from holdfast_kvstore.security.tls_files import read_certificates, read_private_key
from holdfast_kvstore.settings.addresses import is_loopback, split_address

T = TypeVar("T")
_TOKEN_REREAD_S = 5.0


class _CachedToken:
    """Caches the gateway token, which every call carries. Only the first read can raise."""

    def __init__(self, read: Callable[[], str]) -> None:
        self._read = read
        self._token, self._read_at_s = read(), time.monotonic()

    def __call__(self) -> str:
        if time.monotonic() - self._read_at_s > _TOKEN_REREAD_S:
            self._read_at_s = time.monotonic()
            with suppress(ConfigInvalid):  # Its file may be in the middle of being replaced.
                self._token = self._read()
        return self._token


@dataclass(frozen=True, slots=True)
class Upstream:
    """How a gateway reaches its cluster. Its callers bring their own keys."""

    address: str
    """The metadata nodes as `host:port`, separated by commas."""
    tls: Tls | None = None
    metadata_s: float = Timeouts().metadata_s
    """The deadline of one call to the metadata cluster."""
    protocol: str = "native"
    """The name of the gateway's protocol, as it appears in audit records."""
    token: Callable[[], str] | None = None
    """Returns the gateway token, which makes the audit log trust the callers' addresses."""

    def serving(self, protocol: str, token: Callable[[], str] | None) -> Upstream:
        """Returns a copy for one protocol. Raises ConfigInvalid if the token is unreadable."""
        return replace(self, protocol=protocol, token=token and _CachedToken(token))

    def connect(self, tenant: str, key: str) -> Cluster:
        """Returns a client for one caller. Nothing is sent until it is first used."""
        timeouts = Timeouts(metadata_s=self.metadata_s)
        return connect(
            self.address,
            tenant=tenant or ANY_TENANT,
            key=key,
            tls=self.tls,
            timeouts=timeouts,
            protocol=self.protocol,
            gateway_token=self.token,
        )

    def check(self) -> None:
        """Raises InvalidArgument or ConfigInvalid if no caller could ever connect."""
        self.connect("", "unused").close()
        if self.tls is not None:
            self.tls.credentials()


@dataclass(frozen=True, slots=True)
class Listener:
    """Where a gateway listens. Raises ConfigInvalid for an address beyond loopback without TLS."""

    address: str
    """`host:port`. Port 0 picks a free port."""
    certificate: Path | None = None
    private_key: Path | None = None
    has_own_tls: bool = field(default=False, kw_only=True)
    """Whether the protocol has its own certificates, as the protocol between sites does."""

    def __post_init__(self) -> None:
        try:
            host, _ = split_address(self.address)
        except ValueError as error:
            raise ConfigInvalid(f"the listen address {error}") from None
        if (self.certificate is None) != (self.private_key is None):
            raise ConfigInvalid("--tls-cert and --tls-key go together: give both")
        if not self.has_tls and not is_loopback(host):
            raise ConfigInvalid(
                f"other machines can reach {self.address}, and keys would travel unencrypted: "
                "pass --tls-cert and --tls-key, or listen on 127.0.0.1"
            )

    @property
    def has_tls(self) -> bool:
        return self.certificate is not None or self.has_own_tls

    def follow_key_pair(self, convert: Callable[[bytes, bytes], T]) -> Reloading[T] | None:
        """Returns `convert` of the PEM private key and certificate chain, or None without TLS.

        The files are read again when they change.
        Raises ConfigInvalid for a file that is missing or not PEM, and for a mismatched key.
        """
        certificate, key = self.certificate, self.private_key
        if certificate is None or key is None:
            return None

        def load() -> T:
            chain = read_certificates(certificate, "certificate file")
            return convert(read_private_key(key, "key file", certificate, chain), chain)

        return Reloading([certificate, key], load)


@dataclass(frozen=True, slots=True)
class GatewayConfig:
    """The settings of one gateway process. Raises InvalidArgument for a value out of range."""

    upstream: Upstream
    listener: Listener
    calls_max: int = 128
    """The most calls in progress, up to 4,096. A further call is refused."""
    clients_max: int = 64
    """The most keys whose connections to the cluster stay open between calls, up to 4,096."""
    stall_s: float = 60.0
    """How long a call may wait for its caller to send or accept a message."""
    grace_s: float = 5.0
    """How long calls in progress may continue after SIGTERM."""
    _: KW_ONLY
    metrics: MetricsEndpoint = field(default_factory=MetricsEndpoint)
    workers: int = 1
    """The number of processes that share the port. The limits above apply to each one."""
    secret: str = ""
    """A reference to the cluster secret, for a gateway that needs it."""
    is_listed: bool = True
    """Whether this process announces the gateway to the cluster."""

    def __post_init__(self) -> None:
        check_integer("calls_max", self.calls_max, 1, 4096)
        check_integer("clients_max", self.clients_max, 1, 4096)


def default_workers() -> int:
    """Returns the number of cores that this process may use, but at most eight."""
    return min(usable_cores(), 8)


def check_advertised(name: str, config: GatewayConfig, advertise: str) -> None:
    """Raises ConfigInvalid unless a gateway can announce an address at which clients reach it."""
    if config.upstream.token is None:
        raise ConfigInvalid(f"the {name} gateway needs a gateway token")
    address = advertise or config.listener.address
    try:
        host, port = split_address(address)
    except ValueError as error:
        raise ConfigInvalid(f"the advertised address {error}") from None
    if host in ("0.0.0.0", "::") or (advertise and not port):
        raise ConfigInvalid(
            f"clients cannot connect to {address}: pass --advertise with the host name and "
            "port at which they reach this gateway"
        )
