"""The configuration of one metadata member, which is read from a TOML file and then frozen.

The settings under `[cluster]` must be equal on all members, and are used at bootstrap. The others
may differ between members.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

from pydantic import AfterValidator, Field, ValidationError, model_validator

from holdfast_kvstore.errors import ConfigInvalid
from holdfast_kvstore.policies import LIMITS, TIMES
from holdfast_kvstore.security.master_keys import EncryptionSection, resolve_key_paths
from holdfast_kvstore.security.oidc import checked_url
from holdfast_kvstore.security.secret import reference_beside
from holdfast_kvstore.settings.addresses import is_loopback, split_address
from holdfast_kvstore.settings.config_faults import config_faults
from holdfast_kvstore.settings.config_file import read_toml, resolve_moved_path, resolve_path
from holdfast_kvstore.settings.config_section import ConfigSection, LogLevel
from holdfast_metanode.identity import IDENTITY_FILE

MEMBER_ID_MAX = 2**63 - 1
_PORT_MAX = 65_535


def _port_in_range(address: str) -> str:
    port = int(address.rpartition(":")[2])
    if port > _PORT_MAX:
        raise ValueError(f"{address!r} has port {port}, it must be at most {_PORT_MAX}")
    return address


def _port_to_connect_to(address: str) -> str:
    if int(address.rpartition(":")[2]) == 0:
        raise ValueError(f"{address!r} needs a port other than 0")
    return address


Address = Annotated[
    str,
    Field(pattern=r"^(\[[0-9a-fA-F:.]+\]|[^\s:/\[\]]+):[0-9]{1,5}$"),
    AfterValidator(_port_in_range),
]
"""`host:port`, IPv6 in brackets."""
PeerAddress = Annotated[Address, AfterValidator(_port_to_connect_to)]
"""An `Address` that others connect to, which therefore needs a port other than 0."""


class MemberAddress(ConfigSection):
    """A member and where it listens."""

    id: int = Field(ge=1, le=MEMBER_ID_MAX)
    address: Address


class MemberSection(ConfigSection):
    """The identity, data directory and addresses of this member."""

    id: int = Field(ge=1, le=MEMBER_ID_MAX)
    """The node's Raft id. Never reuse it with another disk."""
    data: Path
    """Directory for the Raft log and the state. It contains the ticket signing key, so the node
    removes other users' access at start-up."""
    listen: Address = "127.0.0.1:7300"
    """Address to serve on. Port 0 picks a free port. Any host other than loopback needs `[tls]`."""
    advertise: PeerAddress | None = None
    """The `host:port` at which others reach this node, by default `listen`. If that is `0.0.0.0` or
    `[::]`, the default is the node's address in `initial_members`."""
    ready_file: Path | None = None
    """File to which the node writes its address once it serves. It is removed at shutdown."""
    stop_deadline_ms: int = Field(default=5_000, ge=100, le=60_000)
    """Time from SIGTERM to exit."""


class ClusterSection(ConfigSection):
    """The settings for bootstrapping a cluster, or the addresses for joining one."""

    secret: str
    """The cluster secret, as `file:PATH` or `env:NAME`."""
    initial_members: tuple[MemberAddress, ...] = ()
    """The 1, 3 or 5 nodes that bootstrap the cluster. The list is the same on each."""
    join: tuple[PeerAddress, ...] = Field(default=(), max_length=16)
    """Addresses of other members. A node that joins later has this instead of `initial_members`.
    An initial member lists here those that were added later, and then never forms a new cluster
    without them."""
    planned_nodes: int = Field(default=4, ge=1, le=LIMITS.nodes_max)
    """Expected number of data nodes. To grow beyond it, see `holdfast node split-groups --help`."""
    groups: int = Field(default=0, ge=0, le=LIMITS.groups_max)
    """Number of placement groups. 0 means 100 for each planned node."""
    width: int = Field(default=LIMITS.copies_max, ge=1, le=LIMITS.copies_max)
    """Initial number of owners of each group. A space that needs more widens every group."""

    @model_validator(mode="after")
    def _check(self) -> ClusterSection:
        ids = [member.id for member in self.initial_members]
        if len(set(ids)) != len(ids):
            raise ValueError("initial_members names an id twice")
        if self.initial_members and len(ids) not in (1, 3, 5):
            raise ValueError(f"initial_members has {len(ids)} members, it must have 1, 3 or 5")
        if not self.initial_members and not self.join:
            raise ValueError(
                "set either initial_members (to bootstrap a new cluster) or join (to join an "
                "existing one)"
            )
        return self

    @property
    def group_count(self) -> int:
        planned = self.planned_nodes * LIMITS.groups_per_node_planned
        return self.groups or min(planned, LIMITS.groups_max)


