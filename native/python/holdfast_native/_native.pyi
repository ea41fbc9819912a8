"""Types of the compiled module. One section per native crate; shared errors first."""

import os
from collections.abc import Callable, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address
from typing import Any, Final, Literal, Self, TypeAlias, final

from typing_extensions import Buffer

class NativeError(Exception):
    """Root of every error that the native module raises."""

# --------------------------------------------------------------------------- raft
#
# The Raft core is pure: `RaftCore` does no I/O, reads no clock and draws no randomness that the
# host did not seed. `RaftLog` (disk) and `RaftMemoryLog` (in memory, for simulation) persist.
# One turn of the host's loop, on one thread:
#
#     effects = core.ready()
#     while effects is not None:
#         send(effects.messages)                  # may go out before anything is persisted
#         install(effects.snapshot)               # state machine first, if there is one
#         log.persist(effects)                    # one write batch, one sync for all proposals
#         send(effects.messages_after_persist)    # never before the line above returned
#         core.advance(effects.number)
#         apply(effects.committed)                # configuration entries: also
#                                                 # core.apply_configuration_change(entry.index)
#         core.advance_apply(last_applied_index)
#         effects = core.ready()
#
# Between `ready()` returning effects and `advance()` no other input may be given: queue it. That
# queue is the group commit: what gathers during one sync goes into the next batch.

class RaftError(NativeError):
    """A `RaftCore` call was refused; the message says why and what to do."""

class NotLeaderError(RaftError):
    """Only the leader can do this. `leader` is its id, or None while nobody is known to lead."""

    leader: int | None

class LeaderNotReadyError(RaftError):
    """The new leader has committed nothing in its term yet; retry after a few ticks."""

class ProposalDroppedError(RaftError):
    """The proposal was not appended (uncommitted bytes at their limit, or leadership is being
    handed over). It has no effect and may be retried."""

class EntryTooLargeError(RaftError):
    """The entry is larger than the log takes. It has no effect."""

class ConfigurationChangeError(RaftError):
    """The membership change would leave no voter, or is invalid for the members it names."""

class ConfigurationChangePendingError(ConfigurationChangeError):
    """Another membership change is not applied yet; retry when it is."""

class RemovesLeaderError(ConfigurationChangeError):
    """The change would remove or demote the leader itself: transfer leadership first."""

class RaftMessageError(RaftError):
    """The bytes are not a Raft message, or the message is local-only or for another member."""

class MemberOutdatedError(RaftError):
    """This member acknowledged entries that its log no longer holds (a wiped or replaced disk).
    Remove it from the cluster and let it join under a new id."""

class RaftStateError(RaftError):
    """The recovered state contradicts itself, or calls came in an impossible order."""

class RaftStoppedError(RaftError):
    """An assertion of the protocol failed; every further call raises this. Restart the member from
    its log."""

class RaftLogError(NativeError):
    """The log could not do what was asked; the message names the directory and the cause."""

class RaftLogCorruptError(RaftLogError):
    """Synced records are missing or unreadable. Do not start from this directory: remove the
    member and let it join again."""

class RaftLogInUseError(RaftLogError):
    """Another process holds the directory."""

class RaftLogSyncError(RaftLogError):
    """A sync failed, so that what is on disk is unknown; every further call raises this. Restart the
    process and recover."""

class RaftLogClosedError(RaftLogError):
    """The log was closed."""

@final
class RaftConfig:
    """Settings of one member; `election_ticks`, `heartbeat_ticks` must agree between members.

    Raises `ValueError` when a value is out of its range.
    """

    def __new__(
        cls, member_id: int, *, election_ticks: int = 10, heartbeat_ticks: int = 1
    ) -> RaftConfig: ...
    @property
    def member_id(self) -> int:
        """The member's id. It is nonzero, unique, and never reused with another disk."""
    @property
    def election_ticks(self) -> int:
        """The base election timeout in ticks. Each timeout is drawn from [this, 2 * this)."""
    @property
    def heartbeat_ticks(self) -> int:
        """Ticks between a leader's heartbeats; less than `election_ticks`."""

@final
class RaftConfiguration:
    """The voters and learners of a Raft group. It is immutable and compares by value."""

    def __new__(
        cls,
        voters: Sequence[int],
        learners: Sequence[int] = ...,
        voters_outgoing: Sequence[int] = ...,
        learners_next: Sequence[int] = ...,
        auto_leave: bool = False,
    ) -> RaftConfiguration: ...
    @staticmethod
    def decode(data: bytes) -> RaftConfiguration:
        """Decodes the protobuf bytes from `encode()`. Raises `RaftMessageError`."""
    def encode(self) -> bytes:
        """A protobuf ConfState, equal for equal configurations."""
    @property
    def voters(self) -> tuple[int, ...]:
        """The sorted ids of the voters."""
    @property
    def learners(self) -> tuple[int, ...]:
        """The sorted ids of the learners."""
    @property
    def voters_outgoing(self) -> tuple[int, ...]:
        """The sorted ids of the old voters in a joint configuration, and otherwise empty."""
    @property
    def learners_next(self) -> tuple[int, ...]:
        """Sorted ids that become learners when the joint configuration is left."""
    @property
    def auto_leave(self) -> bool:
        """Whether the leader leaves the joint configuration automatically."""
    @property
    def joint(self) -> bool:
        """Whether a change is in progress, so that both old and new voters must agree."""
    def __eq__(self, other: object, /) -> bool: ...
    def __hash__(self) -> int: ...

@final
class RaftRecovered:
    """The contents of a log after a restart, from which a `RaftCore` is created."""

    def __new__(
        cls,
        hard_state: bytes,
        configuration: RaftConfiguration,
        snapshot_index: int,
        snapshot_term: int,
        entries: Sequence[tuple[int, int, bytes]],
    ) -> RaftRecovered: ...
    @staticmethod
    def bootstrap(voters: Sequence[int]) -> RaftRecovered:
        """A new cluster's first state: index 1, term 1, committed, with these voters and no entry.
        Every founding member starts from the same one; a member that joins later starts from
        `RaftRecovered.empty()` and is sent a snapshot."""
    @staticmethod
    def empty() -> RaftRecovered:
        """Returns the state of a new member that waits to be added by a leader."""
    @property
    def hard_state(self) -> bytes:
        """Term, vote, commit (protobuf HardState); empty when never written."""
    @property
    def configuration(self) -> RaftConfiguration:
        """The configuration in force at `snapshot_index`."""
    @property
    def snapshot_index(self) -> int:
        """The last index that is compacted away; 0 in an empty log, 1 in a bootstrapped one."""
    @property
    def snapshot_term(self) -> int:
        """Term of the entry at `snapshot_index`."""
    @property
    def entries(self) -> list[tuple[int, int, bytes]]:
        """(index, term, protobuf Entry), contiguous from `snapshot_index + 1`."""
    @property
    def first_index(self) -> int:
        """`snapshot_index + 1`."""
    @property
    def last_index(self) -> int:
        """Index of the last entry, or `snapshot_index` without entries."""
    @property
    def term(self) -> int:
        """Term in the hard state."""
    @property
    def commit(self) -> int:
        """Committed index in the hard state; may lag what was applied."""
    @property
    def is_empty(self) -> bool:
        """Whether the member has neither been bootstrapped nor joined a cluster."""

