"""Connection options, taken from flags, then the environment, then the context file."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import typer

import holdfast
from holdfast import (
    AccessKey,
    Cluster,
    Context,
    Timeouts,
    Tls,
    TokenExchange,
    Transport,
    WebIdentity,
    connect,
)
from holdfast.errors import ConfigInvalid, Unavailable
from holdfast_kvstore.objects.access import ANY_TENANT, split_token
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.security.roles import read_token
from holdfast_kvstore.security.secret import load_api_key

_MISSING = {
    "address": "no cluster address is configured",
    "tenant": "no tenant is configured",
    "key": "this command needs the tenant's API key",
    "secret": "this command needs the cluster secret",
}


@dataclass(frozen=True, slots=True)
class ConnectionOptions:
    """The global options. Keys and secrets are references such as `file:PATH`, not values."""

    address: str
    tenant: str
    key: str
    secret: str
    ca_file: str
    deadline_s: float
    context_path: Path | None
    """The context file, if the user named one."""
    address_from: Path | None = None
    """The context file, if the address came from it."""
    key_tenant: str = ""
    """The tenant that was configured together with the key, if any."""
    is_tenant_given: bool = False
    """Whether the tenant comes from an option or a variable instead of the context file."""
    is_key_option: bool = False
    """Whether the key comes from --key, which takes precedence over a role in the environment."""
    role: str | None = None
    token_file: Path | None = None

    def identity(self) -> WebIdentity | None:
        """Returns the role that takes the place of a key, if any. Raises ConfigInvalid."""
        if self.is_key_option:
            if self.role is not None or self.token_file is not None:
                raise ConfigInvalid("pass either --key, or --role and --token-file")
            return None
        configured = WebIdentity.configured(self.role, self.token_file)
        return configured or (None if self.key else WebIdentity.of_aws_variables())

    def assume_role(self) -> AccessKey:
        """Returns a new access key of the role. Raises ConfigInvalid if no role is configured."""
        if (identity := self.identity()) is None:
            raise ConfigInvalid("this command needs --role and --token-file")
        address = self.required("address")
        exchange = TokenExchange(address, tls=self.tls, deadline_s=self.deadline_s)
        with self._explaining_errors(), closing(exchange):
            return exchange.assume_role(identity.role, read_token(identity.token_file))

    @property
    def acts_as_operator(self) -> bool:
        """Whether the command must use the cluster secret, as the tenant has no key or role."""
        has_key = bool(self.key) and self.key_tenant in ("", self.tenant)
        return bool(self.secret) and not has_key and not self.identity()

    def check_context(self) -> None:
        """Raises ConfigInvalid if the user named a context file that does not exist."""
        if self.context_path is not None:
            Context.load(self.context_path, required=True)

    def required(self, option: str) -> str:
        """Returns an option's value. Raises ConfigInvalid if it is not set."""
        self.check_context()
        value: str = getattr(self, option)
        if not value:
            raise ConfigInvalid(
                f"{_MISSING[option]}: pass --{option}, set HOLDFAST_{option.upper()}, or start a "
                "local cluster with `holdfast up`"
            )
        return value

    @contextmanager
    def admin(self) -> Iterator[holdfast.AdminClient]:
        """Connects as an operator. Raises ConfigInvalid without an address or the secret."""
        address, secret = self.required("address"), self.required("secret")
        with (
            self._explaining_errors(),
            holdfast.AdminClient(address, secret, self.deadline_s, self.tls) as admin,
        ):
            yield admin

    @contextmanager
    def cluster(
        self,
        transport: Transport = "auto",
        connections_per_node: int = 2,
        rdma_device: str = "",
        *,
        timeouts: Timeouts | None = None,
        protocol: str = "native",
    ) -> Iterator[Cluster]:
        """Connects as a tenant. Raises ConfigInvalid without an address, a tenant or its key."""
        address = self.required("address")
        identity = self.identity()
        if not self.key and not identity:
            self.required("tenant")
        # `key` must be a reference such as file:PATH, as other users can read a command line.
        key = None if identity else load_api_key(self.required("key"))
        # An access key names its tenant, so with one the context file's tenant is ignored.
        needs_tenant = self.is_tenant_given or (key is not None and not split_token(key))
        opened = connect(
            address,
            tenant=self.required("tenant") if needs_tenant else ANY_TENANT,
            key=key,
            role=identity.role if identity else None,
            token_file=identity.token_file if identity else None,
            transport=transport,
            connections_per_node=connections_per_node,
            rdma_device=rdma_device,
            tls=self.tls,
            timeouts=timeouts or Timeouts(metadata_s=self.deadline_s),
            protocol=protocol,
        )
        with self._explaining_errors(), opened as cluster:
            yield cluster

    @contextmanager
    def _explaining_errors(self) -> Iterator[None]:
        """Rewrites connection errors in the block, so that they name the setting to correct."""
        try:
            yield
        except Unavailable as error:
            reason = error.reason
            if reason is Reason.UNTRUSTED:
                raise ConfigInvalid(error.message) from error
            if self.address_from is None or reason is not Reason.UNREACHED:
                raise
            raise Unavailable(
                f"{error.message}; the address comes from context file {self.address_from}: is "
                "`holdfast up` still running?",
                **error.details,
            ) from error

    @property
    def tls(self) -> Tls | None:
        return Tls(Path(self.ca_file)) if self.ca_file else None


def connection_of(context: typer.Context) -> ConnectionOptions:
    """Returns the options that the main callback stored for the command."""
    found = context.obj
    assert isinstance(found, ConnectionOptions), "the main callback runs before every command"
    return found
