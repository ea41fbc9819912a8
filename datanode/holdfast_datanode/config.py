"""The data node's configuration: one TOML file, read once, checked once, frozen."""

from __future__ import annotations

import ipaddress
import os
from pathlib import Path
from typing import Annotated, Literal

from pydantic import AfterValidator, ConfigDict, Field, ValidationError, model_validator

from holdfast_kvstore.errors import ConfigInvalid
from holdfast_kvstore.policies import LIMITS
from holdfast_kvstore.security.master_keys import EncryptionSection, resolve_key_paths
from holdfast_kvstore.security.secret import reference_beside
from holdfast_kvstore.settings.addresses import is_loopback, split_address
from holdfast_kvstore.settings.config_faults import config_faults
from holdfast_kvstore.settings.config_file import read_toml, resolve_moved_path, resolve_path
from holdfast_kvstore.settings.config_section import ConfigSection, LogLevel, PortChoice

MIB = 1 << 20
HOST_DRIVES_MAX = 64
_FLASH_MIB_MIN = 64
_UNIX_PATH_BYTES_MAX = 107
"""The kernel's limit on the length of a Unix socket's path."""


def _checked_address(address: str) -> str:
    split_address(address)
    return address


def _checked_peer(address: str) -> str:
    if split_address(address)[1] == 0:
        raise ValueError(f"{address!r} needs a port other than 0")
    return address


def _checked_rail(address: str) -> str:
    if ipaddress.ip_address(split_address(address)[0]).is_unspecified:
        raise ValueError(f"{address!r} is not an address that other machines can connect to")
    return address


def _checked_label(label: str) -> str:
    if (size := len(label.encode())) > LIMITS.label_bytes_max:
        raise ValueError(f"it has {size} bytes, the limit is {LIMITS.label_bytes_max}")
    return label


Label = Annotated[str, AfterValidator(_checked_label)]
Address = Annotated[str, AfterValidator(_checked_address)]
PeerAddress = Annotated[str, AfterValidator(_checked_peer)]
RailAddress = Annotated[PeerAddress, AfterValidator(_checked_rail)]


class _Section(ConfigSection):
    model_config = ConfigDict(strict=True)


class ServingConfig(_Section):
    """Limits of the block protocol's server. They may differ from node to node."""

    reactors: int | None = Field(default=None, ge=1, le=64)
    """Threads that serve connections. By default, half of the cores that the node's CPU affinity
    and cgroup quota allow, at least 1 and at most 16."""
    spin_us: int | None = Field(default=None, ge=0, le=10_000)
    """How long a thread busy-polls before it sleeps, which trades CPU time for latency; 0 turns it
    off. By default it polls for 200 us, and only while small requests follow each other closely."""
    connections_max: int | None = Field(default=None, ge=1, le=262_144)
    """Maximum connections. The default is from 1,024 to 65,536, depending on the node's memory and
    its limit of open files. A client opens two (`connections_per_node`). An eighth of the maximum,
    from 4 to 1,024, is reserved for other data nodes (a quarter if the maximum is below 16). One
    tenant can use 15/16 of the rest."""
    grant_mib_max: int = Field(default=256, ge=16, le=65_536)
    """Limit on the put payload that the node has permitted one connection to send, and has not yet
    received."""
    tenant_mib_in_flight_max: int = Field(default=1024, ge=16, le=1 << 20)
    """The same limit as `serving.grant_mib_max`, but for all connections of one tenant together."""
    pin_mib_max: int = Field(default=1024, ge=1, le=1 << 20)
    """Memory that responses in flight to one tenant can pin. One connection can use half. Beyond
    the limit, the node answers "busy" for further keys."""
    idle_deadline_ms: int = Field(default=300_000, ge=1_000, le=86_400_000)
    """Idle time after which a connection is closed."""