@final
class RaftMessage:
    """One message between members; `data` is what goes over the wire (protobuf)."""

    @staticmethod
    def parse(data: bytes) -> RaftMessage:
        """Reads the envelope of received bytes. Raises `RaftMessageError`.

        A host fetches the state machine's copy that `snapshot_data` describes BEFORE it gives a
        snapshot message to `RaftCore.step`, so that installing it takes no time."""
    @property
    def sender(self) -> int:
        """The sender's id. For a forwarded read_index, it is the member that first asked."""
    @property
    def to(self) -> int: ...
    @property
    def term(self) -> int: ...
    @property
    def kind(self) -> str:
        """append, append_response, heartbeat, heartbeat_response, vote, vote_response, pre_vote,
        pre_vote_response, snapshot, read_index, read_index_response, timeout_now, ..."""
    @property
    def snapshot_index(self) -> int | None:
        """Index of the snapshot for kind snapshot. After sending one the host MUST call
        `report_snapshot(to, ok)`: until then nothing else is sent to that member."""
    @property
    def snapshot_data(self) -> bytes | None:
        """The descriptor given to `provide_snapshot`, for kind snapshot."""
    @property
    def data(self) -> bytes: ...

@final
class RaftEntry:
    """One committed entry."""

    @property
    def index(self) -> int: ...
    @property
    def term(self) -> int: ...
    @property
    def kind(self) -> Literal["normal", "configuration"]:
        """An entry of kind configuration must be given to `apply_configuration_change`."""
    @property
    def context(self) -> bytes:
        """The context given to `propose`. It is empty in the entry that a new leader appends."""
    @property
    def data(self) -> bytes:
        """The data given to `propose`. A normal entry with neither data nor context is a new
        leader's no-op, which changes only the applied index."""

@final
class RaftSnapshot:
    """A snapshot to install. `data` says where to find the state machine's content."""

    @property
    def index(self) -> int: ...
    @property
    def term(self) -> int: ...
    @property
    def configuration(self) -> RaftConfiguration: ...
    @property
    def data(self) -> bytes:
        """The small, opaque descriptor that the leader gave to `provide_snapshot`."""

@final
class RaftSoftState:
    """A member's role, and the leader that it knows of. It is never persisted."""

    @property
    def role(self) -> Literal["follower", "pre_candidate", "candidate", "leader"]: ...
    @property
    def leader(self) -> int | None: ...

@final
class RaftEffects:
    """One batch of work for the host, which then calls `RaftCore.advance(number)`."""

    @property
    def number(self) -> int:
        """The number of this batch, to pass to `RaftCore.advance`."""
    @property
    def hard_state(self) -> bytes | None:
        """The hard state to persist together with `entries`, or None if it is unchanged."""
    @property
    def entries(self) -> list[tuple[int, int, bytes]]:
        """(index, term, protobuf Entry) to append. An index already in the log replaces that entry
        and everything after it."""
    @property
    def entry_count(self) -> int:
        """len(entries) without building the list."""
    @property
    def must_sync(self) -> bool:
        """Whether persisting must reach the disk before `messages_after_persist` and `advance`.
        False when only the commit index moved."""
    @property
    def snapshot(self) -> RaftSnapshot | None:
        """To install BEFORE `entries`; it replaces the whole log and supersedes every committed entry
        handed out earlier and not yet applied. Order: install the state machine durably, then
        `log.persist`.

        The state machine keeps (index, term, configuration) with its content, in one transaction:
        after a crash between the two, its applied index is that index while `recovered.last_index`
        is lower, and the host calls `log.install_snapshot` with the three, and `recovered()` again,
        before it makes a `RaftCore`. A state machine that is ahead of the log at any other index
        means that the log lost synced entries."""
    @property
    def messages(self) -> list[RaftMessage]:
        """A leader's messages that may be sent before persisting, so disks work in parallel."""
    @property
    def messages_after_persist(self) -> list[RaftMessage]:
        """Messages that must be sent only after `hard_state` and `entries` are persisted. If a
        crash loses state that one has promised, two leaders can be elected or a commit lost."""
    @property
    def committed(self) -> list[RaftEntry]:
        """The entries to apply, in order and once each. They are persisted here and on a quorum."""
    @property
    def read_states(self) -> list[tuple[bytes, int]]:
        """(context of `read_index`, index): the read may be served once `index` is applied."""
    @property
    def soft_state(self) -> RaftSoftState | None:
        """The role and leader, if they changed. After a loss of leadership, the outcome of
        uncommitted proposals is unknown: they may still commit."""
    @property
    def snapshot_wanted(self) -> list[tuple[int, int]]:
        """(member id, index) for each member that needs compacted entries. The request repeats
        until `provide_snapshot` is called with that index or a later one."""

@final
class RaftProgress:
    """A member's replication progress, as its leader sees it."""

    @property
    def member_id(self) -> int: ...
    @property
    def matched(self) -> int:
        """The highest index that the member is known to have persisted."""
    @property
    def state(self) -> Literal["probe", "replicate", "snapshot"]: ...
    @property
    def recently_active(self) -> bool:
        """Whether the member has responded within the last election timeout."""
    @property
    def learner(self) -> bool: ...

@final
class RaftStatus:
    """The status of a member at one moment."""

    @property
    def member_id(self) -> int: ...
    @property
    def role(self) -> Literal["follower", "pre_candidate", "candidate", "leader"]: ...
    @property
    def leader(self) -> int | None: ...
    @property
    def term(self) -> int: ...
    @property
    def commit(self) -> int: ...
    @property
    def applied(self) -> int: ...
    @property
    def first_index(self) -> int:
        """Lowest index still in the in-memory window."""
    @property
    def last_index(self) -> int: ...
    @property
    def election_timeout_ticks(self) -> int: ...
    @property
    def configuration(self) -> RaftConfiguration: ...
    @property
    def progress(self) -> list[RaftProgress]:
        """The progress of every member, ordered by id. It is empty unless this is the leader."""

@final
class RaftCompaction:
    """The start of the log after a compaction, to pass to `RaftLog.compact_to`."""

    @property
    def index(self) -> int: ...
    @property
    def term(self) -> int: ...
    @property
    def configuration(self) -> RaftConfiguration: ...

