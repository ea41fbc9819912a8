"""Limits of volumes and files. The state machine applies them, so they are equal on all members."""

PATH_BYTES_MAX = 1024
STORED_PATH_BYTES_MAX = 5120
"""The limit of a stored path, which has room for a mount's prefix and POSIX's longest path."""
TARGET_BYTES_MAX = 4095
"""The size limit of a symbolic link's target."""
FILE_BYTES_MAX = 1 << 40
INLINE_BYTES_MAX = 1024
"""Files up to this size are stored in the metadata, without chunks."""
METADATA_BYTES_MAX = 8192
"""The total size limit of the names and values of one file's user metadata."""
XATTR_BYTES_MAX = 128 << 10
"""The total size limit of the names and values of one file's extended attributes."""
ETAG_CHARACTERS_MAX = 256
RANGES_MAX = 4096
"""The maximum number of ranges that one update writes."""
RETURNED_EXTENTS_MAX = 256
"""An update returns the file's layout only if it has at most this many file extents."""
SETTINGS_BYTES_MAX = 256 << 10
"""The total size limit of one volume's properties and lifecycle rules."""
LIFECYCLE_RULES_MAX = 1000
EXTENTS_MAX = 32_768
"""The extent limit of a file that is written as a whole, and of any file below feature level 9."""
PAGED_EXTENTS_MAX = 300_000
"""The extent limit of a file changed in place. Sites send all its extents in one message."""
LINKS_MAX = 65_000
"""The maximum number of hard links to one file."""
PARTS_MAX = 10_000
"""The maximum number of parts of one multipart upload."""
UPLOAD_LIFE_MS = 7 * 86_400_000
"""An unfinished multipart upload is aborted after this time."""
VOLUMES_MAX = 100_000
"""The maximum number of volumes of one tenant."""
SNAPSHOTS_MAX = 256
"""The maximum number of snapshots of one volume."""
CHECKPOINT_PREFIX = "checkpoint-"
"""What the name of a snapshot starts with, if a key without `manage` takes it of a clone."""
CHECKPOINTS_MAX = 64
"""The maximum number of such snapshots of one clone. The rest is left to the clone's owner."""
LAYERS_MAX = 512
"""The limit on the layers below one volume, up to feature level 10. Each snapshot or clone of a
changed volume adds one."""
CLONE_LAYERS_MAX = 4096
"""From level 11 on, a volume with this many layers cannot be cloned once it has changed."""
RESERVED_LAYERS = 4096
"""The further layers that snapshots, exports, replication and merges may add."""
MERGED_CHANGES_MAX = 250_000
"""The maximum number of changes in one merge."""
MERGED_TEXT_BYTES_MAX = 8 << 20
"""Larger files are not merged by lines, and the base of a clone does not keep their data."""
SEARCHED_CHANGES_MAX = 5000
"""Among more changes, a merge does not look for a text that was moved and written again."""
MERGE_INPUTS_MAX = 256
"""The maximum number of exclusions and answers in one step of a merge."""
SELECTED_PATHS_MAX = 1000
"""The maximum number of paths that one diff or merge can select."""
CHANGES_KEPT_DEFAULT = 100_000
CHANGES_KEPT_MAX = 100_000_000
PAGE_MAX = 1000
"""The maximum number of entries in one page of a listing."""
BATCH_OPERATIONS_MAX = 512
SUBTREE_LEASE_MS = 3_000
"""How long a mount's subtree lease lasts without a renewal."""
LEASES_MAX = 4096
"""The maximum number of subtree leases in one volume."""
LEASED_PREFIX_BYTES_MAX = 400
MOUNT_MEMORY_BYTES, MOUNT_MEMORY_BYTES_MIN = 1 << 30, 256 << 20
"""The default and the minimum of a mount's memory limit."""
GRANTED_INODES = 16_384
"""How many inode numbers a mount receives with each grant of a delegation."""
ACCESS_KEYS_MAX = 100_000
"""The maximum number of access keys of one tenant."""
DERIVED_READS_MAX, DERIVED_READ_CHARACTERS_MAX = 1000, 128_000
"""The most paths outside its prefix that a derived key can name, and their total length."""
DERIVED_KEY_PERIOD_MS = 1_800_000
"""Time is divided into periods of this length. A key that is derived from an access key in one
period expires at the end of the next."""
DERIVED_KEYS_MAX = 1_000
"""The maximum number of keys that are derived from one access key in one period."""