class QosConfig(_Section):
    """How tenants share this node."""

    network_mib_per_s: int = Field(default=0, ge=0, le=1 << 20)
    """Bandwidth of the node's network ports in each direction, less a few percent. The node limits
    itself to this rate, so that its own scheduler decides which tenant waits. With 0, the NIC's
    queue decides."""
    repair_weight: int = Field(default=1, ge=1, le=1000)
    """Weight of reads and writes for rebalancing and repair, relative to tenants' weights."""
    short_turn_kib: int = Field(default=128, ge=16, le=2048)
    """Payload that a connection transfers in one scheduling turn while another tenant makes small
    requests. A smaller value lowers that tenant's latency, but reduces throughput."""
    credit_mib: int = Field(default=32, ge=0, le=4096)
    """Scheduling credit that an idle tenant can accumulate. A tenant that pauses loses none of its
    share until other tenants have transferred this much."""
    wait_percent_max: int = Field(default=70, ge=10, le=100)
    """A request that would wait for more than this part of its deadline returns busy at once."""


class RdmaConfig(_Section):
    """Settings for RDMA, with which NICs move payload between this node and its clients."""

    enabled: bool = True
    """Offers RDMA to clients if the machine has a device. With `[tls]`, `rdma.insecure_network`
    must be set too."""
    insecure_network: bool = False
    """Allows RDMA on a node with `[tls]`. RDMA traffic is not encrypted."""
    device: PortChoice = ""
    """Ports to use, as comma-separated `DEVICE[:PORT[:GID_INDEX]]`. Empty means the ports that
    clients connect to. If a port is absent or down, the node logs a warning and serves over TCP."""
    traffic_class: int = Field(default=0, ge=0, le=255)
    """Traffic class of RDMA packets in both directions. On RoCE v2 it is the DSCP times 4, plus 2
    for ECN."""
    service_level: int = Field(default=0, ge=0, le=15)
    """Service level in both directions. On Ethernet it is the VLAN priority."""
    pairs_max: int | None = Field(default=None, ge=1, le=65_536)
    """Maximum queue pairs for each of `serving.reactors`. One tenant can use 15/16 of them. Each
    pair takes 512 KiB once it is used. By default, the node allows one pair per connection, but at
    most 32,768, and no more than fit in half of the memory outside the arena. The default is at
    least 512 per reactor."""


class WorkersConfig(_Section):
    """Rates, intervals and timeouts of the background work."""

    move_mib_per_s: int = Field(default=512, ge=1, le=1 << 20)
    """Bandwidth limit for rebalancing: what this node copies from previous owners."""
    move_step_mib: int = Field(default=16, ge=1, le=1024)
    """Payload of one rebalancing step."""
    move_step_deadline_ms: int = Field(default=5_000, ge=100, le=60_000)
    """Timeout of one rebalancing step."""
    move_tries_max: int = Field(default=5, ge=1, le=100)
    """Consecutive failed steps after which the node gives up on a previous owner's blocks."""
    move_retry_ms: int = Field(default=1_000, ge=10, le=60_000)
    """Delay before a failed step is retried. It is longer after a slow step."""
    move_wait_down_s: int = Field(default=60, ge=0, le=86_400)
    """How long to wait for a previous owner that is down."""
    rebuild_mib_per_s: int | None = Field(default=None, ge=1, le=1 << 20)
    """A fixed bandwidth for rebuilds: what this node reads from other nodes. By default they get
    128, and whatever clients leave beyond that."""
    rebuild_step_mib: int = Field(default=1, ge=1, le=1024)
    """Payload read in one rebuild step. While clients are idle, a step is a rebalancing step."""
    rebuild_interval_s: int = Field(default=600, ge=1, le=366 * 86_400)
    """Time between scans for lost chunks. A map change or a stall of the node starts one
    earlier."""
    orphan_gc_after_s: int = Field(default=600, ge=0, le=10_800)
    """Age at which the chunks of a cache block are deleted if too few remain to read it. Flash can
    record ages of up to four hours."""
    durable_orphan_gc_after_s: int = Field(default=7 * 86_400, ge=3_600, le=366 * 86_400)
    """How long a durable block must stay unrecoverable before its remaining chunks are deleted.
    Allow enough time to reattach missing disks."""
    release_after_ms: int = Field(default=3_000, ge=0, le=600_000)
    """How long blocks of groups that moved away are kept for clients with an older map."""
    scrub_within_s: int = Field(default=14 * 86_400, ge=1, le=366 * 86_400)
    """Time within which the scrubber verifies every block's checksum."""
    scrub_mib_per_s: int = Field(default=64, ge=1, le=1 << 20)
    """Bandwidth limit for scrubbing. It takes precedence over `workers.scrub_within_s`."""
    expire_interval_ms: int = Field(default=1_000, ge=100, le=600_000)
    """Time between scans for expired blocks."""