@final
class RaftCore:
    """One member's Raft state machine (tikv raft; pre-vote and check-quorum on). Pure.

    Same construction and same inputs in the same order give the same effects. Every input raises
    `RaftStateError` while effects wait for `advance`, and `RaftStoppedError` after a failed
    assertion; `configuration`, `status` and the properties always work.
    """

    def __new__(
        cls, config: RaftConfig, recovered: RaftRecovered, *, applied: int, seed: int
    ) -> RaftCore:
        """Creates a member from its log. Raises `RaftStateError` if `applied` contradicts the log.

        Args:
            applied: The index up to which the state machine is durable. It is at least
                `recovered.snapshot_index`. The configuration at it is computed from the log.
            seed: A u64 from which election timeouts and read contexts are derived. It must differ
                between members, and between two starts of one member."""
    def tick(self) -> None:
        """Advances the logical clock by one tick."""
    def step(self, message: bytes) -> None:
        """Handles another member's message. Raises `RaftMessageError`, `MemberOutdatedError`."""
    def step_leased(self, message: bytes) -> None:
        """Like `step`, for a leader that holds the leader lease. It answers a follower's read index
        request without asking a quorum."""
    def propose(self, context: bytes, data: bytes) -> tuple[int, int]:
        """Appends one entry on the leader; returns its (index, term). It is committed when an
        entry of that index AND term is in `committed`; another term at that index means it was
        lost. Raises `NotLeaderError`, `ProposalDroppedError`."""
    def propose_configuration_change(
        self,
        changes: Sequence[tuple[Literal["add_voter", "add_learner", "remove"], int]],
        *,
        context: bytes = ...,
        joint: bool = False,
    ) -> tuple[int, int]:
        """Several changes, or `joint=True`, go through joint consensus, which the leader leaves by
        itself. Adding a learner as voter promotes it. Returns (index, term) like `propose`.
        Raises `NotLeaderError`, `ConfigurationChangeError`, `ProposalDroppedError`."""
    def apply_configuration_change(self, index: int) -> RaftConfiguration:
        """Must be called once for each committed entry of kind configuration, in order, when the
        host applies it. Returns the configuration now in force."""
    def read_index(self, context: bytes) -> None:
        """Asks for a linearizable read point; works on followers too. The answer comes in
        `read_states` with this context, or never (lost message, leader change): the host has a
        deadline and asks again. Raises `NotLeaderError` (no leader known), `LeaderNotReadyError`."""
    def transfer_leader(self, member_id: int) -> None:
        """Starts handing leadership over; given up after one election timeout. Proposals are
        dropped meanwhile. Raises `NotLeaderError`, `ConfigurationChangeError` for a non-voter."""
    def campaign(self) -> None:
        """Starts an election now (with pre-vote)."""
    def report_unreachable(self, member_id: int) -> None:
        """A message to that member was not delivered; the leader probes it again."""
    def report_snapshot(self, member_id: int, ok: bool) -> None:
        """Reports whether a snapshot message reached the member."""
    def provide_snapshot(self, index: int, data: bytes) -> None:
        """Offers a snapshot of the state machine as of `index` (compacted < `index` <= applied is
        the useful range; the compaction point itself is accepted). `data` is a small descriptor:
        where the receiver fetches the real copy. Raises `RaftStateError` outside the range,
        `ValueError` if `data` is longer than 64 KiB."""
    def compact(self, index: int) -> RaftCompaction:
        """Forgets entries up to and including `index` (<= applied). The state machine must be
        synced at `index` or later. Members that need them get a snapshot. An index already
        compacted changes nothing. Raises `RaftStateError` beyond applied."""
    def ready(self) -> RaftEffects | None:
        """Returns the next batch of work, or None if there is none."""
    def advance(self, number: int) -> None:
        """Reports that the effects with this number are persisted and their messages sent."""
    def advance_apply(self, index: int) -> None:
        """Reports that everything up to `index` is applied. Raises `RaftStateError` if that skips a
        configuration entry, or exceeds the entries that were handed out."""
    def configuration(self) -> RaftConfiguration:
        """Returns the configuration in force at the applied index."""
    def status(self) -> RaftStatus: ...
    @property
    def is_leader(self) -> bool: ...
    @property
    def leader(self) -> int | None: ...
    @property
    def term(self) -> int: ...
    @property
    def applied(self) -> int: ...

@final
class RaftLog:
    """One member's durable log in raft-engine. Calls release the GIL and are serialised.

    A record that was torn by a crash at the end of the log is dropped at open: it was never
    acknowledged. Everything that a synced `persist` or `append` returned from is recovered.
    """

    @staticmethod
    def open(directory: str | os.PathLike[str], *, key: EncryptionKey | None = None) -> RaftLog:
        """Opens or creates a log. `key` encrypts the entries. Raises `RaftLogCorruptError`,
        `RaftLogInUseError`, `RaftLogError`."""
    def recovered(self) -> RaftRecovered:
        """Reads the whole log from disk. Call it once, at start-up."""
    def bootstrap(self, voters: Sequence[int]) -> None:
        """Writes `RaftRecovered.bootstrap(voters)`, synced. Raises `RaftLogError` unless empty."""
    def persist(self, effects: RaftEffects) -> None:
        """Snapshot, hard state and entries of one `RaftEffects` in one write batch, synced if
        `must_sync`. Raises `RaftLogError` (nothing of the batch counts, it may be retried);
        after `RaftLogSyncError` the process must restart."""
    def append(
        self, hard_state: bytes | None, entries: Sequence[tuple[int, int, bytes]], sync: bool
    ) -> None:
        """Like `persist`, with explicit arguments. The entries must leave no gap in the log."""
    def install_snapshot(self, index: int, term: int, configuration: RaftConfiguration) -> None:
        """Replaces the whole log with a snapshot's position, raises the hard state to it, and
        syncs. It is for restarting after the crash that `RaftEffects.snapshot` describes; normally
        `persist` does this."""
    def compact_to(self, compaction: RaftCompaction) -> None:
        """Drops entries up to and including its index, synced, and log files nobody needs any
        more. An index already compacted changes nothing."""
    def close(self) -> None:
        """Syncs and closes; further calls raise `RaftLogClosedError`. Closing twice is fine."""
    @property
    def bytes_on_disk(self) -> int: ...
    @property
    def sync_count(self) -> int:
        """The number of syncs since the log was opened."""
    @property
    def last_index(self) -> int: ...

@final
class RaftMemoryLog:
    """An in-memory log with the interface of `RaftLog`, for simulations."""

    def __new__(cls) -> RaftMemoryLog: ...
    def crash(self, unsynced_kept: int = 0) -> None:
        """Simulates a power loss, which keeps the synced state and the first `unsynced_kept` writes
        after it. The log is open afterwards, even if it was closed."""
    def recovered(self) -> RaftRecovered: ...
    def bootstrap(self, voters: Sequence[int]) -> None: ...
    def persist(self, effects: RaftEffects) -> None: ...
    def append(
        self, hard_state: bytes | None, entries: Sequence[tuple[int, int, bytes]], sync: bool
    ) -> None: ...
    def install_snapshot(self, index: int, term: int, configuration: RaftConfiguration) -> None: ...
    def compact_to(self, compaction: RaftCompaction) -> None: ...
    def close(self) -> None: ...
    @property
    def bytes_on_disk(self) -> int:
        """Bytes held in memory."""
    @property
    def sync_count(self) -> int: ...
    @property
    def last_index(self) -> int: ...

# --- rows of the metadata store ------------------------------------------------------------------

@final
class RowCache:
    """The verified rows that the store's writer has read or changed. For one thread."""

    def __new__(cls) -> RowCache: ...
    def begin(
        self, find: Callable[[bytes], bytes | tuple[bytes, bytes]], cursor: object | None
    ) -> None:
        """Starts a transaction. `find` returns a value, or the two keys that enclose an absent one.

        With an LMDB `cursor` on plain values, `find` is called only if a row seems damaged."""

    def end(self) -> None:
        """Ends the transaction and keeps the rows. Call `clear` unless it has committed."""

    def get(self, key: bytes, /) -> bytes | None: ...
    def put(self, key: bytes, value: bytes | None = None, /) -> bytes | None:
        """Sets or removes a row, and returns its previous value."""

    @property
    def change_count(self) -> int: ...
    def undo(self, kept: int) -> None:
        """Reverses all but the first `kept` changes of the transaction."""

    def take_unstored(
        self, changes: dict[bytes, bytes | None]
    ) -> tuple[list[tuple[bytes, bytes, bytes | None]], list[bytes], list[bytes]] | None:
        """Returns what the caller must now store, or None, and adds it to `changes`.

        That is each stored row that changes with its old and new value, then the sorted keys of
        the new rows, and their values."""

    def limit(self, rows_max: int, bytes_max: int) -> None:
        """Clears the cache if it has more than `rows_max` rows or `bytes_max` bytes of values."""

    def clear(self) -> None:
        """Forgets all rows. Every change must already have been taken by `take_unstored`."""