class RaftSection(ConfigSection):
    """Timing and bounds of the Raft host. Ticks must agree between members."""

    tick_ms: int = Field(default=100, ge=5, le=1_000)
    """Raft's unit of time. It must be equal on all members."""
    election_ticks: int = Field(default=10, ge=3, le=100)
    """Election timeout, randomized up to twice this value. It must be equal on all members."""
    heartbeat_ticks: int = Field(default=1, ge=1, le=50)
    """Interval of the leader's heartbeats. It must be equal on all members."""
    lease_reads: bool = False
    """Lets the leader serve reads without asking its followers. Turn it on only if no member's
    monotonic clock can stand still, as it does in a paused virtual machine, and not while the
    settings above differ between members."""
    compact_entries: int = Field(default=20_000, ge=10, le=10_000_000)
    """Number of log entries after which the state is checkpointed and the log is compacted."""
    compact_bytes: int = Field(default=64 << 20, ge=1 << 20, le=4 << 30)
    """Total size of log entries after which the state is also checkpointed. This threshold and
    `compact_entries` grow with the state."""
    keep_entries: int = Field(default=2_000, ge=0, le=1_000_000)
    """Entries kept before a checkpoint, for members that lag slightly."""
    inbox_items_max: int = Field(default=10_000, ge=16, le=1_000_000)
    """Maximum queued requests. Further requests return busy."""
    snapshot_transfer_ms: int = Field(default=60_000, ge=100, le=3_600_000)
    """Time without progress after which the transfer of a checkpoint is interrupted and resumed."""
    verify_interval_s: int = Field(default=6 * 3600, ge=1, le=366 * 86_400)
    """Longest time between two checkpoints, each of which verifies every row of the state."""
    command_deadline_ms: int = Field(default=TIMES.metadata_deadline_ms, ge=100, le=60_000)
    """Timeout from a request's arrival to its response."""
    state_bytes_max: int = Field(default=64 << 30, ge=16 << 20, le=1 << 40)
    """Maximum size of the state. This reserves address space, not memory."""


class NodesSection(ConfigSection):
    """How data nodes are watched."""

    heartbeat_interval_ms: int = Field(default=TIMES.heartbeat_interval_ms, ge=10, le=60_000)
    """Interval at which data nodes send heartbeats."""
    down_after_ms: int = Field(default=TIMES.down_after_ms, ge=50, le=600_000)
    """Time without a heartbeat after which a data node is marked down."""
    out_after_ms: int = Field(default=TIMES.out_after_ms, ge=100, le=86_400_000)
    """Time without a heartbeat after which a data node is marked out and its groups are reassigned,
    except in a mass outage."""
    settle_ms: int = Field(default=250, ge=0, le=60_000)
    """Quiet time after a join before groups are reassigned."""
    require_tls: bool = False
    """Refuses the join of a data node that has no `[tls]`. The leader's value applies."""
    ca_file: Path | None = None
    """PEM certificate of the CA that signed the data nodes' certificates, by default `tls.ca_file`.
    Clients are given it."""

    @model_validator(mode="after")
    def _check(self) -> NodesSection:
        if not self.heartbeat_interval_ms < self.down_after_ms < self.out_after_ms:
            raise ValueError("heartbeat_interval_ms < down_after_ms < out_after_ms must hold")
        return self


class QosSection(ConfigSection):
    """How tenants share this node."""

    operations_in_flight: int = Field(default=1024, ge=1, le=1 << 20)
    """Maximum operations in progress while several tenants are active. Further calls wait in fair
    order. Each call counts as its operations plus 8. A lone tenant may have eight times as many."""


