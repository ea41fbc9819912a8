"""The rules of each feature level. No other module compares a level with a constant.

A member replays its Raft log from its last checkpoint, and must reach the state that it had. So a
rule keeps its level for as long as old logs must open. All members must agree on these levels.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import Any

from holdfast_kvstore.streams import settings
from holdfast_kvstore.upgrade import LEVEL_MIN
from holdfast_proto.command_pb2 import Command
from holdfast_proto.namespace_pb2 import WriteOperation

LEVEL_MAX = 11
"""The highest level that this build supports."""
RELEASES_REFUSED = ("", "0.3.0")
"""What the members that are older than 0.4.0 send as their version."""
_BEFORE_SERVING = ("bootstrap_cluster", "forget_member", "raise_level", "register_member")
_LEASES_AND_UNDELETE = frozenset(
    WriteOperation.Kind.Value(name)
    for name in ("ACQUIRE_LEASE", "EXTEND_LEASE", "RESUME_LEASE", "RELEASE_LEASE", "UNDELETE")
)
_NEW_TOPIC_SETTINGS = frozenset(("function_hold_ms", "table_mode", "table_schema_registry"))
_NEW_VOLUME_FIELDS = (
    "if_state",
    "if_position",
    "lifetime_ms",
    "expires_unmerged",
    "added_bytes",
    "added_files",
)
NEW_REPORT_FIELDS = ("error_rows", "error_example", "reparsed_at_ms", "activity")
"""The fields of a `TableReport` that need the rule `tracks_error_rows`."""


def _since(level: int) -> Any:
    return field(metadata={"level": level})


@dataclass(frozen=True, slots=True)
class Rules:
    """What the state machine does at one feature level. The first release ran at level 6."""

    keeps_holders: bool = _since(7)
    """See `state.topology.holders`. Also, every JoinNode raises the epoch."""
    audits_commands: bool = _since(8)

    adds_fitted_spaces: bool = _since(9)
    archives_audit: bool = _since(9)
    checks_group_members: bool = _since(9)
    confines_links: bool = _since(9)
    grants_subtree_leases: bool = _since(9)
    guards_replicas: bool = _since(9)
    """A site keeps a replica that is newer than its restored home."""
    keeps_accounts: bool = _since(9)
    keeps_only_result: bool = _since(9)
    """A session with one open command stores only that command's result."""
    notes_restores: bool = _since(9)
    """A volume stores when it was rolled back, and a partition the offsets that were skipped."""
    pages_extents: bool = _since(9)
    restricts_keys: bool = _since(9)
    """An access key cannot raise quotas or lower audit levels, and is remembered when it ends."""
    tracks_moves: bool = _since(9)
    """See `holdfast_kvstore.namespace.editor.Editor.tracks_moves`."""
    trims_long_batches: bool = _since(9)

    serves: bool = _since(LEVEL_MIN)
    charges_groups: bool = _since(10)
    """Only its tenant's account limits a consumer group, and its offsets can expire."""
    checks_pipelines: bool = _since(10)
    """A record batch cannot overtake its producer's failed first batch."""
    detects_rollbacks: bool = _since(10)
    """The state keeps the history of terms, and a recovery adopts pools and approves orphans."""
    has_site_identities: bool = _since(10)
    """Sites have identities, confirm purges, count revisions, and resume replication."""
    notes_births: bool = _since(10)
    """A backup holds no later copy of a slice, and a pool stops counting deleted slices early."""
    supports_merges: bool = _since(10)
    """A clone stores its base, and a layer the paths to its changes."""
    takes_link_limits: bool = _since(10)
    tracks_inodes: bool = _since(10)
    """See `holdfast_kvstore.namespace.editor.Editor.tracks_inodes`."""

    adds_spaces_at_restore: bool = _since(11)
    """A restore raises the level without RaiseLevel, so it adds the fitted spaces itself."""
    checks_ranges: bool = _since(11)
    """An update can depend on the ranges that it writes, instead of on the whole file."""
    expires_clones: bool = _since(11)
    """A clone stores when it was mounted, and how often it was cloned."""
    holds_for_functions: bool = _since(11)
    """Functions hold back their topics' retention, and their triggers order the events of trees."""
    keeps_modes: bool = _since(11)
    """A file that replaces another keeps its mode and owner."""
    limits_groups: bool = _since(11)
    """A key that names only groups covers only topics. One that only reads needs to name groups."""
    notes_backup_disks: bool = _since(11)
    recalls_old_disks: bool = _since(11)
    """A node that returns with a disk that it had replaced becomes a holder of every group."""
    refuses_vain_changes: bool = _since(11)
    """Refuses to change an object behind a symbolic link, or to copy from an unfinished import."""
    reserves_layers: bool = _since(11)
    """Clones cannot use up their origin's layers, nor take over the index of its line."""
    revokes_tickets: bool = _since(11)
    """Data nodes learn of revoked keys, and keys and triggers store the API key that made them."""
    settles_merges: bool = _since(11)
    """A merge follows moves, keeps units whole, and asks its client about content. A base keeps its
    data, and follows rollbacks."""
    takes_checkpoints: bool = _since(11)
    """See `commands.volumes.checkpoints`."""
    tracks_error_rows: bool = _since(11)
    """Claims and reports of topics' tables have their new fields, and a report leaves a table
    queued that has become due during its pass."""

    def knows(self, kind: int) -> bool:
        """Returns whether a kind of file operation exists at this level."""
        return self.grants_subtree_leases or kind not in _LEASES_AND_UNDELETE


RULES = tuple(
    Rules(*(level >= rule.metadata["level"] for rule in fields(Rules)))
    for level in range(LEVEL_MAX + 1)
)
"""The rules by feature level. Level 0 is a store before its bootstrap."""


def is_supported(level: int) -> bool:
    """Returns whether this build knows the rules of a level."""
    return level <= LEVEL_MAX


def is_too_old(level_max: int) -> bool:
    """Returns whether a member that supports levels up to this one is older than 0.4.0."""
    return level_max < LEVEL_MIN


def is_own_level(level_max: int) -> bool:
    """Returns whether a member supports the same levels as this build."""
    return level_max == LEVEL_MAX


def level_of(command: Command) -> int:
    """Returns the feature level from which `command` may be logged, for its field `version`.

    The level protects members of 0.4.0, which stop at a command that they do not know.
    """
    name = command.WhichOneof("operation")
    if name in _BEFORE_SERVING:
        return 1
    if name in ("create_topic", "update_topic"):
        request = getattr(command, name).request
        given = settings.without_defaults(settings.given(request.settings))
        is_new = request.reparse_table or not _NEW_TOPIC_SETTINGS.isdisjoint(given)
    elif name == "claim_table":
        is_new = command.claim_table.is_new_writer
    elif name == "report_table":
        is_new = any(it.name in NEW_REPORT_FIELDS for it, _ in command.report_table.ListFields())
    elif name == "merge_volume":
        merge = command.merge_volume.request
        is_new = merge.HasField("options") or merge.HasField("input")
    elif name in ("clone_volume", "update_volume", "delete_volume", "rollback_volume"):
        fields_given = getattr(command, name).request.ListFields()
        is_new = any(it.name in _NEW_VOLUME_FIELDS for it, _ in fields_given)
    elif name == "recovery":
        is_new = command.recovery.accept or command.recovery.is_beside_metadata
    else:
        is_new = name == "count_prompts" or command.revoke_old_keys.stops_triggers
    return 11 if is_new else LEVEL_MIN