def encode_rows(
    keys: list[bytes], values: list[bytes], stored: list[bytes], uncounted: Sequence[bytes]
) -> tuple[list[bytes], int, int]:
    """Returns each of `stored` with its checksums, their sum, and the sum of the fingerprints of
    `values`, both modulo 2**64. Keys that start with one of `uncounted` have no fingerprint."""

# --- client ------------------------------------------------------------------------------------

class ClientError(NativeError):
    """The client rejected a call. A failure of a single key is a status, never an error."""

class ClosedError(ClientError):
    """The client or the region is closed."""

class SegmentsError(ClientError):
    """Segments do not fit their regions, or the call."""

class InFlightError(ClientError):
    """Too many calls or bytes are in flight; wait for earlier calls."""

class ForkedError(ClientError):
    """The client belongs to the process that this one was forked from."""

@final
class KeyStatus:
    """Per-key results, as small integers (crate `wire`, `KeyStatus`)."""

    MISS: Final[int]
    HIT: Final[int]
    STORED: Final[int]
    PRESENT: Final[int]
    BUSY: Final[int]
    REFUSED: Final[int]
    UNKNOWN: Final[int]
    CORRUPT: Final[int]
    NOT_OWNER: Final[int]
    TIMED_OUT: Final[int]
    UNREACHABLE: Final[int]
    CANCELLED: Final[int]
    FULL: Final[int]

@final
class Region:
    """Memory of this process that blocks are read from and written to; holds its buffer."""

    def __new__(cls, buffer: Buffer, *, descriptor: int = -1, descriptor_offset: int = 0) -> Region:
        """Wraps a C-contiguous buffer. `descriptor` is its backing file, for shared memory."""
    @staticmethod
    def from_address(address: int, nbytes: int, owner: object, readonly: bool) -> Region:
        """Memory that `owner` keeps alive (DLPack, `__array_interface__`)."""
    @staticmethod
    def on_device(address: int, nbytes: int, owner: object, readonly: bool = False) -> Region:
        """Memory of a GPU that `owner` keeps alive. Its blocks move by RDMA or are unreachable."""
    def mark_transient(self) -> None:
        """Marks the region as used for one call only, so that it is never registered for RDMA."""
    @property
    def address(self) -> int: ...
    @property
    def nbytes(self) -> int: ...
    @property
    def readonly(self) -> bool: ...
    @property
    def closed(self) -> bool: ...
    @property
    def pinning(self) -> bool:
        """Whether an RDMA device is registering the region, which counts as a use."""
    def close(self, deadline_ms: int) -> bool:
        """Waits until the region is unused and releases its buffer. Returns False on timeout."""

@final
class Segments:
    """Where the bytes of each block of a batch lie.

    Block i is the concatenation, over the planes in order and r in range(runs), of the bytes
    [base + indices[i] * block_stride + r * run_stride, + run_bytes) of the plane's region.
    """

    def __new__(
        cls,
        planes: Sequence[tuple[Region, int, int, int, int, int]],
        indices: Buffer,
    ) -> Segments:
        """Creates the layout. Raises SegmentsError if anything is out of bounds.

        Args:
            planes: (region, base, block_stride, runs, run_stride, run_bytes), sizes in bytes.
            indices: A C-contiguous int64 array with the index of each block."""
    @staticmethod
    def plain(
        region: Region, block_bytes: object, indices: object, offset_bytes: object
    ) -> Segments | None:
        """Contiguous blocks of one open region, with indices in a list, tuple, range or int64
        array. None for any other input, and for indices outside the region."""
    @property
    def blocks(self) -> int: ...
    @property
    def block_bytes(self) -> int: ...
    def acquire(self) -> None:
        """Marks the regions as in use, like an operation. Raises ClientError if one is closed."""
    def release(self) -> None:
        """Ends one use that `acquire` began."""
    def copy_from(self, first_block: int, source: Buffer) -> None:
        """Copies whole blocks, back to back in the C-contiguous `source`, into the blocks from
        `first_block` on, without the GIL. Raises SegmentsError if they do not fit or the memory is
        read-only or on a device, and ClientError if a region is closed."""
    def device_checksums(self) -> list[int]:
        """Returns the CRC-32Cs that the caller must verify after a get into GPU memory."""
    def set_device_checksums(self, checksums: Sequence[int]) -> None:
        """Sets each block's CRC-32C before a put from GPU memory. Raises SegmentsError."""

_Keys: TypeAlias = Buffer | Sequence[bytes]
"""Opaque keys: a C-contiguous uint8[n, key_bytes] array (fast), or a sequence of bytes."""

@final
class Operation:
    """A batched call that is in flight or has completed."""

    @property
    def token(self) -> int: ...
    @property
    def done(self) -> bool: ...
    def wait(self, timeout_ms: int) -> bool:
        """Drives the I/O until the call is done or the timeout expires. Signals interrupt it."""
    def cancel(self) -> None:
        """Cancels the call. Once this returns, nothing accesses the call's memory."""
    def notify(self) -> bool:
        """Requests a completion event on `Client.event_fd`. Returns False if already complete."""
    def finish(self, deadline_ms: int) -> _Outcome:
        """Waits for the call until shortly after its deadline, and returns its outcome. Cancels the
        call if it is still in flight by then, or if a signal handler raises."""
    def outcome(self) -> _Outcome:
        """Returns the call's outcome. Raises ClientError if it is not done."""

_Outcome: TypeAlias = (
    tuple[bytes, dict[str, int]]
    | tuple[bytes, dict[str, int], list[tuple[int, int, int, int, int, bool, int]]]
    | tuple[bytes, dict[str, int], list[bytes]]
)
"""One `KeyStatus` per key, and the number of unserved keys by reason: 'absent', 'busy', 'refused',
'unknown', 'corrupt', 'not_owner', 'timed_out', 'node_down', 'cancelled' or 'full'. 'copy_lost'
counts keys that a put stored on too few nodes. A stat adds (node, crc, write_id, position_class,
touches, pinned, age_ms) for each key, with node 0 if the block is absent. A pin reports 'full' as
'retention_limit'. A call on retentions has a status for each node, and adds their answers."""

@final
class OperationKind:
    """What a call does with its keys, as small integers."""

    EXISTS: Final[int]
    GET: Final[int]
    PUT: Final[int]
    DELETE: Final[int]
    PIN: Final[int]
    STAT: Final[int]
    RETENTIONS: Final[int]

