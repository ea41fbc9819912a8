"""The feature levels, and what each one adds. All members must agree on these definitions."""

from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader
from holdfast_proto import command_pb2 as records

INITIAL = 1
"""The operations that every version supports."""
HANDOVER = 2
"""Adds UndrainNode. The remaining owners take over the pending moves of a removed node."""
SHARDS = 3
"""Adds erasure-coded spaces and more owners per group. The map's `previous` table keeps each former
owner at its position."""
DURABLE = 4
"""Adds durable spaces, which a node can decline. `previous` can name nodes that are out."""
SPLIT_MOVES = 5
"""Moves restart when groups are split, so that reports under the old numbers do not count."""
QUOTAS_AND_KEY_ROTATION = 6
"""Adds SetTenantLimit and SetSigningKey, which records when the newest key was added."""
HOLDERS = 7
"""With durable spaces, every node that has owned a group during a move stays a holder until the
move ends, so that the move can be redirected. Every JoinNode raises the epoch."""
VOLUMES = 8
"""Adds volumes and their files, access keys, quotas for volumes, and audit records."""
RECOVERY = 9
"""Adds backups and recovery mode, tenants' accounts, keys with rules, the audit archive, compacted
topics, the fitted size classes, and roles."""
DISK_FAULTS = 10
"""Adds the history of terms, recovery mode after a rollback, maintenance windows, the approval of
orphans, slice copies that backups do not hold, the adoption of pools by a restore, pipelined record
batches, and file operations by inode. Committed offsets may be negative, expire, and are limited
only by their tenant's account."""
SITE_IDENTITIES = DISK_FAULTS
"""Adds site identities, confirmed purges, revisions of volumes, and resumable replication."""
EXPORTS = DISK_FAULTS
"""Adds residency policies that forbid exports, and symbolic links with a given limit."""
MERGES = DISK_FAULTS
"""Adds the bases of clones, layers that store the paths to their changes, and merges."""
TOPIC_TABLES = DISK_FAULTS
"""Adds topics that are kept as tables."""
PROMPTS = 11
"""Adds the counts of prompts, from which hit rates are computed."""
RESTORED_KEYS = PROMPTS
"""Adds the operator's choice on the keys of a restored state, and the place of each backup."""
FUNCTIONS = PROMPTS
"""Functions hold back their topics' retention, and their triggers order the events of trees."""
KEPT_MODES = PROMPTS
"""A file that replaces another keeps its mode and owner. Changes of objects that a symbolic link
would leave without effect are refused."""
RANGE_CONDITIONS = PROMPTS
"""An update can depend on the ranges that it writes, instead of on the whole file."""
REVOCATIONS = PROMPTS
"""Data nodes learn of revoked keys and suspended tenants, and keys and triggers store the API key
that created them. A key that names only groups covers only topics, and one that only reads topics
changes only the groups that it names."""

LEVEL_MAX = PROMPTS
"""The highest level that this build supports. Each command carries the level that it needs."""


def has_level(reader: Reader, level: int) -> bool:
    """Returns whether the cluster has reached a feature level."""
    return records.ClusterRecord.FromString(reader.get(tables.CLUSTER) or b"").level >= level
