"""The limits and default times that clients and data nodes of the KV tier share."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Limits:
    """Upper limits. Tests check that those marked `wire` equal the native crate's constants."""

    keys_per_request_max: int = 65_536
    """The number of keys in one request to one data node (`wire`)."""
    payload_bytes_max: int = 1 << 30
    """Payload bytes of one frame (`wire`)."""
    body_bytes_max: int = 4 << 20
    """Bytes of a frame's body (`wire`)."""
    requests_in_flight_max: int = 256
    """The number of outstanding requests on one connection (`wire`)."""
    deadline_ms_max: int = 600_000
    """The longest deadline that a request may have (`wire`)."""
    block_bytes_max: int = 16 << 20
    """The bytes that a node stores of one block, which must fit an arena extent of default size."""
    cut_block_bytes_max: int = 256 << 20
    """The size of one erasure-coded block."""
    keys_per_batch_max: int = 65_536
    """Keys in one call of the client library, over all nodes."""
    key_bytes_max: int = 4_096
    """Bytes of one opaque key."""
    copies_max: int = 3
    """The number of full replicas of a block."""
    data_shards_max: int = 32
    """The number of data shards of an erasure-coded block."""
    parity_shards_max: int = 8
    """Parity shards of a block."""
    owners_max: int = 40
    """The number of owners of a group, which is the width of the cluster map's rows."""
    groups_max: int = 1 << 20
    """Placement groups of one cluster."""
    places_max: int = 3 << 20
    """The size of the owner table: groups times owners per group. At two bytes for each owner, the
    table must fit one Raft log entry."""
    groups_per_node_planned: int = 100
    """Placement groups at creation for each node that the cluster is planned to have."""
    nodes_max: int = 4_096
    """Data nodes of one cluster map."""
    name_bytes_max: int = 128
    """Bytes of a tenant's or space's name."""
    fingerprint_bytes_max: int = 1_024
    """Bytes of a space's fingerprint."""
    label_bytes_max: int = 256
    """Bytes of a host label, rack label, address or path in the cluster map."""


@dataclass(frozen=True, slots=True)
class Times:
    """Default times; every one can be configured where it is used."""

    get_deadline_ms: int = 2_000
    """The deadline of match, exists and get."""
    put_deadline_ms: int = 5_000
    """The deadline of put, delete and pin."""
    metadata_deadline_ms: int = 5_000
    """The deadline of one call to the metadata cluster, including redirects."""
    heartbeat_interval_ms: int = 500
    """The time between two heartbeats of a data node."""
    down_after_ms: int = 3_000
    """The time without a heartbeat after which a data node is marked down."""
    out_after_ms: int = 300_000
    """The time without a heartbeat after which a node is marked out, and its groups reassigned."""
    ticket_life_s: int = 600
    """The lifetime of a ticket."""
    gc_grace_s: int = 60
    """Time for which file data is kept after its last reference is gone, seconds."""
    credential_skew_s: int = 60
    """The largest clock skew at which a request's credential is still accepted."""


LIMITS = Limits()
TIMES = Times()