@final
class Client:
    """The client of the data nodes. It routes batched calls by the cluster map, under deadlines.

    A waiting thread drives the I/O, and a background thread drives operations without a waiter.
    Threads can share a client. After a fork, every call raises ForkedError."""

    def __new__(
        cls,
        *,
        cluster: bytes,
        client: bytes,
        lanes: int = 2,
        spin_us: int | None = None,
        operations_max: int = 4096,
        bytes_in_flight_max: int = 4 << 30,
        rdma_window_bytes: int = 32 << 20,
        spare_chunks: int = 1,
        connect_timeout_ms: int = 1000,
        retry_backoff_ms_min: int = 50,
        retry_backoff_ms_max: int = 2000,
        boot_id: str = "",
        transport: str = "auto",
        rdma: bool = False,
        near_subnets: Sequence[Sequence[tuple[IPv4Address | IPv6Address, int]]] | None = None,
    ) -> Client:
        """Creates a client from the fields of `ClientConfig` in the crate `client`.

        `cluster` and `client` are ids of 16 bytes, and `lanes` is the connections per node.
        `transport` is 'tcp', 'shm', 'rdma' or 'auto', which uses shared memory where a node has
        this `boot_id`. Set `rdma` if an `RdmaLink` will serve the client. A node's addresses in the
        earliest tier of `near_subnets` carry its payload. Raises ValueError for a bad setting."""
    def set_tenant_ticket(self, ticket: bytes) -> None: ...
    def set_node_ca(self, authorities: bytes) -> None:
        """Replaces the PEM certificates that verify `tls://` nodes. Raises ValueError."""
    def bind_space(
        self,
        *,
        tenant: int,
        space: int,
        block_bytes: int,
        copies: int,
        ticket: bytes,
        data: int = 1,
        parity: int = 0,
        write_quorum: int = 0,
    ) -> None:
        """Makes a space usable, or renews its ticket, on all present and later connections.

        Blocks are replicated on `copies` nodes, or erasure-coded into `data` and `parity` shards if
        `parity` is set. With `write_quorum`, the space is durable, and a put succeeds once that
        many nodes have synced their part. Raises ValueError for an invalid scheme."""
    def set_map(
        self,
        *,
        epoch: int,
        group_count: int,
        width: int,
        owners: Buffer,
        previous: Buffer,
        nodes: Sequence[tuple[int, int, str, str, str, bool]],
    ) -> None:
        """Installs a map; an older epoch than the present one is ignored.

        `owners`, `previous`: int32[group_count, width], indices into `nodes`, -1 for none.
        `nodes`: (id, incarnation, tcp address, unix path or '', boot id, is up).
        """
    @property
    def epoch(self) -> int: ...
    @property
    def stale(self) -> bool:
        """True once a node has answered with a newer epoch than the map's, or refused an owner."""
    def start(
        self,
        kind: int,
        space: int,
        keys: _Keys,
        segments: Segments | None,
        argument: int,
        deadline_ms: int,
        notify: bool,
        name: bytes | None = None,
    ) -> Operation:
        """Starts a call of an `OperationKind`. Only gets and puts take `segments`.

        `argument` is the prefix position of a put's first block, the mode of a lookup, or a pin's
        milliseconds (0 unpins) with its holder in the upper 32 bits. `name` is that holder's name.
        A call on retentions lists from `name` on, or releases `name` if `argument` is 1. Raises
        ValueError for an invalid kind, or for segments that are missing or not wanted."""
    def run(
        self,
        kind: int,
        space: int,
        keys: _Keys,
        segments: Segments | None,
        argument: int,
        deadline_ms: int,
        name: bytes | None = None,
    ) -> _Outcome:
        """Starts a call, waits until it completes, and returns its outcome."""
    def delete_blocks(
        self, space: int, ids: bytes, stamps: bytes | None, deadline_ms: int
    ) -> _Outcome:
        """Deletes durable blocks by their ids. With the stamps of a `Census`, a block that was put
        again since is refused. Without, the blocks are garbage, and their delete needs no quorum:
        it succeeds once the owners that are up, and at least one, have it."""
    def get_plain(
        self, space: int, keys: object, segments: Segments, deadline_ms: int
    ) -> _Outcome | int | None:
        """The fast path of `run` for a get of keys of up to 64 bytes, in a list or a C-contiguous
        uint8 array. If all keys are hits, it may return just their number. It does nothing and
        returns None for other keys, or if the call cannot start; `run` then reports the error."""
    def event_fd(self) -> int:
        """Readable when an operation started with `notify` has ended."""
    def completed(self) -> list[int]:
        """Tokens of `notify` operations that ended since the last call; empties the descriptor."""
    def stats(self) -> dict[str, int]:
        """Counters since it was made (operations, keys, keys_served, bytes_read, bytes_written,
        corrupt, timed_out, cancelled, lanes_opened, lanes_failed, lanes_cut, hedges, reroutes,
        keys_asked_again, copies_mismatched) and gauges (operations_in_flight, bytes_in_flight, lanes)."""
    def node_stats(self) -> list[dict[str, Any]]:
        """Returns the statistics of each node, ordered by id: transport ('tcp', 'shm'), state
        ('good', 'failed', 'trying', 'down'), counters, gauges, and the text of last_error."""
    def close(self, deadline_ms: int) -> None:
        """Cancels all calls and closes every connection. Later calls raise ClosedError."""

_Endpoint: TypeAlias = tuple[int, int, bytes, int, int, int, int, int, int, int, int]
"""One side of a queue pair: (its number, first packet sequence number, 16-byte GID, LID, MTU as the
verbs enum 1 to 5, concurrent reads that it serves, receive buffers, bytes per message, ACK timeout
as verbs encode it, traffic class, service level)."""

@final
class RdmaLink:
    """Passes a client's commands to its RDMA thread, and reports their results back.

    Its methods work until the last queue pair of a closed client has ended."""

    def __new__(cls, client: Client) -> RdmaLink: ...
    def event_fd(self) -> int:
        """Readable when there are commands."""
    def exchange(
        self, wakes: list[int], messages: list[tuple[int, bytes]]
    ) -> list[tuple[Any, ...]]:
        """Reports the completion count of each device that woke, and received (pair, message)s.

        Returns the commands since the last call, in order: ('open', pair, route as in `routes`),
        ('connect', pair, endpoint of the node), ('register', domain, address, nbytes, readonly,
        on_device), ('send', pair, message), ('close', pair), ('warn', why)."""
    def closing(self) -> list[int]:
        """Queue pairs whose 'close' is not answered yet."""
    def release_dropped(self) -> None:
        """Releases the regions that were dropped, which blocks while their memory is unpinned."""
    @property
    def over(self) -> bool:
        """Whether the client is closed and every queue pair has ended."""
    def opened(self, pair: int, domain: int, own: _Endpoint) -> None:
        """Reports that a queue pair was created on the device with the number `domain`."""
    def connected(self, pair: int) -> None: ...
    def routes(self) -> list[tuple[str, str, bool]]:
        """The routes that carry payload to nodes that share no memory with this machine: the local
        address, the node's, and whether the node has a nearer one. Raises ClosedError."""
    def register(self, domain: int, region: Region) -> bool:
        """Queues a 'register' command for a region, unless it is registered or was refused. Returns
        whether a registration is pending. Raises ClosedError."""
    def registered(self, domain: int, registration: RdmaRegistration) -> None:
        """Reports a finished registration. The region takes over closing `registration`."""
    def not_registered(self, domain: int, why: str) -> None: ...
    def failed(self, pair: int, why: str) -> None:
        """A queue pair could not be made, or has failed."""
    def closed(self, pair: int) -> None:
        """Reports that a queue pair is closed, and can no longer access this process's memory."""

_Port: TypeAlias = tuple[str, int, int, bytes]
"""Device, port, index of a GID in the port's table, and that GID (16 bytes)."""

@final
class RdmaDomain:
    """A protection domain that is borrowed from pyverbs. Its methods release the GIL."""

    def __new__(cls, address: int, owner: object) -> RdmaDomain:
        """Wraps the libibverbs `ibv_pd` at `address`, which `owner` keeps open until `close`."""
    def register(self, address: int, nbytes: int, readonly: bool) -> RdmaRegistration:
        """Registers memory for data nodes to access. It must stay mapped. Raises OSError."""
    def register_dma_buf(
        self, descriptor: int, offset: int, address: int, nbytes: int, readonly: bool
    ) -> RdmaRegistration:
        """Registers part of a dma-buf, from `offset` on. Nodes access it at `address`."""
    @property
    def event_descriptor(self) -> int:
        """A descriptor that is readable while the device has asynchronous events."""
    def take_events(self, device: str) -> list[tuple[int, str | None]]:
        """Reads and acknowledges all events. Returns each port that has failed, with a message that
        names `device`, or has become active, with None. Port 0 stands for the whole device."""
    def close(self) -> None:
        """Ends every registration."""