class FlashConfig(_Section):
    """Settings of this node's own flash tier, which keeps blocks across restarts."""

    path: Path | None = None
    """File or block device for the SSD tier. A file is created and preallocated at the first
    start."""
    host_drives: Annotated[tuple[Path, ...], Field(max_length=HOST_DRIVES_MAX, strict=False)] = ()
    """The `flash.path` of every data node of this host, in the same order for all. If it is set,
    the node runs only on its share of the cores of its drive's NUMA node, and prefers that NUMA
    node's memory."""
    size_mib: int = Field(default=0, ge=0, le=1 << 26)
    """Size of the file, at least 64. A device is used whole."""
    write_mib_per_s: int = Field(default=0, ge=0, le=1 << 20)
    """Limit on the long-term write rate, to reduce wear. 0 means no limit."""
    durable_percent: int = Field(default=100, ge=0, le=100)
    """Share of the flash that durable blocks may fill. With 0, the node stores none."""
    durable_only: bool = False
    """Reserves the flash for durable blocks: cache blocks stay in memory, and the node's weight
    and reported cache size are those of its memory."""
    accept_old_image: bool = False
    """Serves an old image of the flash, such as a restored disk snapshot, without waiting for other
    nodes to confirm its blocks. Durable blocks that were deleted after the image was taken may come
    back."""

    @model_validator(mode="after")
    def _check(self) -> FlashConfig:
        is_file = self.path is not None and not self.path.is_block_device()
        if is_file and self.size_mib < _FLASH_MIB_MIN:
            if self.path is not None and is_missing_device(self.path):
                raise ValueError(f"flash.path is {self.path}, but there is no such device")
            raise ValueError(
                f"flash.size_mib is {self.size_mib}, a file needs {_FLASH_MIB_MIN} or more"
            )
        if self.host_drives and self.host_drives.count(self.path) != 1:
            raise ValueError("flash.host_drives must list this node's flash.path once")
        return self


class TlsConfig(_Section):
    """PEM files, which are read again when they change. With them, TCP connections require TLS."""

    certificate: Path
    """With `[tls]`: this node's PEM certificate. Its names must cover the host of `advertise`."""
    key: Path
    """With `[tls]`: the certificate's PEM private key."""
    ca_file: Path | None = None
    """PEM certificate of the CA that signed the data nodes' certificates, by default
    `members_ca_file`."""


class MetricsConfig(_Section):
    """Prometheus metrics over HTTP."""

    listen: Address | None = None
    """HTTP address for Prometheus metrics."""
    token: str | None = None
    """`file:PATH` or `env:NAME` of the bearer token that each scrape must present."""
    insecure_network: bool = False
    """Allows a metrics address that other machines can reach without a token."""


class LogConfig(_Section):
    """Settings of the log, which is written to standard error as JSON lines."""

    level: LogLevel = "info"
    """`debug`, `info`, `warning` or `error`. Logs are JSON lines on standard error."""


