"""The items of the host's inbox, and the callback that delivers their outcome."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Literal

from holdfast_kvstore.errors import HoldfastError
from holdfast_metanode.store.interface import Checkpoint

Done = Callable[[bytes | HoldfastError], None]
"""A callback that is called once, with a serialized `Result` (empty for reads) or an error."""
MemberStep = tuple[Literal["add_voter", "add_learner", "remove"], int]


@dataclass(slots=True)
class Proposal:
    """A request to append a command. `done` is called once it is applied here."""

    data: bytes
    deadline_ms: int
    """The time, on the host's monotonic clock, at which it fails with OutcomeUnknown."""
    done: Done
    writes_files: bool = False
    """Whether it is a `write_files`, which may share a command with others."""
    operations: int = 1


@dataclass(slots=True)
class Read:
    """A request to be called back once all that was acknowledged before it is applied here."""

    deadline_ms: int
    done: Done


@dataclass(frozen=True, slots=True)
class MemberChange:
    """A request to change the Raft membership."""

    steps: Sequence[MemberStep]
    deadline_ms: int
    done: Done


@dataclass(frozen=True, slots=True)
class LeaderTransfer:
    """A request to transfer leadership. `done` is called once the transfer has started."""

    member_id: int
    done: Done


@dataclass(slots=True)
class Received:
    """Serialized Raft messages from other members."""

    messages: Sequence[bytes]


@dataclass(slots=True)
class RowsReceived:
    """A serialized `RowMessage` from another member."""

    data: bytes


@dataclass(frozen=True, slots=True)
class Unreachable:
    """Reports that a message to the member `member_id` was not delivered."""

    member_id: int


@dataclass(frozen=True, slots=True)
class CheckpointTaken:
    """Reports that the job that takes a checkpoint has ended. `checkpoint` is None if it failed."""

    checkpoint: Checkpoint | None


@dataclass(frozen=True, slots=True)
class CheckpointWanted:
    """A member that repairs itself needs a checkpoint at this index or later."""

    index_min: int


@dataclass(frozen=True, slots=True)
class CheckpointRead:
    """Another member is making progress in fetching the checkpoint."""


@dataclass(frozen=True, slots=True)
class SnapshotStaged:
    """A job that fetched another member's state has ended."""

    message: bytes
    """The Raft snapshot message that started the fetch."""
    staged: bool


Item = (
    Proposal
    | Read
    | MemberChange
    | LeaderTransfer
    | Received
    | RowsReceived
    | Unreachable
    | CheckpointTaken
    | CheckpointWanted
    | CheckpointRead
    | SnapshotStaged
)
