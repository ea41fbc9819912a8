"""Limits of volumes and files. The state machine applies them, so they are equal on all members."""

PATH_BYTES_MAX = 1024
STORED_PATH_BYTES_MAX = 5120
"""A mount needs room for its prefix and for POSIX's longest path."""
TARGET_BYTES_MAX = 4095
"""The target of a symbolic link, through a mount."""
FILE_BYTES_MAX = 1 << 40
INLINE_BYTES_MAX = 1024
"""Files up to this size are stored in the metadata, without chunks."""
METADATA_BYTES_MAX = 8192
"""Names and values of one file's user metadata, together."""
XATTR_BYTES_MAX = 128 << 10
"""Names and values of one file's extended attributes, together."""
ETAG_CHARACTERS_MAX = 256
RANGES_MAX = 4096
"""Ranges of one update."""
RETURNED_EXTENTS_MAX = 256
"""The result of an update has the file's layout up to this size."""
SETTINGS_BYTES_MAX = 256 << 10
"""Properties and lifecycle rules of one volume, together."""
LIFECYCLE_RULES_MAX = 1000
EXTENTS_MAX = 32_768
"""Separately stored ranges of a file that is written as a whole, or of any below level 9."""
PAGED_EXTENTS_MAX = 300_000
"""Those of a file that is changed in place. Its whole layout must fit a message between sites."""
LINKS_MAX = 65_000
"""Hard links to one file."""
PARTS_MAX = 10_000
"""Parts of one multipart upload."""
UPLOAD_LIFE_MS = 7 * 86_400_000
"""An unfinished multipart upload is aborted after this time."""
VOLUMES_MAX = 100_000
"""Volumes of one tenant."""
SNAPSHOTS_MAX = 256
"""Snapshots of one volume."""
LAYERS_MAX = 512
"""Layers below one volume. Each snapshot or clone of a changed volume adds one."""
MERGED_CHANGES_MAX = 10_000
"""Changes of one merge."""
SELECTED_PATHS_MAX = 1000
"""Paths to which one diff or merge is limited."""
CHANGES_KEPT_DEFAULT = 100_000
CHANGES_KEPT_MAX = 100_000_000
PAGE_MAX = 1000
"""Entries in one page of a listing."""
BATCH_OPERATIONS_MAX = 512
SUBTREE_LEASE_MS = 3_000
"""The life of a read lease or a delegation without a renewal."""
LEASES_MAX = 4096
"""Read leases and delegations in one volume."""
LEASED_PREFIX_BYTES_MAX = 400
MOUNT_MEMORY_BYTES, MOUNT_MEMORY_BYTES_MIN = 1 << 30, 256 << 20
"""The default and the least that a mount can be limited to."""
GRANTED_INODES = 16_384
"""The inode numbers that come with each grant of a delegation."""
ACCESS_KEYS_MAX = 100_000
"""Access keys of one tenant."""
DERIVED_KEY_PERIOD_MS = 1_800_000
"""A derived key is reused for one such period, and expires at the end of the next."""
DERIVED_KEYS_MAX = 1_000
"""Derived from one access key in one period."""
