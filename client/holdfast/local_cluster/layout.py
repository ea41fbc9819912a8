"""The size, settings and ports of a local cluster."""

from __future__ import annotations

import contextlib
import os
import socket
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from holdfast._rdma.port_map import check_rdma_device
from holdfast.errors import InvalidArgument, Unavailable
from holdfast.local_cluster.gateway_kinds import select_gateways
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.cluster.spaces import check_name
from holdfast_kvstore.policies import TIMES
from holdfast_kvstore.runtime.randomness import RANDOM

MEMBER_COUNTS = (1, 3, 5)
DATA_NODES_MAX = 64
FLASH_MIB_MIN = 64
TICKET_LIFE_S_MIN = 5
TICKET_LIFE_S_MAX = 86_400
PORT_MIN = 10_000
PORT_END = 1 << 16
PORTS_TRIED = 1_000
_HANDED_OUT = Path("/proc/sys/net/ipv4/ip_local_port_range")
"""The file with the kernel's range of ephemeral ports."""
_CLAIMS_MAX = 128
_claims: deque[int] = deque()
"""The descriptors of the abstract sockets that claim this process's most recently chosen ports."""


@dataclass(frozen=True, slots=True)
class LocalLayout:
    """The settings of a `LocalCluster`. Raises InvalidArgument for a value out of range."""

    data_nodes: int = 1
    """The number of data nodes, up to 64."""
    metadata_nodes: int = 1
    """The number of metadata nodes: 1, 3 or 5."""
    arena_mib: int = 256
    """Each data node's memory for blocks in MiB, a multiple of 16."""
    flash_mib: int = 0
    """The size of each data node's flash file in MiB; 0 means memory only."""
    tenant: str = "local"
    """The name of the tenant that is created with the cluster."""
    spin_us: int | None = None
    """Microseconds that data nodes poll for work before they sleep."""
    heartbeat_interval_ms: int = TIMES.heartbeat_interval_ms
    """The interval between a data node's heartbeats."""
    down_after_ms: int = TIMES.down_after_ms
    """The time without heartbeats after which a data node is marked down."""
    out_after_ms: int = TIMES.out_after_ms
    """The time without heartbeats after which a data node is marked out and loses its groups."""
    ticket_life_s: int = TIMES.ticket_life_s
    """The lifetime of a ticket, from 5 to 86400 seconds."""
    fault_injection: bool = False
    """Whether tests may corrupt stored blocks."""
    rdma_device: str = ""
    """The RDMA ports of the data nodes, such as `mlx5_0:1:3`. Empty disables RDMA."""

    gc_grace_s: int = TIMES.gc_grace_s
    """Seconds for which the data of deleted files is kept."""
    durable_flash: bool = False
    """Whether data nodes get a sparse flash file even if `flash_mib` is 0. It is used only for
    volumes and durable spaces, and has 8 GiB, or less on a small disk."""
    serve: Sequence[str] = ()
    """The gateways to run, such as `["grpc"]`. Text may name several with commas, or be "all"
    for those whose extras are installed."""
    tls: bool = False
    """Whether data nodes require TLS over TCP. Metadata nodes and gateways stay without it."""
    encryption: bool = False
    """Whether flash and metadata are encrypted at rest, with the directory's `master.key`. A
    directory keeps the choice with which it was created."""
    network_mib_per_s: int = 0
    """The simulated speed of each data node's network link; 0 means no limit."""
    issuers: Sequence[Mapping[str, str]] = ()
    """The OIDC issuers that roles may trust, as in the metadata nodes' `identity.issuers`."""
    scan_delay_ms: int = 0
    """The metadata nodes' `scan.delay_ms` and `scan.retry_ms`; 0 keeps their defaults."""
    schema_registries: Sequence[str] = ()
    """The values of --schema-registry for the SQL gateway and the Iceberg catalog."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "serve", select_gateways(self.serve))
        if any("@" in it and not it.startswith("file:") for it in self.schema_registries):
            raise InvalidArgument(
                "a schema registry's credentials must be in a file: use file:PATH"
            )
        check_rdma_device(self.rdma_device)
        check_name("tenant", self.tenant)
        if not 0 <= self.data_nodes <= DATA_NODES_MAX:
            raise InvalidArgument(
                f"data_nodes is {self.data_nodes}, it must be 0 to {DATA_NODES_MAX}"
            )
        if self.metadata_nodes not in MEMBER_COUNTS:
            raise InvalidArgument(
                f"metadata_nodes is {self.metadata_nodes}, it must be one of {MEMBER_COUNTS}"
            )
        if self.arena_mib < 16 or self.arena_mib % 16:
            raise InvalidArgument(
                f"arena_mib is {self.arena_mib}, it must be a multiple of 16, at least 16"
            )
        if self.scan_delay_ms:
            check_integer("scan_delay_ms", self.scan_delay_ms, 100, 3_600_000)
        check_integer("network_mib_per_s", self.network_mib_per_s, 0, 1 << 20)
        if self.flash_mib and self.flash_mib < FLASH_MIB_MIN:
            raise InvalidArgument(
                f"flash_mib is {self.flash_mib}, it must be 0 or at least {FLASH_MIB_MIN}"
            )
        if not TICKET_LIFE_S_MIN <= self.ticket_life_s <= TICKET_LIFE_S_MAX:
            raise InvalidArgument(
                f"ticket_life_s is {self.ticket_life_s}, it must be {TICKET_LIFE_S_MIN} to "
                f"{TICKET_LIFE_S_MAX}"
            )


def free_ports(count: int) -> list[int]:
    """Returns `count` different free ports on loopback.

    If possible they are below the kernel's ephemeral range, so that no other socket is assigned one
    while its daemon starts or restarts. Each is also claimed, so that no other process chooses it.
    """
    handed_out = int(_HANDED_OUT.read_text().split()[0])
    end = handed_out if handed_out > 2 * PORT_MIN else PORT_END
    found: list[int] = []
    for port in RANDOM.sample(range(PORT_MIN, end), PORTS_TRIED):
        if len(found) == count:
            return found
        with socket.socket() as probe, contextlib.suppress(OSError):
            _claim(port)
            probe.bind(("127.0.0.1", port))
            found.append(port)
    raise Unavailable(f"failed to find {count} free ports on 127.0.0.1 in {PORTS_TRIED} attempts")


def _claim(port: int) -> None:
    """Binds an abstract socket named after `port`. Raises OSError if the port is claimed already.

    Like ports, such names belong to the network namespace and are released when a process exits.
    """
    with socket.socket(socket.AF_UNIX) as claim:
        claim.bind(f"\0holdfast-port-{port}")
        _claims.append(claim.detach())
    if len(_claims) > _CLAIMS_MAX:
        os.close(_claims.popleft())