class DataNodeConfig(_Section):
    """All settings of one data node. `load_config` raises ConfigInvalid for invalid ones."""

    data_directory: Path
    """Directory for the node's identity, lock and ready file. It holds no block data."""
    members: Annotated[tuple[PeerAddress, ...], Field(min_length=1, max_length=16, strict=False)]
    """Metadata nodes as `host:port`. One that responds is enough; the others are discovered."""
    members_ca_file: Path | None = None
    """PEM certificate of the CA that signed the metadata nodes' certificates. Needed for metadata
    nodes on other machines."""
    secret: str
    """The cluster secret, as `file:PATH` or `env:NAME`."""
    listen: Address = "127.0.0.1:7400"
    """Address for the block protocol. Port 0 picks a free port."""
    advertise: PeerAddress | None = None
    """The `host:port` at which others reach this node, by default `listen`."""
    rails: Annotated[tuple[RailAddress, ...], Field(max_length=15, strict=False)] = ()
    """The node's `ip:port` on up to 15 additional NIC ports."""
    unix_path: Path | None = None
    """Unix socket for shared memory with clients on this machine. Any user can connect; tickets
    control access."""
    insecure_network: bool = False
    """Allows unencrypted traffic with other machines: the block protocol without `[tls]`, metadata
    without `members_ca_file`, and metrics."""
    host: Label = ""
    """The node's failure domain, by default the host name. A block's replicas and shards are placed
    on different hosts."""
    rack: Label = ""
    """The failure domain above `host`. Replicas and shards are also spread over racks."""
    weight: int = Field(default=0, ge=0, le=(1 << 32) - 1)
    """The node's share of the placement groups, relative to other nodes. 0 means the MiB of the
    arena or of flash, whichever is larger."""
    arena_mib: int = Field(ge=1, le=16 << 20)
    """Memory for blocks, a multiple of `extent_mib`. It must be available at start-up, within any
    container or systemd memory limit."""
    extent_mib: int = Field(default=16, ge=1, le=256)
    """Unit in which memory is assigned to tenants and block sizes: a power of two. No block can be
    larger. Each extent uses one file descriptor."""
    prefault: bool = True
    """Touches every page at start-up, so that no request waits for a page fault."""
    huge_pages: bool = True
    """Uses huge pages where the kernel has them (from Linux 6.1, regardless of `shmem_enabled`).
    The node is slower without them."""
    eviction_policy: Literal["lru", "reuse"] = "lru"
    """Has no effect: the least recently used blocks leave memory first. Both values are accepted,
    so that the files of earlier releases load."""
    stop_deadline_ms: int = Field(default=5_000, ge=0, le=600_000)
    """How long requests in flight may continue after SIGTERM."""
    metadata_deadline_ms: int = Field(default=2_000, ge=100, le=60_000)
    """Timeout of one call to a metadata node."""
    join_deadline_s: int = Field(default=60, ge=1, le=86_400)
    """How long the node tries to reach the metadata cluster at start-up."""
    fault_injection: bool = False
    """Lets tests corrupt stored blocks."""
    flash: FlashConfig = FlashConfig()
    tls: TlsConfig | None = None
    encryption: EncryptionSection | None = None
    rdma: RdmaConfig = RdmaConfig()
    serving: ServingConfig = ServingConfig()
    qos: QosConfig = QosConfig()
    workers: WorkersConfig = WorkersConfig()
    metrics: MetricsConfig = MetricsConfig()
    log: LogConfig = LogConfig()

    @property
    def arena_bytes(self) -> int:
        return self.arena_mib * MIB

    @property
    def placement_weight(self) -> int:
        """The weight that the node reports to the cluster."""
        return self.weight or self.cache_mib

    @property
    def cache_mib(self) -> int:
        """The size of the largest tier that holds cache blocks."""
        return max(self.arena_mib, 0 if self.flash.durable_only else self.flash.size_mib)

    @property
    def nodes_ca_file(self) -> Path | None:
        return (self.tls.ca_file if self.tls else None) or self.members_ca_file

    @property
    def offers_rdma(self) -> bool:
        """Whether clients may use RDMA. TLS rules it out unless the fabric is declared trusted."""
        return self.rdma.enabled and (self.tls is None or self.rdma.insecure_network)

    @model_validator(mode="after")
    def _check(self) -> DataNodeConfig:
        if self.extent_mib & (self.extent_mib - 1):
            raise ValueError(f"extent_mib is {self.extent_mib}, it must be a power of two")
        if self.arena_mib % self.extent_mib:
            raise ValueError(
                f"arena_mib is {self.arena_mib}, it must be a multiple of extent_mib "
                f"({self.extent_mib})"
            )
        if self.unix_path is not None:
            length = len(os.fsencode(self.unix_path))
            if length > _UNIX_PATH_BYTES_MAX:
                raise ValueError(
                    f"unix_path has {length} bytes, the kernel's limit is {_UNIX_PATH_BYTES_MAX}"
                )
        self._check_tls()
        self._check_reach()
        host = split_address(self.listen)[0]
        if self.advertise is None and host in ("0.0.0.0", "::"):
            raise ValueError(
                f"listen {self.listen!r} is not an address that other machines can connect to: set "
                "advertise to the host:port at which they reach this node"
            )
        if self.rails and host not in ("0.0.0.0", "::"):
            raise ValueError(
                f"listen {self.listen!r} binds a single address, but rails lists additional ones: "
                "listen on 0.0.0.0 or [::], and set advertise"
            )
        return self

    def _check_tls(self) -> None:
        if self.tls is None:
            return
        if self.nodes_ca_file is None:
            raise ValueError("[tls] needs the CA's certificate: set members_ca_file or tls.ca_file")
        asks_for_rdma = "enabled" in self.rdma.model_fields_set or self.rdma.device
        if asks_for_rdma and self.rdma.enabled and not self.offers_rdma:
            raise ValueError(
                "[tls] does not encrypt RDMA traffic: set rdma.insecure_network = true if the "
                "fabric is trusted, or rdma.enabled = false"
            )

    def _check_reach(self) -> None:
        """Refuses unencrypted traffic between machines, unless the settings allow it."""
        if self.insecure_network:
            return
        for member in self.members:
            if self.members_ca_file is None and not is_loopback(split_address(member)[0]):
                raise ValueError(
                    f"member {member!r} is on another machine: set members_ca_file to the "
                    "cluster's CA certificate, or set insecure_network = true if that network is "
                    "trusted"
                )
        if self.tls is None and not is_loopback(split_address(self.listen)[0]):
            raise ValueError(
                f"listen {self.listen!r} can be reached by other machines, and what is served "
                "there is not encrypted: add [tls] with certificate and key, listen on 127.0.0.1, "
                "or set insecure_network = true if everyone on that network may read and write "
                "every block"
            )
        metrics = (
            None if self.metrics.token or self.metrics.insecure_network else self.metrics.listen
        )
        if metrics is not None and not is_loopback(split_address(metrics)[0]):
            raise ValueError(
                f"metrics.listen {metrics!r} can be reached by other machines, and what is served "
                "there is not encrypted: listen on 127.0.0.1, set metrics.token, or set "
                "metrics.insecure_network = true if everyone on that network may read the metrics"
            )


