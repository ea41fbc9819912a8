"""Defines who owns the rows of each table. A table without a rule cannot be written."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import NamedTuple

from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.objects.slices import CHUNK_BYTES, chunk_redundancy
from holdfast_metanode.state import tables
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2, streams_pb2

_ROW_OVERHEAD_BYTES = 24
_PAGE_BYTES = 4096
_COMPANION_BYTES = 64


class Rule(NamedTuple):
    """Says how to find the owner of a row of one table."""

    owner: Callable[[bytes, bytes], int]
    """Returns the owner of a key and its value: a tenant number, or an id if `is_by_id`."""
    is_by_id: bool = False
    """Whether the owner is a volume, topic or layer id, whose tenant is in `tables.OWNERS`."""
    keeps_id: bool = True
    """Whether the rows count as references that keep the id's row in `tables.OWNERS`. Rows that are
    always deleted before the id's other rows need not count."""
    extra_bytes: Callable[[bytes], int] | None = None
    """Returns, for a row's value, the charge for its companion rows in other tables."""


def _number_at(offset: int, length: int) -> Callable[[bytes, bytes], int]:
    return lambda key, _: int.from_bytes(key[offset : offset + length])


def _tenant_at(offset: int) -> Rule:
    return Rule(_number_at(offset, 4))


def _id_at(offset: int, *, keeps_id: bool = True) -> Rule:
    return Rule(_number_at(offset, 8), is_by_id=True, keeps_id=keeps_id)


def _session_bytes(value: bytes) -> int:
    session = records.SessionRecord.FromString(value)
    return 2 * _COMPANION_BYTES + sum(session.result_bytes) + session.only_result_bytes


_ACCESS_KEY = Rule(lambda _, value: records.AccessKeyRecord.FromString(value).tenant_number)
_OF_CLUSTER = (
    b"m",
    tables.ACCOUNTS,
    tables.DELETED_TENANTS,
    tables.FLASH_MARKS,
    tables.FORMER_MEMBERS,
    tables.MEMBERS,
    tables.MOVES,
    tables.PEERS,
    tables.SITE_HEARTBEAT,
    tables.TENANT_NAMES,
    tables.TENANTS,
    tables.VOLUME_USAGE,
)
"""Tables that are charged to no tenant, because only operators make them grow."""
_COMPANIONS = (
    tables.HELD_SLICES,
    tables.INDEX_QUEUE,
    tables.KEY_DEPENDANTS,
    tables.LAYER_CHILDREN,
    tables.LAYER_QUEUE,
    tables.OWNERS,
    tables.PAGE_QUEUE,
    tables.RECALLS,
    tables.REVOKED_HOLDERS,  # They last minutes, and no limit may refuse a revocation.
    tables.SESSION_ORDER,
    tables.SESSION_RESULTS,
    tables.SLICE_QUEUE,
)
"""Tables whose rows each accompany a row of another table, which is charged for both."""

RULES: dict[bytes, Rule | None] = {
    **dict.fromkeys((*_OF_CLUSTER, *_COMPANIONS)),
    tables.ACCESS_KEYS: _ACCESS_KEY,
    tables.AUDIT_HEADS: _tenant_at(1),
    tables.AUDIT_ORDER: Rule(lambda _, value: int.from_bytes(value[:4])),
    tables.AUDIT_RECORDS: _tenant_at(1),
    tables.AUDIT_SEGMENTS: _tenant_at(1),
    tables.COMPACTION_QUEUE: _id_at(10),
    tables.COPIED_SLICES: _tenant_at(2),
    tables.DELETED_TOPICS: _id_at(10),
    tables.DIVERGED_COPIES: _tenant_at(2),
    tables.EXPORTS: _id_at(2),
    tables.EXTENT_PAGES: Rule(
        lambda _, value: int.from_bytes(value[:4]), extra_bytes=lambda _: _COMPANION_BYTES
    ),
    tables.KEY_USES: _tenant_at(1),
    tables.LAYER_INDEX: _tenant_at(1),
    tables.LAYER_ROWS: _id_at(1, keeps_id=False),
    tables.LAYERS: Rule(
        lambda _, value: records.LayerRecord.FromString(value).rows,
        is_by_id=True,
        extra_bytes=lambda _: 3 * _COMPANION_BYTES,
    ),
    tables.LIFECYCLE_VOLUMES: _id_at(1),
    tables.MEMBERSHIP_BYTES: _tenant_at(2),
    tables.MEMBERSHIP_QUEUE: Rule(_number_at(10, 8)),
    tables.MEMBERSHIPS: _tenant_at(2),
    tables.MERGE_QUEUE: _id_at(10),
    tables.MOVED_SNAPSHOTS: Rule(lambda _, value: int.from_bytes(value), is_by_id=True),
    tables.OFFSETS_QUEUE: _id_at(10),
    tables.TABLE_QUEUE: _id_at(10),
    tables.ORPHAN_QUEUE: _id_at(1),
    tables.PAUSED_ORPHANS: _id_at(9),
    tables.POOLS: _tenant_at(1),
    tables.PRODUCER_QUEUE: _id_at(10),
    tables.PURGES: Rule(lambda _, value: sites_pb2.Purge.FromString(value).tenant_number),
    tables.READ_LEASES: _id_at(2),
    tables.REENCODING_QUEUE: _tenant_at(2),
    tables.REENCODINGS: _tenant_at(2),
    tables.REPLICAS: _id_at(2),
    tables.REVOKED_KEYS: _ACCESS_KEY,
    tables.ROLE_NAMES: _tenant_at(1),
    tables.SESSIONS: Rule(
        lambda _, value: records.SessionRecord.FromString(value).tenant_number,
        extra_bytes=_session_bytes,
    ),
    tables.SHARED_VOLUMES: _id_at(2),
    tables.SLICES: Rule(
        lambda _, value: records.SliceRecord.FromString(value).tenant_number,
        extra_bytes=lambda _: _COMPANION_BYTES,
    ),
    tables.SNAPSHOT_NAMES: _tenant_at(1),
    tables.SPACE_NAMES: _tenant_at(1),
    tables.SPACE_PROMPTS: _tenant_at(2),
    tables.SPACES: Rule(
        lambda _, value: SpaceSpec.decode(records.SpaceRecord.FromString(value).spec).tenant_number
    ),
    tables.TENANT_ACCESS_KEYS: _tenant_at(1),
    tables.TENANT_PROMPTS: _tenant_at(2),
    tables.TOPIC_NAMES: _tenant_at(2),
    tables.TOPIC_ROWS: _id_at(2, keeps_id=False),
    tables.TOPICS: _id_at(2),
    tables.TRIGGERS: _tenant_at(1),
    tables.TRIM_QUEUE: _id_at(10),
    tables.UPLOAD_QUEUE: _id_at(9),
    tables.VOLUME_NAMES: _tenant_at(1),
    tables.VOLUME_TRIGGERS: _id_at(1),
    tables.VOLUMES: _id_at(1),
}
"""The rule for each table prefix of one or two bytes. None means that its rows are not charged."""