class VolumesSection(ConfigSection):
    """Garbage collection and re-encoding of volumes. The leader's values apply."""

    gc_grace_s: int = Field(default=TIMES.gc_grace_s, ge=1, le=86_400)
    """Seconds for which unreferenced file data is kept. Open files and uploads renew it."""
    reencode_mib_per_s: int = Field(default=512, ge=1, le=1 << 20)
    """Bandwidth limit for changing the redundancy of volumes and topics. It counts the data that
    the leader copies, without replicas or parity. The default equals that of repair."""


class BackupSection(ConfigSection):
    """Scheduled backups, which the leader takes."""

    directory: Path | None = None
    """Directory for the backup files. Without it, none are taken. Put it on another disk than
    `member.data`, or copy its files elsewhere."""
    interval_s: int = Field(default=6 * 3600, ge=1, le=366 * 86_400)
    """Time between backups."""
    keep_s: int = Field(default=86_400, ge=2, le=3660 * 86_400)
    """Time for which a backup, and all data that it refers to, are kept. Data that is deleted
    meanwhile still takes space."""

    @model_validator(mode="after")
    def _check(self) -> BackupSection:
        if not 2 <= self.keep_s / self.interval_s <= 200:
            raise ValueError("backup.keep_s must be 2 to 200 times backup.interval_s")
        return self


class ScanSection(ConfigSection):
    """The scan that compares metadata and chunks. The leader's values apply."""

    interval_s: int = Field(default=6 * 3600, ge=1, le=366 * 86_400)
    """Time between scans. A data node that starts, or a change of the placement, also starts
    one."""
    delay_ms: int = Field(default=3_000, ge=100, le=3_600_000)
    """Time from a data node's start or a placement change to the scan. It lets returning nodes
    catch up."""
    retry_ms: int = Field(default=5_000, ge=100, le=3_600_000)
    """Time from a scan that failed or found damage to the next. It doubles up to `interval_s`."""
    busy_percent: int = Field(default=10, ge=1, le=100)
    """Share of the time in which a background scan works."""
    chunks_in_memory: int = Field(default=1 << 24, ge=1, le=1 << 32)
    """Chunks that are compared at a time, at about 40 bytes each. A larger cluster is scanned in
    parts, and each part reads the whole slice table."""


class TlsSection(ConfigSection):
    """PEM files, which are read again when they change. With them, every connection uses TLS."""

    certificate: Path
    """With `[tls]`: this node's PEM certificate. Its names must cover `advertise`."""
    key: Path
    """With `[tls]`: the certificate's PEM private key."""
    ca_file: Path
    """With `[tls]`: PEM certificate of the CA that signed all members' certificates."""


class MetricsSection(ConfigSection):
    """Prometheus metrics over HTTP."""

    listen: Address | None = None
    """HTTP address for Prometheus metrics. Port 0 picks a free port."""
    token: str | None = None
    """`file:PATH` or `env:NAME` of the bearer token that each scrape must present."""
    insecure_network: bool = False
    """Allows a metrics address that other machines can reach without a token."""

    @model_validator(mode="after")
    def _check(self) -> MetricsSection:
        if self.listen is None or self.token is not None or self.insecure_network:
            return self
        if not is_loopback(split_address(self.listen)[0]):
            raise ValueError(
                f"metrics.listen {self.listen!r} can be reached by other machines: listen on "
                "127.0.0.1, set metrics.token, or set metrics.insecure_network = true if everyone "
                "on that network may read the metrics"
            )
        return self


class IssuerSection(ConfigSection):
    """An OIDC issuer, and how to fetch its keys."""

    url: Annotated[str, AfterValidator(checked_url)]
    jwks_url: Annotated[str, AfterValidator(checked_url)] | None = None
    ca_file: Path | None = None
    token: str | None = None


class IdentitySection(ConfigSection):
    """Workload identity and sign-on."""

    issuers: tuple[IssuerSection, ...] = ()
    """The only [OIDC issuers](../operations/identity.md#permitting-an-issuer) that the node
    contacts, and that roles may trust. Each has a `url`, and optionally `jwks_url`, `ca_file` and
    `token`."""