def is_missing_device(path: Path) -> bool:
    """Whether `path` names a device that this machine does not have."""
    return path.is_relative_to("/dev") and not path.is_relative_to("/dev/shm") and not path.exists()


def load_config(path: Path) -> DataNodeConfig:
    """Reads a TOML file; relative paths in it are relative to its folder.

    Raises ConfigInvalid that names the file, each wrong field and what it must be.
    """
    values = read_toml(path)
    folder = path.resolve().parent
    if isinstance(text := values.get("data_directory"), str):
        values["data_directory"] = resolve_moved_path(
            path, "data_directory", text, folder, "identity.json"
        )
    for field in ("unix_path", "members_ca_file"):
        if isinstance(values.get(field), str):
            values[field] = resolve_path(path, values[field])
    if isinstance(values.get("secret"), str):
        values["secret"] = reference_beside(path, values["secret"])
    metrics = values.get("metrics")
    if isinstance(metrics, dict) and isinstance(metrics.get("token"), str):
        metrics["token"] = reference_beside(path, metrics["token"])
    flash = values.get("flash")
    if isinstance(flash, dict) and isinstance(flash.get("path"), str):
        flash["path"] = resolve_moved_path(path, "flash.path", flash["path"], folder)
    if isinstance(flash, dict) and isinstance(drives := flash.get("host_drives"), list):
        flash["host_drives"] = [
            resolve_path(path, it) if isinstance(it, str) else it for it in drives
        ]
    if isinstance(tls := values.get("tls"), dict):
        tls.update(
            {name: resolve_path(path, it) for name, it in tls.items() if isinstance(it, str)}
        )
    resolve_key_paths(path, values)
    try:
        return DataNodeConfig.model_validate(values)
    except ValidationError as error:
        raise ConfigInvalid(f"configuration {path}: {config_faults(error)}") from None
