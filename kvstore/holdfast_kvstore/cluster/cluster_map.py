"""The cluster map: the data nodes, and which of them own each placement group.

A map is immutable, written through Raft, and cached by every client and node. A newer map has a
higher epoch. `holdfast_kvstore.cluster.map_codec` describes its serialized form.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from functools import cached_property
from itertools import pairwise
from typing import Any

import numpy as np
import numpy.typing as npt

from holdfast_kvstore.errors import InvalidArgument, NotFound
from holdfast_kvstore.policies import LIMITS
from holdfast_kvstore.upgrade import LEVEL_MIN

Int32Array = npt.NDArray[np.int32]
HOLE = -1
"""The value in `owners` and `previous` for a position without a node."""
CLUSTER_ID_BYTES = 16
_UINT64_MAX = 2**64 - 1
_UINT32_MAX = 2**32 - 1


class NodeState(IntEnum):
    """The state of a data node in the cluster map."""

    UP = 1
    """The node sends heartbeats and receives requests."""
    DOWN = 2
    """No heartbeat for some seconds. The node gets no requests, but keeps its groups."""
    OUT = 3
    """No heartbeat for minutes. The node's groups have been reassigned."""
    DRAINING = 4
    """The node owns no groups, but serves as a previous owner until its blocks have moved."""


@dataclass(frozen=True, slots=True)
class Node:
    """A data node in the cluster map. Raises InvalidArgument for a field outside its range."""

    id: int
    """Assigned when the node first joins, and never reused. 1 to 2**64 - 1."""
    incarnation: int
    """Changes whenever the node starts with an empty store. 0 to 2**64 - 1."""
    tcp_address: str
    """`host:port` of the block protocol."""
    unix_path: str = ""
    """The Unix socket of the block protocol for local processes, or empty if there is none."""
    boot_id: str = ""
    """The boot id of the node's host. Processes with the same boot id can share memory."""
    host: str = ""
    """The failure domain. A node without this label counts as a host of its own."""
    rack: str = ""
    """The failure domain above hosts. All hosts without this label share one rack."""
    weight: int = 1
    """The node's share of the groups, relative to the other nodes. With 0, it owns none."""
    capacity_bytes: int = 0
    """The size of the node's arena."""
    state: NodeState = NodeState.UP
    takes_durable: bool = False
    """Whether the node has flash that accepts blocks of durable spaces."""

    def __post_init__(self) -> None:
        for what, value, least, most in (
            ("id", self.id, 1, _UINT64_MAX),
            ("incarnation", self.incarnation, 0, _UINT64_MAX),
            ("weight", self.weight, 0, _UINT32_MAX),
            ("capacity_bytes", self.capacity_bytes, 0, _UINT64_MAX),
        ):
            if not least <= value <= most:
                raise InvalidArgument(f"node's {what} is {value}, it must be {least} to {most}")
        for what, text in (
            ("tcp_address", self.tcp_address),
            ("unix_path", self.unix_path),
            ("boot_id", self.boot_id),
            ("host", self.host),
            ("rack", self.rack),
        ):
            found = len(text.encode("utf-8", "surrogatepass"))
            if found > LIMITS.label_bytes_max:
                raise InvalidArgument(
                    f"{what} of node {self.id} has {found} bytes, the limit is "
                    f"{LIMITS.label_bytes_max}"
                )

    @property
    def owns(self) -> bool:
        """Whether the node is eligible to own placement groups."""
        return self.weight > 0 and self.state in (NodeState.UP, NodeState.DOWN)

    @property
    def may_hold(self) -> bool:
        """Whether the node may still have blocks that others can fetch."""
        return self.state is not NodeState.OUT

    @property
    def is_asked(self) -> bool:
        """Whether clients and other nodes send requests to this node."""
        return self.state in (NodeState.UP, NodeState.DRAINING)

    @property
    def failure_host(self) -> tuple[str, str | int]:
        """The key of the node's host, which is equal for nodes that fail together."""
        return (self.rack, self.host or self.id)