class MetanodeConfig(ConfigSection):
    """Everything that one member needs to know before it starts."""

    member: MemberSection
    cluster: ClusterSection
    raft: RaftSection = RaftSection()
    nodes: NodesSection = NodesSection()
    volumes: VolumesSection = VolumesSection()
    backup: BackupSection = BackupSection()
    scan: ScanSection = ScanSection()
    qos: QosSection = QosSection()
    identity: IdentitySection = IdentitySection()
    ticket_life_s: int = Field(default=TIMES.ticket_life_s, ge=5, le=86_400)
    """Lifetime of a ticket."""
    temporary: bool = False
    """Whether the cluster's data is disposable, so that nothing warns of missing backups."""
    tls: TlsSection | None = None
    encryption: EncryptionSection | None = None
    metrics: MetricsSection = MetricsSection()
    log_level: LogLevel = "info"
    """`debug`, `info`, `warning` or `error`. Logs are JSON lines on standard error."""

    @model_validator(mode="after")
    def _check(self) -> MetanodeConfig:
        initial_voters = {member.id for member in self.cluster.initial_members}
        if initial_voters and self.member.id not in initial_voters:
            raise ValueError(f"member {self.member.id} is not among the initial_members")
        if not is_loopback(split_address(self.member.listen)[0]) and self.tls is None:
            raise ValueError(
                f"member.listen is {self.member.listen}: an address other than loopback requires "
                "[tls] with certificate, key and ca_file"
            )
        # Other members would connect to the wildcard address, and each would reach itself.
        if _is_everywhere(self.reached_at):
            raise ValueError(
                f"{self.reached_at} is not an address that other machines can connect to: set "
                "member.advertise to the host:port at which they reach this member"
            )
        if self.nodes.require_tls and self.nodes_ca_file is None:
            raise ValueError("nodes.require_tls needs nodes.ca_file or [tls]")
        if self.raft.heartbeat_ticks >= self.raft.election_ticks:
            raise ValueError("raft.heartbeat_ticks must be less than raft.election_ticks")
        return self

    @property
    def nodes_ca_file(self) -> Path | None:
        return self.nodes.ca_file or (self.tls.ca_file if self.tls else None)

    @property
    def reached_at(self) -> str:
        """The `host:port` at which others reach this member. Port 0 means the port it binds."""
        if self.member.advertise is not None:
            return self.member.advertise
        listen = self.member.listen
        initial = {member.id: member.address for member in self.cluster.initial_members}
        return initial.get(self.member.id, listen) if _is_everywhere(listen) else listen


def _is_everywhere(address: str) -> bool:
    return address.rpartition(":")[0] in ("0.0.0.0", "[::]")


def parse_config(values: dict[str, Any], origin: str) -> MetanodeConfig:
    """Checks `values`; `origin` names where they come from. Raises ConfigInvalid."""
    try:
        return MetanodeConfig.model_validate(values)
    except ValidationError as error:
        raise ConfigInvalid(f"configuration {origin}: {config_faults(error)}") from None


def load_config(path: Path) -> MetanodeConfig:
    """Reads a TOML file. Relative paths in it are resolved against its directory. Raises
    ConfigInvalid, which names the file and each invalid field."""
    values = read_toml(path)
    for section, field, resolve in (
        ("cluster", "secret", reference_beside),
        ("metrics", "token", reference_beside),
        ("member", "ready_file", resolve_path),
        ("nodes", "ca_file", resolve_path),
        ("backup", "directory", resolve_path),
        ("tls", "certificate", resolve_path),
        ("tls", "key", resolve_path),
        ("tls", "ca_file", resolve_path),
    ):
        if (text := _text_of(values, section, field)) is not None:
            values[section][field] = resolve(path, text)
    resolve_key_paths(path, values)
    _resolve_issuer_paths(path, values.get("identity"))
    if (text := _text_of(values, "member", "data")) is not None:
        # Release 0.1.0 resolved it against the working directory.
        data = resolve_moved_path(path, "member.data", text, Path(), IDENTITY_FILE)
        values["member"]["data"] = data
    return parse_config(values, str(path))


def _resolve_issuer_paths(path: Path, identity: object) -> None:
    issuers = identity.get("issuers") if isinstance(identity, dict) else None
    for issuer in issuers if isinstance(issuers, list) else ():
        for field, resolve in (("ca_file", resolve_path), ("token", reference_beside)):
            if isinstance(issuer, dict) and isinstance(issuer.get(field), str):
                issuer[field] = resolve(path, issuer[field])


def _text_of(values: dict[str, Any], section: str, field: str) -> str | None:
    table = values.get(section)
    value = table.get(field) if isinstance(table, dict) else None
    return value if isinstance(value, str) else None
