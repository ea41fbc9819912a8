"""Detects data nodes that miss their heartbeats, or whose heartbeats do not count.

Heartbeats are kept only in the leader's memory. The resulting state changes are logged as commands.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from holdfast_kvstore.cluster.cluster_map import ClusterMap, Node, NodeState
from holdfast_metanode.cluster.sickness import Sickness
from holdfast_proto import meta_pb2 as meta


@dataclass(frozen=True, slots=True)
class Heard:
    """The last heartbeat of a node."""

    incarnation: int
    at_ms: int
    """When the heartbeat arrived, on the leader's monotonic clock."""
    load: meta.NodeLoad
    is_join: bool = False
    """Whether this was a join, which does not report the node's load."""
    usage: meta.NodeLoad | None = None
    """The last load that listed the usage of tenants and spaces."""
    counted_ms: int | None = None
    """For a heartbeat that did not count, when the last one that did arrived."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """A node whose state should change."""

    node: Node
    state: NodeState


class FailureDetector:
    """Marks a node down after `down_after_ms` without a heartbeat, and out after `out_after_ms`.

    No node is marked out while most nodes miss heartbeats: that indicates a network partition or a
    power failure, and the rest could not take over their data. Exactly half counts as most, except
    for one node of two. A node that is down is marked up again by its next heartbeat.

    The heartbeats of a node that is excluded as sick do not count, and grant it no lease. Its lease
    has therefore expired when it is marked down, like that of a silent node.
    """

    def __init__(self, down_after_ms: int, out_after_ms: int) -> None:
        self._down_after_ms = down_after_ms
        self._out_after_ms = out_after_ms
        self._heard: dict[int, Heard] = {}
        self._since_ms = 0
        self._resumed_ms = 0
        self._not_serving: set[int] = set()
        self._many_silent_ms = 0
        self.spared: tuple[int, ...] = ()
        """The nodes that would be marked out, if most nodes were not missing heartbeats."""
        self.sickness = Sickness()
        self.out_at_once: frozenset[int] = frozenset()
        """The nodes that are marked out as soon as they are down."""
        self.up_since: dict[int, int] = {}
        """For each node that is up, the epoch from which this leader has always seen it up."""

    def start(self, now_ms: int) -> None:
        """Begins a term as the leader, which gives every node a new grace period."""
        self._heard.clear()
        self._not_serving.clear()
        self._since_ms = now_ms
        self.sickness.clear()
        self.up_since = {}
        self.out_at_once = frozenset()

    def resume(self, now_ms: int) -> None:
        """Resumes leadership after an interruption, during which heartbeats went to other members.
        Nodes that are up get a new grace period, and nodes that were down do not."""
        self._resumed_ms = now_ms
        self.up_since = {}

    def stood_still(self, late_ms: int, now_ms: int) -> None:
        """Discounts the last `late_ms`, in which this member was paused and missed heartbeats."""
        self._since_ms = min(self._since_ms + late_ms, now_ms)
        self._many_silent_ms = min(self._many_silent_ms + late_ms, now_ms)
        for node_id, heard in self._heard.items():
            counted_ms = heard.counted_ms and min(heard.counted_ms + late_ms, now_ms)
            at_ms = min(heard.at_ms + late_ms, now_ms)
            self._heard[node_id] = replace(heard, at_ms=at_ms, counted_ms=counted_ms)

    def expect(self, node_id: int, incarnation: int, load: meta.NodeLoad, now_ms: int) -> None:
        """Starts the grace period of a node that joined. It is down until its first heartbeat."""
        self._heard[node_id] = Heard(incarnation, now_ms, load, is_join=True)
        self._not_serving.add(node_id)
        self.sickness.restart(node_id)
        self.up_since.pop(node_id, None)

    def hear(
        self,
        node_id: int,
        incarnation: int,
        load: meta.NodeLoad,
        now_ms: int,
        *,
        omits_usage: bool = False,
        counts: bool = True,
    ) -> Heard:
        """Records a heartbeat, and keeps the node's previous usage if this one omits it."""
        last = self._heard.get(node_id)
        usage = (last.usage if last else None) if omits_usage else load
        heard = Heard(incarnation, now_ms, load, usage=usage)
        if counts:
            self._not_serving.discard(node_id)
        else:
            heard = replace(heard, counted_ms=self._counted_ms(last))
        self._heard[node_id] = heard
        return heard

    def left(self, node_id: int) -> None:
        """Notes that a node is shutting down. It counts as down until its next heartbeat."""
        self._not_serving.add(node_id)

    def heard_from(self, node_id: int) -> Heard | None:
        """Returns a node's last heartbeat since this member became the leader."""
        return self._heard.get(node_id)

    def loads(self) -> dict[int, meta.NodeLoad]:
        return {node_id: heard.load for node_id, heard in self._heard.items()}

    def awaited(self, cluster_map: ClusterMap, now_ms: int) -> list[Node]:
        """Returns the nodes whose first load report is still expected, because they have just
        joined or this member has just become the leader."""

        def is_awaited(node: Node) -> bool:
            heard = self._heard.get(node.id)
            if heard is not None and not heard.is_join:
                return False
            is_expected = heard is not None or node.is_asked
            return is_expected and self._silent_ms(node, now_ms) < self._down_after_ms

        return [node for node in cluster_map.nodes if is_awaited(node)]

    def judge(self, cluster_map: ClusterMap, now_ms: int) -> list[Verdict]:
        """Returns the state changes that are due now, in the order of node ids."""
        known = {node.id for node in cluster_map.nodes}
        for gone in self._heard.keys() - known:
            del self._heard[gone]
        silent_ms = {node.id: self._silent_ms(node, now_ms) for node in cluster_map.nodes}
        present = [node for node in cluster_map.nodes if node.state is not NodeState.OUT]
        silent = [node for node in present if silent_ms[node.id] >= self._down_after_ms]
        self.spared = ()
        if 2 * len(silent) > len(present) or (len(silent) > 1 and 2 * len(silent) == len(present)):
            self._many_silent_ms = now_ms
            self.spared = tuple(
                node.id for node in silent if silent_ms[node.id] >= self._out_after_ms
            )
        verdicts, up_since, self.up_since = [], self.up_since, {}
        for node in cluster_map.nodes:
            state = self._state_of(node, silent_ms[node.id], now_ms)
            if state is not node.state:
                verdicts.append(Verdict(node, state))
            elif node.is_asked:
                self.up_since[node.id] = up_since.get(node.id, cluster_map.epoch)
        return verdicts

    def holds(self, verdict: Verdict, now_ms: int) -> bool:
        """Returns whether a verdict is still right, since a heartbeat may have arrived."""
        silent_ms = self._silent_ms(verdict.node, now_ms)
        return self._state_of(verdict.node, silent_ms, now_ms) is verdict.state

    def _counted_ms(self, heard: Heard | None) -> int:
        if heard is None:
            return self._since_ms
        return heard.at_ms if heard.counted_ms is None else heard.counted_ms

    def _silent_ms(self, node: Node, now_ms: int) -> int:
        heard_ms = self._counted_ms(self._heard.get(node.id))
        if node.state is NodeState.UP:
            heard_ms = max(heard_ms, self._resumed_ms)
        return now_ms - heard_ms

    def _state_of(self, node: Node, silent_ms: int, now_ms: int) -> NodeState:
        # Count only the time since most nodes last missed heartbeats. Otherwise, once the first
        # nodes return from a wide outage, the others would be marked out at once.
        is_out = min(silent_ms, now_ms - self._many_silent_ms) >= self._out_after_ms
        is_out |= node.id in self.out_at_once and silent_ms >= self._down_after_ms
        heard = self._heard.get(node.id)
        match node.state:
            case NodeState.UP if silent_ms >= self._down_after_ms or node.id in self._not_serving:
                return NodeState.DOWN
            case NodeState.DOWN if is_out:
                return NodeState.OUT
            case NodeState.DOWN if (
                silent_ms < self._down_after_ms
                and heard is not None
                and heard.counted_ms is None
                and node.id not in self._not_serving
            ):
                return NodeState.UP
            case NodeState.DRAINING if is_out:
                return NodeState.OUT
        return node.state