def absent(table: Int32Array, others: Int32Array) -> npt.NDArray[np.bool_]:
    """Returns a mask of the nodes in `table` that are missing from the same row of `others`. Both
    tables and the mask have the shape [group_count, width]."""
    found: npt.NDArray[np.bool_] = table != HOLE
    for place in range(table.shape[1]):
        found &= table != others[:, place, None]
    return found


@dataclass(frozen=True, slots=True)
class Capacity:
    """The number of nodes in each state, and their total arena capacity."""

    nodes_by_state: dict[NodeState, int]
    capacity_bytes: int
    """The arena bytes of the nodes that are eligible to own groups."""
    usable_bytes: int
    """The arena bytes of the nodes that are up."""


@dataclass(frozen=True, eq=False)
class ClusterMap:
    """One epoch of the cluster's layout. Raises InvalidArgument if its fields are inconsistent.

    `owners` and `previous` have one row for each group. The first owner stores the blocks of
    `single` spaces, the first n those of `mirror:n`, and the first k + m one chunk each of `ec:k+m`
    blocks. `previous` names nodes that may still hold blocks which the owners lack. Readers ask
    them before they report a block as missing.
    """

    cluster_id: bytes
    """16 random bytes, generated when the cluster was created."""
    epoch: int
    """Increases with every change of the map. 1 to 2**64 - 1."""
    nodes: tuple[Node, ...]
    """The data nodes, sorted by id."""
    owners: Int32Array
    """int32[group_count, width]: indices into `nodes`, -1 where there are too few nodes."""
    previous: Int32Array
    """int32[group_count, width]: indices into `nodes`, -1 for none; all -1 when nothing moves."""
    level: int = LEVEL_MIN
    """The feature level: the newest format of commands and stored data that all members support."""
    ticket_keys: tuple[bytes, ...] = ()
    """Ed25519 public keys (32 bytes each) with which tickets of this cluster are signed."""
    durable: bool = False
    """Whether there are durable spaces. If so, only nodes with `takes_durable` get groups, and
    `previous` keeps nodes that are out, because their flash may still hold needed blocks."""

    def __post_init__(self) -> None:
        for name in ("owners", "previous"):
            table = np.array(getattr(self, name), dtype=np.int32, order="C")
            table.flags.writeable = False
            object.__setattr__(self, name, table)
        self._check()

    def _check(self) -> None:
        if len(self.cluster_id) != CLUSTER_ID_BYTES:
            raise InvalidArgument(f"cluster id has {len(self.cluster_id)} bytes, it must have 16")
        if not 1 <= self.epoch <= _UINT64_MAX or not 0 <= self.level <= _UINT32_MAX:
            raise InvalidArgument(f"epoch {self.epoch} or level {self.level} is out of range")
        if len(self.nodes) > LIMITS.nodes_max:
            raise InvalidArgument(
                f"the cluster map has {len(self.nodes)} nodes, the limit is {LIMITS.nodes_max}"
            )
        ids = [node.id for node in self.nodes]
        if any(first >= second for first, second in pairwise(ids)):
            raise InvalidArgument(
                "the nodes of a cluster map must be sorted by id, without duplicates"
            )
        if any(len(key) != 32 for key in self.ticket_keys):
            raise InvalidArgument("a ticket key must have 32 bytes")
        if self.owners.ndim != 2 or self.owners.shape != self.previous.shape:
            raise InvalidArgument(
                f"owners {self.owners.shape} and previous {self.previous.shape} must both be "
                "[group_count, width]"
            )
        groups, width = self.owners.shape
        if not 1 <= groups <= LIMITS.groups_max or not 1 <= width <= LIMITS.owners_max:
            raise InvalidArgument(
                f"{groups} groups of width {width}: there must be 1 to {LIMITS.groups_max} groups "
                f"of width 1 to {LIMITS.owners_max}"
            )
        for name, table in (("owners", self.owners), ("previous", self.previous)):
            if table.min() < HOLE or table.max() >= len(self.nodes):
                raise InvalidArgument(f"{name} names a node outside of 0 to {len(self.nodes) - 1}")

    @property
    def group_count(self) -> int:
        return int(self.owners.shape[0])

    @property
    def width(self) -> int:
        """The maximum number of owners of a group."""
        return int(self.owners.shape[1])

    @cached_property
    def _slots(self) -> dict[int, int]:
        return {node.id: slot for slot, node in enumerate(self.nodes)}

    @cached_property
    def owning_slots(self) -> frozenset[int]:
        """The indices of the nodes that own at least one group."""
        return frozenset(np.flatnonzero(self.loads()[-1]).tolist())

    def slot_of(self, node_id: int) -> int:
        """Returns the index of a node in `nodes`. Raises NotFound."""
        slot = self._slots.get(node_id)
        if slot is None:
            raise NotFound(f"node {node_id} is not in the cluster map of epoch {self.epoch}")
        return slot

    def node(self, node_id: int) -> Node:
        """Returns the node with this id. Raises NotFound."""
        return self.nodes[self.slot_of(node_id)]

    def may_hold(self, slot: int) -> bool:
        """Whether the node at this index may have blocks that others need, now or after it returns.

        A node that is out has lost the blocks in its memory, but not the durable ones on its flash.
        """
        node = self.nodes[slot]
        return node.may_hold or (self.durable and node.takes_durable)

    def _row(self, table: Int32Array, group: int) -> list[Node]:
        if not 0 <= group < self.group_count:
            raise InvalidArgument(f"group is {group}, it must be 0 to {self.group_count - 1}")
        return [self.nodes[slot] for slot in table[group].tolist() if slot != HOLE]

    def owners_of(self, group: int) -> list[Node]:
        """Returns a group's owners in order. A small cluster may have fewer than `width`."""
        return self._row(self.owners, group)

    def previous_of(self, group: int) -> list[Node]:
        """Returns the nodes that may still hold blocks of a group, in the order to ask them."""
        return self._row(self.previous, group)

    def groups_of(self, node_id: int, copies: int | None = None) -> npt.NDArray[np.int64]:
        """Returns the sorted groups that have the node among their first `copies` owners."""
        mine = self.owners[:, :copies] == self.slot_of(node_id)
        return np.flatnonzero(mine.any(axis=1)).astype(np.int64)

    def groups_left_on(self, node_id: int) -> npt.NDArray[np.int64]:
        """Returns, sorted, the groups that list the node as a previous owner."""
        mine = self.previous == self.slot_of(node_id)
        return np.flatnonzero(mine.any(axis=1)).astype(np.int64)

    def is_owner(self, node_id: int, group: int, copies: int | None = None) -> bool:
        """Whether the node is among the first `copies` owners (None: all) of a group."""
        return node_id in [node.id for node in self.owners_of(group)[:copies]]

    @property
    def moving_groups(self) -> int:
        """The number of groups that still have previous owners."""
        return int((self.previous != HOLE).any(axis=1).sum())

    def loads(self) -> npt.NDArray[np.int64]:
        """Returns how many groups each node owns. Entry [w, n] counts the groups that have node `n`
        among their first w + 1 owners."""
        columns = [
            np.bincount(column[column != HOLE], minlength=len(self.nodes))
            for column in self.owners.T
        ]
        return np.cumsum(np.array(columns, dtype=np.int64), axis=0)

    def capacity(self) -> Capacity:
        return Capacity(
            nodes_by_state={
                state: sum(node.state is state for node in self.nodes) for state in NodeState
            },
            capacity_bytes=sum(node.capacity_bytes for node in self.nodes if node.owns),
            usable_bytes=sum(
                node.capacity_bytes for node in self.nodes if node.state is NodeState.UP
            ),
        )

    def __eq__(self, other: Any) -> bool:
        if not isinstance(other, ClusterMap):
            return NotImplemented
        return (
            self.cluster_id == other.cluster_id
            and self.epoch == other.epoch
            and self.level == other.level
            and self.durable == other.durable
            and self.nodes == other.nodes
            and self.ticket_keys == other.ticket_keys
            and np.array_equal(self.owners, other.owners)
            and np.array_equal(self.previous, other.previous)
        )

    def __hash__(self) -> int:
        return hash((self.cluster_id, self.epoch))
