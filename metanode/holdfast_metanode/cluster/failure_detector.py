"""Detects data nodes that miss their heartbeats.

Heartbeats are kept only in the leader's memory. The resulting state changes are logged as commands.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from holdfast_kvstore.cluster.cluster_map import ClusterMap, Node, NodeState
from holdfast_proto import meta_pb2 as meta


@dataclass(frozen=True, slots=True)
class Heard:
    """The last heartbeat of a node."""

    incarnation: int
    at_ms: int
    """On the leader's monotonic clock."""
    load: meta.NodeLoad
    is_join: bool = False
    """Whether this was a join, which does not report the node's load."""
    usage: meta.NodeLoad | None = None
    """The last load that listed the usage of tenants and spaces."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """A node whose state should change."""

    node: Node
    state: NodeState


class FailureDetector:
    """Silent for `down_after_ms`: down. Silent for `out_after_ms`: out. Heard again: up.

    While most nodes are silent, none goes out: that is a network that is cut or a room without
    power, and what is left could not take over what the others have. Half of four nodes or more are
    most; one of two is a node that has failed.
    """

    def __init__(self, down_after_ms: int, out_after_ms: int) -> None:
        self._down_after_ms = down_after_ms
        self._out_after_ms = out_after_ms
        self._heard: dict[int, Heard] = {}
        self._since_ms = 0
        self._resumed_ms = 0
        self._not_serving: set[int] = set()
        self._many_silent_ms = 0
        self._spared: tuple[int, ...] = ()

    @property
    def spared(self) -> tuple[int, ...]:
        """Ids of nodes that would be out by now, were not most nodes silent."""
        return self._spared

    def start(self, now_ms: int) -> None:
        """This member leads from now on: everyone gets a fresh time of grace."""
        self._heard.clear()
        self._not_serving.clear()
        self._since_ms = now_ms

    def resume(self, now_ms: int) -> None:
        """This member leads on after an interruption, in which heartbeats went elsewhere: nobody
        goes down for it. Whoever was down before has been silent all the same."""
        self._resumed_ms = now_ms

    def stood_still(self, late_ms: int, now_ms: int) -> None:
        """This member did nothing for so long, until now: whoever was silent may have spoken."""
        self._since_ms = min(self._since_ms + late_ms, now_ms)
        self._many_silent_ms = min(self._many_silent_ms + late_ms, now_ms)
        for node_id, heard in self._heard.items():
            self._heard[node_id] = replace(heard, at_ms=min(heard.at_ms + late_ms, now_ms))

    def expect(self, node_id: int, incarnation: int, load: meta.NodeLoad, now_ms: int) -> None:
        """A node joined: its time of grace begins, and its first heartbeat says that it serves."""
        self._heard[node_id] = Heard(incarnation, now_ms, load, is_join=True)
        self._not_serving.add(node_id)

    def hear(
        self,
        node_id: int,
        incarnation: int,
        load: meta.NodeLoad,
        now_ms: int,
        *,
        omits_usage: bool = False,
    ) -> Heard:
        """Records a heartbeat."""
        last = self._heard.get(node_id)
        usage = (last.usage if last else None) if omits_usage else load
        heard = self._heard[node_id] = Heard(incarnation, now_ms, load, usage=usage)
        self._not_serving.discard(node_id)
        return heard

    def left(self, node_id: int) -> None:
        """A node said that it stops: down until it is heard again."""
        self._not_serving.add(node_id)

    def heard_from(self, node_id: int) -> Heard | None:
        """A node's last heartbeat since this member leads."""
        return self._heard.get(node_id)

    def loads(self) -> dict[int, meta.NodeLoad]:
        """The last reported load of each node, by id."""
        return {node_id: heard.load for node_id, heard in self._heard.items()}

    def awaited(self, cluster_map: ClusterMap, now_ms: int) -> list[Node]:
        """Nodes that are expected to report their load soon and have not done so yet: this member
        has just become the leader, or they have just joined."""

        def is_awaited(node: Node) -> bool:
            heard = self._heard.get(node.id)
            if heard is not None and not heard.is_join:
                return False
            is_expected = heard is not None or node.is_asked
            return is_expected and self._silent_ms(node, now_ms) < self._down_after_ms

        return [node for node in cluster_map.nodes if is_awaited(node)]

    def judge(self, cluster_map: ClusterMap, now_ms: int) -> list[Verdict]:
        """What should change now, by node id."""
        known = {node.id for node in cluster_map.nodes}
        for gone in self._heard.keys() - known:
            del self._heard[gone]
        silent_ms = {node.id: self._silent_ms(node, now_ms) for node in cluster_map.nodes}
        present = [node for node in cluster_map.nodes if node.state is not NodeState.OUT]
        silent = [node for node in present if silent_ms[node.id] >= self._down_after_ms]
        self._spared = ()
        if 2 * len(silent) > len(present) or (len(silent) > 1 and 2 * len(silent) == len(present)):
            self._many_silent_ms = now_ms
            self._spared = tuple(
                node.id for node in silent if silent_ms[node.id] >= self._out_after_ms
            )
        verdicts = []
        for node in cluster_map.nodes:
            state = self._state_of(node, silent_ms[node.id], now_ms)
            if state is not node.state:
                verdicts.append(Verdict(node, state))
        return verdicts

    def holds(self, verdict: Verdict, now_ms: int) -> bool:
        """Whether it still does: the node may have been heard since."""
        silent_ms = self._silent_ms(verdict.node, now_ms)
        return self._state_of(verdict.node, silent_ms, now_ms) is verdict.state

    def _silent_ms(self, node: Node, now_ms: int) -> int:
        heard = self._heard.get(node.id)
        heard_ms = heard.at_ms if heard else self._since_ms
        if node.state is NodeState.UP:
            heard_ms = max(heard_ms, self._resumed_ms)
        return now_ms - heard_ms

    def _state_of(self, node: Node, silent_ms: int, now_ms: int) -> NodeState:
        # Nodes come back one by one: the first of them must not let the others go out at once.
        is_out = min(silent_ms, now_ms - self._many_silent_ms) >= self._out_after_ms
        match node.state:
            case NodeState.UP if silent_ms >= self._down_after_ms or node.id in self._not_serving:
                return NodeState.DOWN
            case NodeState.DOWN if is_out:
                return NodeState.OUT
            case NodeState.DOWN if (
                silent_ms < self._down_after_ms
                and node.id in self._heard
                and node.id not in self._not_serving
            ):
                return NodeState.UP
            case NodeState.DRAINING if is_out:
                return NodeState.OUT
        return node.state