@final
class RdmaRegistration:
    """Memory that data nodes can reach, until this is closed or dropped."""

    @property
    def rkey(self) -> int: ...
    def close(self) -> None: ...

@final
class RdmaResolver:
    """Resolves next hops for one RDMA device with the GIL released. Raises OSError."""

    def __new__(cls, device: str) -> RdmaResolver: ...
    def resolve(self, own: _Port, gid: bytes, lid: int) -> None:
        """Waits up to a second for the kernel to resolve the route to a remote port."""

def rdma_ports(choice: str = "", address: str | None = None) -> list[_Port]:
    """Returns the RDMA ports for connections from a local `address`, or from any if it is None.

    That is the route's port if `choice` allows it, and otherwise the ports in `choice`, a list of
    `DEVICE[:PORT[:GID_INDEX]]` with commas. Raises ValueError for an invalid choice, and OSError if
    no port fits the address."""

def rdma_subnets(port: _Port) -> list[tuple[IPv4Address | IPv6Address, int]]:
    """The subnets that a port is attached to: its address in each, and the length of the prefix."""

def rdma_devices(choice: str = "") -> list[str]:
    """Returns the devices that `choice` names, or all if it is empty. Raises ValueError."""

def block_ids(cluster: bytes, tenant: int, space: int, keys: _Keys) -> bytes:
    """Returns the 16-byte block ids of the keys, concatenated."""

def crc32c(data: Buffer) -> int: ...
def flash_owner(head: bytes) -> tuple[bytes, int] | None:
    """Returns the ids of the cluster and the node whose flash store starts with these bytes."""

# --------------------------------------------------------------------------- record batches

class RecordsError(NativeError): ...
class RecordsTooLargeError(RecordsError): ...

def compress_records(codec: int, data: bytes) -> bytes: ...
def decompress_records(codec: int, data: Buffer, bytes_max: int) -> bytes: ...
def read_record(
    header: bytes, body: bytes, index: int, at: int, with_headers: bool
) -> tuple[bytes | None, bytes | None, tuple[tuple[str, bytes | None], ...], int, int, int]:
    """Returns value, key, headers, time, offset and end of the record at byte `at`."""

def inspect_batch(batch: Buffer, expanded_bytes_max: int) -> tuple[int, int, bool]:
    """Returns the least and the largest timestamp, and whether a record lacks a key."""

def place_batches(
    data: Buffer, start_offset: int, end_offset: int, has_offsets: bool, append_time_ms: int | None
) -> list[tuple[int, int]]:
    """Sets offsets and times in `data`. Returns each batch's end position and end offset."""

_Column: TypeAlias = tuple[str, str, bytes, bytes, memoryview, list[_Column]]
_Shape: TypeAlias = tuple[list[str], dict[str, _Shape], _Shape | None, int]

def split_json(
    fields: Sequence[Any], offsets: Buffer, texts: Buffer, bytes_max: int
) -> tuple[list[_Column], dict[int, _Shape]]:
    """Splits JSON objects into about `bytes_max` of columns. `offsets` has 64-bit integers.

    A field has the attributes `name`, `path`, `id`, `kind`, `digits` (precision and scale),
    `is_required`, `is_inferred` and `children`. The columns are a struct of the fields, a map of
    the fields without a column, the errors, and the names of the columns with misfits. By field
    id, the shapes describe what did not fit: its kinds, fields, elements and most fields at once.
    """

@final
class RecordColumns:
    """Gathers the records of batches in columns."""

    def __new__(
        cls,
        bytes_max: int,
        expanded_bytes_max: int,
        rows_max: int | None = None,
        keeps_bad_batches: bool = False,
    ) -> Self: ...
    def add(self, data: Buffer, partition: int, start: int, end: int) -> int | None:
        """Returns the offset of the first record for which there is no room, if any."""
    def finish(self) -> list[_Column]:
        """Returns the name, type, validity (a byte a row), offsets, values and children of each."""

@final
class KeyMap:
    """The newest offset of each key. It takes batches that have their offsets, in order."""

    def __new__(cls, keys_max: int, expanded_bytes_max: int) -> Self: ...
    def __len__(self) -> int: ...
    def add(self, data: Buffer) -> bool:
        """Returns False if some keys did not fit."""

    def clean(self, data: Buffer, tombstones_from: int) -> tuple[bytes, int, int, int, bool, int]:
        """Removes replaced records, and tombstones before an offset. Returns the batches that
        remain, their start and end offsets, their largest timestamp, whether they have
        tombstones, and the number of records removed."""

# --------------------------------------------------------------------------- data node

@final
class EncryptionKey:
    """A master key or a data key for encryption at rest: 32 uniformly random bytes."""

    def __new__(cls, secret: bytes) -> Self: ...
    @property
    def secret(self) -> bytes: ...
    def seal(self, context: bytes, plaintext: bytes) -> bytes:
        """Encrypts `plaintext`. `context` is authenticated, but not stored."""
    def open(self, context: bytes, message: bytes) -> bytes | None:
        """Returns the plaintext, or None for another key or context, or a changed message."""
    def wrap(self, data_key: EncryptionKey) -> bytes:
        """Encrypts a data key with this master key."""
    def unwrap(self, wrapped: bytes) -> EncryptionKey | None:
        """Returns the data key, or None if another master key wrapped it."""

@final
class NodeCertificate:
    """A data node's PEM certificate chain and key.

    Raises ValueError unless a caller that trusts `authorities` would accept them at `address`.
    """

    def __new__(cls, chain: bytes, key: bytes, authorities: bytes, address: str) -> Self: ...

class NodeError(NativeError):
    """A data node could not do what was asked; the message says why and what to do."""

_SavedRetention: TypeAlias = tuple[int, int, bytes, int, int, bytes]
"""(tenant, space, name, idle_ms, released_ms, blocks): see docs/reference/formats.md."""

@final
class Retentions:
    """The upkeep of a data node's retentions."""

    def sweep(self) -> int:
        """Drops those that have ended. Returns a number that grows with each retain and release."""
    def save(self) -> list[_SavedRetention]:
        """Returns all retentions, with times relative to now."""
    def restore(self, saved: Sequence[_SavedRetention], age_ms: int) -> None:
        """Takes back what `save` returned `age_ms` ago. `pin_restored` pins the blocks."""
    def pin_restored(self) -> bool:
        """Pins some restored blocks that the node has by now. Returns whether more can be read."""

