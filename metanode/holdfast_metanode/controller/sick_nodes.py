"""Takes sick data nodes out of service as far as the data can spare them, and reports them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from holdfast_kvstore.cluster.cluster_map import ClusterMap, Node, NodeState
from holdfast_metanode.cluster.context import Ailment, MemberContext
from holdfast_metanode.cluster.sickness import Cause, Symptom
from holdfast_metanode.state.topology import spare
from holdfast_proto import meta_pb2 as meta

_INTERVAL_S = 0.5
_UNHEARD = meta.NodeVitals()
_ADVICE = (
    "repair or replace the faulty part; a node that was taken out of service returns once it is "
    "healthy, and `holdfast node drain` empties one that had to stay"
)


class _Others(NamedTuple):
    """The nodes that cannot make up for a sick one."""

    away: set[int]
    short: set[int]
    """Those that lack chunks."""
    behind: set[int]
    """Those that are no witnesses. With a write quorum of 1, they cannot serve a read alone, and
    cannot catch up without the sick node either."""


class SickNodes:
    """The leader's job. The failure detector then treats an excluded node like a silent one."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._schemes = spare.Schemes()

    async def run(self) -> None:
        """Runs until it is cancelled."""
        await self._member.jobs.repeat("sick_nodes", self._step, _INTERVAL_S, when=self._leads)

    def _leads(self) -> bool:
        return self._member.leadership.look() is not None

    async def _step(self) -> None:
        member, now_ms = self._member, self._member.clock.monotonic_ms()
        sickness = member.detector.sickness
        with member.machine.view() as view:
            if not view.bootstrapped():
                return
            map_ = view.map()
            sick = sickness.review({node.id for node in map_.nodes}, now_ms)
            schemes = self._schemes.of(view) if sick else []
        vitals = sickness.vitals(now_ms)
        reasons = self._exclude(map_, sick, vitals, schemes)
        ailments = [
            ailment
            for node in map_.nodes
            if node.id in vitals or node.id in sick
            for ailment in _ailments(
                node, vitals.get(node.id, _UNHEARD), sick.get(node.id), reasons.get(node.id)
            )
        ]
        member.problems.report_each("sick_node", ailments, _ADVICE, is_urgent=True)

    def _exclude(
        self,
        map_: ClusterMap,
        sick: Mapping[int, Symptom | None],
        vitals: Mapping[int, meta.NodeVitals],
        schemes: Sequence[spare.Scheme],
    ) -> dict[int, str]:
        """Chooses the excluded nodes. Returns why each other sick node must stay in service."""
        detector = self._member.detector
        before, loads = detector.sickness.excluded, detector.loads() if sick else {}
        # An excluded node can return if it is needed.
        away = {it.id for it in map_.nodes if not it.is_asked} - (sick.keys() & vitals.keys())
        emptied = {node for node, load in loads.items() if load.is_flash_incomplete}
        # Only a new exclusion waits for repairs, as writes in flight can count as missing chunks.
        lacking = {node for node, load in loads.items() if load.chunks_to_rebuild}
        behind = {node for node, it in vitals.items() if it.is_behind}
        reasons, replaced = {}, set()
        for node_id in sorted(sick, key=lambda it: (it not in before, _serves(sick[it]), it)):
            node, symptom = map_.node(node_id), sick[node_id]
            short = emptied | (lacking if node_id not in before and _serves(symptom) else set())
            others = _Others(away, short, behind if _serves(symptom) else set())
            if 2 * len(sick) > len(map_.nodes):
                reasons[node_id] = "most nodes are sick"
            elif reason := _need_of(map_, node, symptom, others, schemes):
                reasons[node_id] = reason
            else:
                away.add(node_id)
                if _serves(symptom) and any(it.needs_all_owners for it in schemes):
                    replaced.add(node_id)
        detector.sickness.excluded = frozenset(sick.keys() - reasons.keys())
        detector.out_at_once = frozenset(replaced)
        return reasons


def _serves(symptom: Symptom | None) -> bool:
    return symptom is not None and symptom.serves


def _need_of(
    map_: ClusterMap,
    node: Node,
    symptom: Symptom | None,
    others: _Others,
    schemes: Sequence[spare.Scheme],
) -> str:
    """Returns why a sick node must stay in service, or ""."""
    away = others.away
    if symptom and symptom.cause in (Cause.DISK_HUNG, Cause.DISK_SLOW) and not map_.durable:
        return "it serves its cache from memory"
    if node.state is NodeState.DRAINING and _serves(symptom):
        return "it is being drained"
    for scheme in schemes:
        data = f"data with redundancy {scheme.redundancy}"
        if not (scheme.redundancy.failures or _serves(symptom)):
            continue  # The node's part of this data is unavailable either way.
        unreliable = away | others.short | (others.behind if scheme.write_quorum == 1 else set())
        if not spare.is_readable_without(map_, node, unreliable, scheme):
            return f"{data} could not be read without it"
        if not scheme.needs_all_owners:
            if not spare.is_writable_without(map_, node, away, scheme):
                return f"{data} could not be written without it"
        elif _serves(symptom) and not spare.is_replaceable(map_, node, away, scheme):
            return f"{data} is written to all its owners, and no node could replace this one"
    return ""


def _ailments(
    node: Node, vitals: meta.NodeVitals, symptom: Symptom | None, reason: str | None
) -> Iterator[Ailment]:
    subject = f"data node {node.id}"
    name = f"{subject} on host {node.host}" if node.host else subject
    if symptom is not None and reason is None:
        yield Ailment(subject, symptom.cause, f"{name} is out of service: {symptom.text}")
    elif symptom is not None:
        found = f"{name} is sick, but stays in service because {reason}: {symptom.text}"
        yield Ailment(subject, symptom.cause, found)
    if vitals.is_flash_failed:
        yield Ailment(subject, "disk_failed", f"the disk of {name} has failed, and takes no writes")
    if vitals.is_folder_full:
        found = f"the file system of the data directory of {name} is full"
        yield Ailment(subject, "file_system_full", found)
