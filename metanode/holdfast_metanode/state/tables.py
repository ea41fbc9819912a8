"""The key prefixes of the store's tables. Numbers in keys are big endian, so that they sort.

docs/reference/formats.md, "Metadata", describes them. The key of the applied position is in
`store.applied`.
"""

from __future__ import annotations

import struct

FORMAT_VERSION = 1
"""The version of the store's format. It is written when an empty store is first opened."""

CLUSTER = b"mcluster"
COUNTERS = b"mcounters"
EPOCH = b"mepoch"
FORMAT = b"mformat"
MAP = b"mmap"
RECOVERY = b"mrecovery"
BACKUPS = b"mbackups"
SCAN = b"mscan"
CENSUS = b"mcensus"
HISTORY = b"mhistory"
MAINTENANCE = b"mmaintenance"

TENANTS = b"t"
TENANT_NAMES = b"T"
ACCOUNTS = b"Q"
OWNERS = b"O"
DELETED_TENANTS = b"D"
SPACES = b"s"
SPACE_NAMES = b"S"
TENANT_PROMPTS = b"Mt"
SPACE_PROMPTS = b"Ms"
MOVES = b"g"
FLASH_MARKS = b"F"
MEMBERS = b"r"
FORMER_MEMBERS = b"R"
SESSIONS = b"c"
SESSION_RESULTS = b"C"
SESSION_ORDER = b"x"

NAMESPACE_ID_LAST = b"mnamespace"
ACCESS_KEYS = b"a"
TENANT_ACCESS_KEYS = b"A"
ROLE_NAMES = b"Y"
KEY_USES = b"K"
REVOKED_KEYS = b"X"
KEY_DEPENDANTS = b"Zd"
REVOKED_HOLDERS = b"Zr"
VOLUMES = b"v"
VOLUME_NAMES = b"V"
SNAPSHOT_NAMES = b"W"
VOLUME_USAGE = b"u"
POOLS = b"p"
LAYERS = b"l"
LAYER_CHILDREN = b"L"
LAYER_ROWS = b"n"
LAYER_INDEX = b"N"
INDEX_QUEUE = b"I"
EXTENT_PAGES = b"i"
PAGE_QUEUE = b"J"
SLICES = b"b"
SLICE_QUEUE = b"B"
HELD_SLICES = b"h"
LAYER_QUEUE = b"k"
ORPHAN_QUEUE = b"o"
PAUSED_ORPHANS = b"P"
UPLOAD_QUEUE = b"U"
LIFECYCLE_VOLUMES = b"y"
RECALLS = b"H"
COPIED_SLICES = b"dc"
REENCODINGS = b"dr"
REENCODING_QUEUE = b"dq"

TOPICS = b"qt"
TOPIC_NAMES = b"qn"
TOPIC_ROWS = b"qr"
MERGE_QUEUE = b"qm"
TRIM_QUEUE = b"qe"
COMPACTION_QUEUE = b"qc"
PRODUCER_QUEUE = b"qp"
OFFSETS_QUEUE = b"qo"
TABLE_QUEUE = b"qT"
DELETED_TOPICS = b"qd"
MEMBERSHIPS = b"qg"
MEMBERSHIP_BYTES = b"qG"
MEMBERSHIP_QUEUE = b"qx"
TRIGGERS = b"w"
VOLUME_TRIGGERS = b"z"

LOCAL_SITE = b"msite"
SITE_HEARTBEAT = b"jh"
PEERS = b"jp"
SHARED_VOLUMES = b"jv"
READ_LEASES = b"jl"
EXPORTS = b"je"
REPLICAS = b"jr"
MOVED_SNAPSHOTS = b"jm"
DIVERGED_COPIES = b"jd"
PURGES = b"jx"

AUDIT_STATE = b"maudit"
AUDIT_RECORDS = b"e"
AUDIT_ORDER = b"E"
AUDIT_HEADS = b"f"
AUDIT_SEGMENTS = b"G"

_U32 = struct.Struct(">I")
_U64 = struct.Struct(">Q")


def u32_key(table: bytes, number: int) -> bytes:
    """Returns `table` followed by a 32-bit number."""
    return table + _U32.pack(number)


def u64_key(table: bytes, number: int) -> bytes:
    """Returns `table` followed by a 64-bit number."""
    return table + _U64.pack(number)


def u64_of(key: bytes) -> int:
    """Returns the 64-bit number that follows a key's one-byte prefix."""
    return int.from_bytes(key[1:9], "big")


def u32_of(key: bytes) -> int:
    """Returns the 32-bit number that follows a key's one-byte prefix."""
    return int.from_bytes(key[1:5], "big")


def prompts_key(tenant_number: int, space_number: int = 0) -> bytes:
    """Returns the key of the prompt counts of a space, or for space 0 of its whole tenant."""
    if not space_number:
        return u32_key(TENANT_PROMPTS, tenant_number)
    return u32_key(SPACE_PROMPTS, tenant_number) + _U32.pack(space_number)


def space_name_key(tenant_number: int, name: str) -> bytes:
    """Returns the key of the row that maps a space's name, of up to 128 bytes, to its number."""
    return u32_key(SPACE_NAMES, tenant_number) + name.encode()
