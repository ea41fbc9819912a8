"""Cluster levels: what commands and the state mean from which one on. All members agree on it."""

from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader
from holdfast_proto import command_pb2 as records

INITIAL = 1
"""The operations that every version supports."""
HANDOVER = 2
"""UndrainNode; what a removed node had yet to take over is taken over by the owners that are left.
"""
SHARDS = 3
"""Spaces of ec:k+m and wide rows; `previous` names who stood at each place, in the places' order.
"""
DURABLE = 4
"""Durable spaces; nodes say whether they take their blocks; `previous` keeps those that are out.
"""
SPLIT_MOVES = 5
"""Moves begin anew when groups are split, so that reports under the old numbers do not count."""
QUOTAS_AND_KEY_ROTATION = 6
"""SetTenantLimit; SetSigningKey, which notes when the newest key came."""
HOLDERS = 7
"""With durable spaces, every owner since a move began stays a holder until the move ends, so that
a move can be redirected; every JoinNode raises the epoch."""
VOLUMES = 8
"""Volumes and their files, access keys, quotas for volumes, and audit records."""
RECOVERY = 9
"""Backups and recovery mode; accounts of tenants; keys with rules; the audit archive;
compacted topics; the fitted size classes; roles."""
DISK_FAULTS = 10
"""The history of terms, and recovery mode after a rollback; maintenance; approved orphans; copies
of slices that backups do not hold, and pools that a restore adopts; pipelined record batches;
committed offsets that are negative, that expire, and that only their tenant's account limits; file
operations that are addressed by inode."""
SITE_IDENTITIES = DISK_FAULTS
"""Sites that are known by their identities and confirm purges; revisions of volumes; rounds of
replication that resume."""
EXPORTS = DISK_FAULTS
"""Residency policies that forbid exports; symbolic links that are created with a given limit."""
MERGES = DISK_FAULTS
"""The bases of clones, layers that have the paths to their changes, and merges."""
TOPIC_TABLES = DISK_FAULTS
"""Topics that are kept as tables."""

LEVEL_MAX = DISK_FAULTS
"""Highest level that this build supports; commands carry the level that they need."""


def has_level(reader: Reader, level: int) -> bool:
    """Returns whether the cluster has reached a feature level."""
    return records.ClusterRecord.FromString(reader.get(tables.CLUSTER) or b"").level >= level
