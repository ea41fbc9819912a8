"""`connect`: checks the settings of a client, and fills in those of the environment."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from holdfast._cluster import Cluster
from holdfast._context import Context
from holdfast._limits import Limits, Timeouts
from holdfast._meta.credentials import TenantCredential, checked_key
from holdfast._meta.tls import Tls
from holdfast._meta.web_identity import WebIdentity
from holdfast._rdma.port_chooser import GpuChoice
from holdfast._rdma.port_map import all_ports_of, check_rdma_device
from holdfast._session import Target, Transport
from holdfast.errors import ConfigInvalid, InvalidArgument
from holdfast_kvstore.checks import check_integer, check_text
from holdfast_kvstore.metadata.members import Members
from holdfast_kvstore.objects.access import ANY_TENANT, split_token
from holdfast_kvstore.security.secret import load_api_key
from holdfast_kvstore.settings.addresses import split_addresses

_TRANSPORTS = ("auto", "tcp", "shm", "rdma")


def connect(
    address: str | Sequence[str] | None = None,
    *,
    tenant: str | None = None,
    key: str | None = None,
    transport: Transport = "auto",
    connections_per_node: int | None = None,
    spin_us: int | None = None,
    rdma_device: str = "",
    tls: Tls | None = None,
    timeouts: Timeouts | None = None,
    limits: Limits | None = None,
    protocol: str = "native",
    gateway_token: Callable[[], str] | None = None,
    role: str | None = None,
    token_file: str | Path | None = None,
    gpu: GpuChoice = "auto",
) -> Cluster:
    """Returns a client of one cluster. A wrong key or address is detected only at its first call.

    If `address`, `tenant` or `key` is left out, it comes from HOLDFAST_ADDRESS, HOLDFAST_TENANT or
    HOLDFAST_KEY, or else from the context file that `holdfast up` writes.

    Args:
        address: The metadata nodes as `host:port`, in a sequence or with commas. One is enough.
        tenant: The tenant's name. An access key needs none. With "*", it is looked up by the key.
        key: The tenant's API key, an access key's token, or "file:PATH" or "env:NAME".
        transport: "tcp", "shm", "rdma" or "auto". "auto" uses shared memory on this host, RDMA
            where both sides support it, and TCP otherwise.
        connections_per_node: Connections to each data node, from 1 to 16. The default is 2.
        spin_us: Microseconds that a wait polls before it sleeps; 0 disables polling. By default it
            polls for up to 200 us, as long as small calls complete within that time.
        rdma_device: The RDMA ports to use, as `DEVICE[:PORT[:GID_INDEX]]`, separated by commas, or
            a map by GPU such as "0=mlx5_0;1=mlx5_1". The default is all ports.
        tls: TLS files, required for metadata nodes on other hosts. If `address` is left out, the
            default comes from HOLDFAST_CA_CERT or the context file.
        timeouts: The default deadlines of calls.
        limits: Bounds on calls and bytes in flight.
        protocol: The protocol name in audit records. A gateway sets it to the protocol it serves.
        gateway_token: Returns a gateway token. It makes the audit log trust `on_behalf_of`.
        role: Instead of a key: a role as `TENANT/NAME` or as an ARN. The default is HOLDFAST_ROLE.
        token_file: The OIDC token for `role`, read at each renewal; else HOLDFAST_TOKEN_FILE.
        gpu: The GPU whose nearest RDMA ports are preferred. "auto" means the GPUs that the process
            is using when it first calls the cluster. With None, IP routes select the ports.

    Raises:
        InvalidArgument: An argument is out of range, or the key is malformed.
        ConfigInvalid: A file cannot be read, or no address, tenant or key is configured.
    """
    _check_transport(transport, spin_us, rdma_device, gpu)
    if connections_per_node is not None:
        check_integer("connections_per_node", connections_per_node, 1, 16)
    _check_types(tls=(tls, Tls), timeouts=(timeouts, Timeouts), limits=(limits, Limits))
    addresses, tls = _destination(address, tls)
    tenant, key, identity = _caller(tenant, key, role, token_file)
    target = Target(
        addresses=addresses,
        credential=TenantCredential(tenant, key, protocol, gateway_token),
        tls=tls,
        timeouts=timeouts or Timeouts(),
        limits=limits or Limits(),
        transport=transport,
        connections_per_node=connections_per_node or 2,
        spin_us=spin_us,
        rdma_device=rdma_device,
        gpu=gpu,
        identity=identity,
    )
    return Cluster(target)


def _destination(
    address: str | Sequence[str] | None, tls: Tls | None
) -> tuple[tuple[str, ...], Tls | None]:
    if address is None:
        known = Context.from_environment()
        address = _needed("address", known.address)
        tls = tls or (Tls(Path(known.ca_file)) if known.ca_file else None)
    addresses = split_addresses(_texts(address))
    Members(addresses)  # Raises if an address is malformed.
    return addresses, tls


def _caller(
    tenant: str | None, key: str | None, role: str | None, token_file: str | Path | None
) -> tuple[str, str | None, WebIdentity | None]:
    """Returns the tenant, and either its key or the web identity to exchange for a key."""
    identity = None
    if key is not None:
        if role is not None or token_file is not None:
            raise InvalidArgument("pass either a key, or a role and a token file")
    elif (identity := WebIdentity.configured(role, token_file)) is None:
        if reference := Context.from_environment().key:
            key = load_api_key(reference)
        else:
            identity = WebIdentity.of_aws_variables()
    if identity is not None:
        if tenant not in (None, ANY_TENANT, identity.tenant):
            raise InvalidArgument(f"role {identity.role} does not belong to tenant {tenant!r}")
        identity.check_token_file()
        return identity.tenant, None, identity
    if tenant is None and key is not None and split_token(checked_key(key)):
        tenant = ANY_TENANT
    elif tenant is None:
        tenant = _needed("tenant", Context.from_environment().tenant)
    return tenant, _needed("key", "") if key is None else key, None


def _check_transport(transport: str, spin_us: int | None, rdma_device: str, gpu: GpuChoice) -> None:
    if transport not in _TRANSPORTS:
        raise InvalidArgument(f"transport is {transport!r}, it must be one of {_TRANSPORTS}")
    if spin_us is not None:
        check_integer("spin_us", spin_us, 0, 1_000_000)
    if gpu is not None and gpu != "auto":
        check_integer("gpu", gpu, 0, 2**31 - 1)
    check_text("rdma_device", rdma_device)
    check_rdma_device(all_ports_of(rdma_device))


def _check_types(**arguments: tuple[object, type]) -> None:
    for what, (value, kind) in arguments.items():
        if value is not None and not isinstance(value, kind):
            raise InvalidArgument(
                f"{what} is a {type(value).__name__}, it must be a holdfast.{kind.__name__}"
            )


def _texts(address: str | Sequence[str]) -> str | tuple[str, ...]:
    if isinstance(address, str):
        check_text("address", address)
        return address
    try:
        several = tuple(address)
    except TypeError:
        several = None
    if several is None or isinstance(address, (bytes, bytearray, memoryview)):
        raise InvalidArgument(
            f"address is a {type(address).__name__}, it must be text (`host:port`) or a sequence "
            "of texts"
        )
    for one in several:
        check_text("address", one)
    return several


def _needed(what: str, found: str) -> str:
    if not found:
        raise ConfigInvalid(
            f"no {what} is configured: pass {what} to connect(), set HOLDFAST_{what.upper()}, or "
            "start a local cluster with `holdfast up`"
        )
    return found