@final
class Node:
    """A data node's native half: chunk engine and block-protocol server in threads of its own.

    Nothing is served before `start`. Every call returns at once unless it says otherwise; none
    holds the interpreter lock while it works.
    """

    def __new__(
        cls,
        *,
        cluster: bytes,
        node: int,
        incarnation: int,
        arena_bytes: int,
        extent_bytes: int = 16 << 20,
        prefault: bool = True,
        huge_pages: bool = True,
        reactors: int = 1,
        spin_us: int | None = None,
        connections_max: int = 1024,
        grant_bytes_max: int = 256 << 20,
        tenant_bytes_in_flight_max: int = 1 << 30,
        pin_bytes_max: int = 1 << 30,
        idle_deadline_ms: int = 300_000,
        flash_path: str | os.PathLike[str] | None = None,
        flash_bytes: int = 0,
        flash_write_bytes_per_s: int = 0,
        flash_durable_percent: int = 0,
        flash_durable_only: bool = False,
        flash_distrusted: bool = False,
        flash_failed_file: str | os.PathLike[str] | None = None,
        flash_known_spaces: Sequence[int] | None = None,
        flash_master_keys: Sequence[EncryptionKey] | None = None,
        rdma: bool = False,
        rdma_device: str = "",
        rdma_pairs_max: int = 512,
        rdma_traffic_class: int = 0,
        rdma_service_level: int = 0,
        rails: Sequence[tuple[str, int]] | None = None,
        fault_injection: bool = False,
    ) -> Self:
        """Allocates the arena and opens the flash, which is a file or a block device.

        A missing file is created with `flash_bytes`. Cache blocks are written at an average of at
        most `flash_write_bytes_per_s` (0 for no limit), and durable blocks may fill
        `flash_durable_percent`. `flash_failed_file` is created as soon as the disk fails. After
        that, `flash_distrusted` drops the cache blocks and verifies the others' checksums.

        Raises NodeError if a setting is out of range, memory cannot be allocated, or the flash is
        unusable, in use, or another node's."""
    def start(self, tcp_address: str, unix_path: str | None) -> None:
        """Binds `host:port` (port 0: any) and the Unix socket, then serves."""
    @property
    def tcp_address(self) -> str:
        """The `host:port` that the node listens on. Raises NodeError before `start`."""
    @property
    def unix_path(self) -> str | None: ...
    @property
    def rdma_devices(self) -> list[tuple[str, str | None]]:
        """The node's RDMA devices, each with the reason why it is unusable, or None."""
    def take_rdma_events(self) -> list[tuple[str, int, str | None]]:
        """Reads the devices' asynchronous events, and ends the queue pairs of failed ports. Returns
        the device and number of each port that has failed, with a message, or has returned, with
        None. Port 0 stands for the whole device."""
    def set_certificate(self, certificate: NodeCertificate) -> None:
        """Refuses TCP connections without TLS from now on, and presents this certificate."""
    def set_node_ca(self, authorities: bytes) -> None:
        """Replaces the PEM certificates that verify `tls://` peers. Raises ValueError."""
    def set_ticket_keys(self, keys: Sequence[tuple[int, bytes]]) -> None:
        """Replaces the (key id, 32-byte Ed25519 public key) pairs that tickets are checked with."""
    def set_revocations(self, holders: Sequence[int], tenants: Sequence[int]) -> None:
        """Replaces the ticket holders and the tenants whose requests are refused."""
    def set_route(self, epoch: int, group_count: int, owned: bytes) -> None:
        """Sets the groups that this node owns. `owned` has one bitmap of groups per owner position,
        with group g in byte g // 8. A space with n copies uses the first n positions."""
    def retain_groups(self, group_count: int, keep: bytes, space_last: int) -> bool:
        """Drops a bounded number of blocks whose group is not set in `keep`, except in spaces
        numbered above `space_last`. Returns True once none is left."""
    def drop_space(self, space: int) -> None: ...
    def set_spaces_alive(self, spaces: Sequence[int]) -> None:
        """Drops all other spaces from flash. Call it at start-up, before the first route."""
    @property
    def incarnation(self) -> int:
        """The given incarnation, or that of the flash store, which lasts as long as its blocks."""
    def set_tenant_limit(self, tenant: int, limit_bytes: int | None) -> None: ...
    def configure_qos(
        self,
        network_bytes_per_s: int,
        repair_weight: int,
        short_turn_bytes: int,
        credit_bytes: int,
        wait_percent_max: int,
    ) -> None:
        """Replaces the default scheduling settings. Call it before `start`."""
    def set_tenant_qos(self, tenant: int, weight: int, bytes_per_s: int, ops_per_s: int) -> None:
        """Sets a tenant's weight, and this node's share of its limits; 0 means no limit."""
    def take_demand(self, tenant: int) -> list[tuple[int, int, bool]]:
        """Returns (requested, debt, was throttled) since the last call, for bytes and operations."""
    def forget_tenant(self, tenant: int) -> None:
        """Drops the settings and counters of a deleted tenant."""
    def scrub(self, cursor: int, bytes_max: int) -> tuple[int, int, int, int]:
        """Reads about `bytes_max` bytes of blocks from `cursor` (0 to begin) and drops those that do
        not match their checksum: (next cursor, 0 at the end; blocks; bytes; dropped)."""
    @property
    def retentions(self) -> Retentions: ...
    def sweep(self) -> int:
        """Drops some expired blocks; returns how many. Bounded work."""
    def pull(
        self,
        peer_address: str,
        peer_node: int,
        ticket: bytes,
        group_count: int,
        groups: bytes,
        cursor: int,
        bytes_max: int,
        deadline_ms: int,
        spaces: Mapping[int, tuple[int, int, int, int, int, bool]],
    ) -> tuple[int, int, int]:
        """Copies blocks of `groups` that this node lacks from a peer into its own engine.

        `spaces` maps a space's number to (tenant, block_bytes, ttl_s, priority, copies, durable);
        blocks of other spaces, and of durable ones, are left out. `ticket` is a node ticket. Stops
        after `bytes_max` payload bytes or at the deadline. Returns (next cursor, 0 at the end;
        blocks; bytes copied).
        """
    def survey(
        self,
        nodes: Sequence[tuple[int, str, bool]],
        ticket: bytes,
        width: int,
        owners: Buffer,
        previous: Buffer,
        groups: bytes,
        first_group: int,
        spaces: Mapping[int, tuple[int, int, int, int, int, bool]],
        data_chunks: Mapping[int, int],
        leftover_after_ms: int,
        torn_after_ms: int,
        deadline_ms: int,
    ) -> tuple[int, int, int, int, int]:
        """Compares the owners' blocks in some `groups`, from `first_group` on, and plans the work
        for `rebuild`. Drops blocks that were deleted while this node was down, and chunks of
        unreadable blocks that are older than `leftover_after_ms`.

        `nodes` has (id, address, is up) for each node of the map. `owners` is int32[groups, width]
        of indices into `nodes`, or -1. `spaces` is as for `pull`, and `data_chunks` has k for each
        erasure-coded space. `DurableSurvey` handles durable spaces, so `previous` and
        `torn_after_ms` have no effect. Returns (next group, or 0 at the end; chunks missing so far;
        chunks dropped; owners that could not be asked; 0)."""
    def rebuild(
        self, ticket: bytes, bytes_max: int, deadline_ms: int
    ) -> tuple[int, int, int, int, int, int]:
        """Rebuilds the chunks that the last survey found missing, the most endangered first, until
        about `bytes_max` bytes have been read. Returns (chunks still planned; chunks rebuilt; their
        bytes; bytes read; chunks that failed; chunks skipped for lack of space)."""
    def repair(
        self, ticket: bytes, bytes_max: int, deadline_ms: int
    ) -> tuple[tuple[int, int, int, int, int, int], bool, list[int]]:
        """Like `rebuild`, for what the last `DurableSurvey` found missing. Also returns whether all
        of it came from previous owners in a move, and the groups that are now complete."""
    def take_repair_needs(self, group_count: int) -> tuple[list[int], int, bool]:
        """Since the last call: (groups that may be out of date; durable blocks that were dropped as
        unreadable; whether tombstones take more than half of their room)."""
    def take_missed_writes(self) -> dict[int, int]:
        """Since the last call, by node id: the acknowledged writes that other owners have missed."""
    def take_denials(self) -> list[tuple[int, bool, str, str, str, int]]:
        """Up to 256 different denials since the last call: (tenant number or 0, whether the ticket
        was valid, IP address or "", kind of request, reason, count)."""
    def set_trust(self, sync: int, lease_ms: int) -> None:
        """Sets how reliable the node's records are (0 recovering, 1 behind, 2 current), and the
        node lease: the time for which the cluster cannot have marked the node down."""
    def flash_mark(self) -> int | None:
        """Returns the counter that reveals a restored older flash image, or None without flash."""
    def raise_flash_mark(self, mark: int, deadline_ms: int) -> bool:
        """Raises the flash mark to `mark`, and returns whether it is on stable storage."""
    def set_first_epoch(self, epoch: int) -> None:
        """Refuses durable writes under maps older than the one that this process joined with."""
    def set_cluster_time(self, unix_ms: int) -> None:
        """Sets the cluster's time, by which tickets are checked from now on."""
    def probe_peer(self, peer_address: str, peer_node: int, ticket: bytes, deadline_ms: int) -> int:
        """Returns the microseconds until a peer answers a hello. Raises ConnectionError."""
    def catch_up(self, peer_address: str, peer_node: int, ticket: bytes, deadline_ms: int) -> int:
        """Applies the deletes that a peer got and this node missed. Returns the blocks dropped."""
    def stats(self) -> dict[str, Any]:
        """Counters since start and gauges now, by name.

        All are integers but `tenants` (number to bytes used), `spaces` (number to tenant, memory
        bytes and flash bytes) and `latency_us_log2` (request's name to 28 counts; count i is of
        answers after 2**i to 2**(i + 1) microseconds).
        """
    def flip_bit(self, space: int, block_id: bytes, bit: int) -> bool:
        """Fault injection for tests: flips one bit of a stored block; False when absent.

        Raises NodeError unless the node was built with `fault_injection=True`.
        """
    def stop(self, deadline_ms: int) -> None:
        """Refuses new requests, lets those in flight end until the deadline, closes everything."""