AUDIT_TABLES = (tables.AUDIT_HEADS, tables.AUDIT_ORDER, tables.AUDIT_RECORDS)
NAMING_TABLES = (tables.VOLUMES, tables.TOPICS, tables.REPLICAS)
"""Tables whose rows tell which tenant a new id belongs to. Replicas come last, because a replica's
tenant is looked up through its volume."""


def rule_of(key: bytes) -> Rule | None:
    """Returns the rule of a key's table. Raises KeyError if it has none."""
    return RULES[key[:1]] if key[:1] in RULES else RULES[key[:2]]


def row_bytes(rule: Rule, key: bytes, value: bytes) -> int:
    """Returns what a row is charged."""
    nbytes = plain_row_bytes(len(key) + len(value))
    return nbytes + rule.extra_bytes(value) if rule.extra_bytes else nbytes


@lru_cache(maxsize=_PAGE_BYTES)
def plain_row_bytes(length: int) -> int:
    """Returns the charge for a row of this length, without companion rows.

    LMDB stores a row that is larger than half a page in whole pages.
    """
    nbytes = length + _ROW_OVERHEAD_BYTES
    return nbytes + -nbytes % _PAGE_BYTES if nbytes > _PAGE_BYTES // 2 else nbytes


def slice_bytes(value: bytes) -> int:
    """Returns the flash that the slice of a stored `SliceRecord` may occupy."""
    record = records.SliceRecord.FromString(value)
    chunk_bytes = stored_chunk_bytes(record.redundancy, record.size_class)
    for copy in record.copies:
        chunk_bytes += stored_chunk_bytes(copy.redundancy, record.size_class)
    return record.chunks * chunk_bytes


@lru_cache(maxsize=1024)
def stored_chunk_bytes(redundancy: str, size_class: int) -> int:
    """Returns the flash that one chunk occupies on all its owners."""
    scheme = chunk_redundancy(Redundancy.parse(redundancy), CHUNK_BYTES[size_class])
    return scheme.owners * scheme.chunk_bytes(CHUNK_BYTES[size_class])


class Named(NamedTuple):
    """The tenant, id and top layers that a row of `NAMING_TABLES` names."""

    tenant_number: int
    """The tenant's number, or 0 for a replica."""
    id: int
    layers: list[int]


def named_by(key: bytes, value: bytes) -> Named:
    """Returns the tenant, the id and the top layers of a volume, snapshot, topic or replica."""
    if key.startswith(tables.TOPICS):
        topic = streams_pb2.TopicRecord.FromString(value)
        return Named(topic.tenant_number, topic.id, [])
    if key.startswith(tables.VOLUMES):
        volume = ns.VolumeRecord.FromString(value)
        earlier = (it.layer for it in volume.earlier_bases)
        bases = filter(None, [volume.base_layer, *earlier, volume.merge.base_layer])
        tops = [*_layers_of(volume, volume.merge.staged), *bases]
        return Named(volume.tenant_number, volume.id, tops)
    replica = sites_pb2.Replica.FromString(value)
    layers = _layers_of(replica.head.record, replica.staged.record, *replica.snapshots)
    return Named(0, int.from_bytes(key[2:]), [*filter(None, [replica.layer]), *layers])


def _layers_of(*volumes: ns.VolumeRecord) -> Iterator[int]:
    for volume in volumes:
        yield from filter(None, (volume.layer, volume.private_rows))