@final
class Census:
    """One pass over the durable records of some groups, on all data nodes. It changes nothing."""

    def __new__(
        cls,
        *,
        cluster: bytes,
        epoch: int,
        node_ca: bytes,
        nodes: Sequence[tuple[int, str, bool]],
        width: int,
        owners: Buffer,
        previous: Buffer,
        groups: bytes,
        spaces: Mapping[int, tuple[int, int, int, int, int, bool]],
        data_chunks: Mapping[int, int],
        write_quorums: Mapping[int, int],
        deadline_ms: int,
    ) -> Self:
        """The arguments from `nodes` on are those of `DurableSurvey`."""
    def step(self, ticket: bytes) -> bytes | None:
        """Reads one page of each node with a node ticket, and returns None at the end. Each block
        takes 31 bytes: its id, its space, its stamp, and its number of copies or shards."""
    @property
    def absent(self) -> list[int]:
        """The ids of the nodes that are down or did not answer."""

@final
class DurableSurvey:
    """One pass of a node over the records of its durable spaces, on all nodes."""

    def __new__(
        cls,
        node: Node,
        *,
        nodes: Sequence[tuple[int, str, bool]],
        width: int,
        owners: Buffer,
        previous: Buffer,
        groups: bytes,
        spaces: Mapping[int, tuple[int, int, int, int, int, bool]],
        data_chunks: Mapping[int, int],
        write_quorums: Mapping[int, int],
        torn_after_ms: int,
        deadline_ms: int,
    ) -> Self:
        """Takes the arguments of `Node.survey`, and `previous` has the map's whole rows. Chunks are
        dropped once every survey for `torn_after_ms` has found their block unreadable."""
    def step(self, ticket: bytes | None) -> tuple[bool, int, int, int]:
        """Compares one page of each node, applies missed deletes, and plans what `Node.repair`
        fetches. `ticket` is a node ticket; None will do without groups. Returns (whether the pass
        has ended; chunks missing so far; blocks dropped; nodes that are up and did not answer)."""
    def catch_up(self, ticket: bytes, within_ms: int) -> int:
        """Only applies missed deletes, for `within_ms` at most. Returns the blocks dropped."""
    def purge_old_image(self, ticket: bytes) -> tuple[int, int, int]:
        """Drops the blocks that the other holders prove not to exist. Returns (blocks dropped;
        blocks that no other node can judge; blocks that wait for an absent node)."""

@final
class FuseRequest:
    """A request of the kernel. Any thread may answer it, once. Dropping it answers `EIO`."""

    @property
    def id(self) -> int:
        """The number by which `interrupt` names the request."""
    @property
    def uid(self) -> int: ...
    @property
    def gid(self) -> int: ...
    @property
    def pid(self) -> int:
        """The calling thread, or 0 if it is in another PID namespace."""
    def reply(self, value: object) -> None:
        """Answers with success. The form of `value` depends on the operation:

        - lookup, getattr, setattr, mknod, mkdir, symlink, link: an entry, which is (attributes,
          seconds that they are valid, seconds that the name is valid). The attributes are (inode,
          mode, links, uid, gid, device, size, blocks, atime_ns, mtime_ns, ctime_ns).
        - open, opendir: (handle, `FOPEN_*` flags). create: (entry, handle, flags).
        - read, readlink: a buffer. write: the bytes written. lseek: the offset.
        - readdirplus: a list of (name, next offset, entry) that fits into the capacity.
        - statfs: (block size, blocks, free blocks, files, free files, longest name).
        - getxattr, listxattr: bytes, or their length. getlk: (first, last, type, pid).
        - All others ignore the value.
        """
    def fail(self, errno: int) -> None:
        """Answers with an error."""

@final
class FuseSession:
    """One mounted file system. Failures are raised as `OSError`."""

    def __new__(
        cls,
        mount_point: str | tuple[int, int],
        dispatch: Callable[[str, FuseRequest | None, tuple[Any, ...]], None],
        *,
        source: str,
        subtype: str,
        read_only: bool,
        allow_other: bool,
        threads: int,
        capabilities: int,
        write_bytes_max: int,
        background_requests_max: int,
    ) -> Self:
        """Mounts. `dispatch` gets an operation's name, the request (None for `forget` and
        `interrupt`) and the arguments that `binding/src/fuse/forwarder.rs` lists. `capabilities`
        are `FUSE_INIT` flags, of which those that the kernel offers are used.

        For an existing mount, `mount_point` is a descriptor that delivers the requests,
        `FUSE_INIT` first, and one of the device. The session then owns both."""
    @property
    def device(self) -> int:
        """The descriptor of `/dev/fuse`."""
    @property
    def kernel_offer(self) -> tuple[int, int]:
        """The minor version and the flags of `FUSE_INIT`."""
    def run(self) -> None:
        """Serves requests on `threads` threads until the file system is unmounted."""
    def unmount(self) -> None:
        """Unmounts, if this session made the mount. `run` returns once no file is open."""
    def expire_entry(self, parent: int, name: bytes) -> None:
        """Makes the kernel look a name up again. It waits for the directory's running requests.
        Before Linux 6.2, it fails with ENOTSUP."""
    def invalidate_entry(self, parent: int, name: bytes) -> None:
        """As `expire_entry`, and frees the name. That detaches what is mounted on it, and makes
        `getcwd` fail below it."""
    def prune(self, inodes: Sequence[int]) -> None:
        """Makes the kernel forget those of up to 65,535 inodes that are not in use. Before Linux
        6.18, it fails with EINVAL."""
    def invalidate_inode(self, inode: int, data: bool) -> None:
        """Drops cached attributes. With `data`, also drops the pages, after their requests end."""
    def store(self, inode: int, offset: int, data: bytes) -> None:
        """Writes into the page cache, and extends the kernel's size of the file to the end."""
