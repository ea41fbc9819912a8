"""Finds the data nodes that send heartbeats but do not serve, or are far slower than their peers.

It is kept only in the leader's memory, and all times are monotonic.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import StrEnum
from statistics import fmean, median_low

from holdfast_proto import meta_pb2 as meta

_SLOW_MS_MIN, _SLOW_FACTOR = 20, 10
"""A node is slow if a delay is at least this long, and this many times that of the median node."""
_HUNG_MS = 3_000
_HOT_BYTES_PER_S_MIN, _HOT_FACTOR = 16 << 20, 2
"""A node that moves this many times the bytes of the median node has a reason to be slow."""
_SICK_MS = 12_000
"""A node is sick once its symptoms add up to this time, and until they have worn off."""
_HUNG_WEIGHT, _HEALING_WEIGHT = 8, 3
_STEP_MS_MAX, _PAUSE_MS_MAX = 1_000, 4_000
"""The most time that one review adds. A node that was silent because it was paused gets more."""
_REPORT_LIFE_MS, _VERDICT_LIFE_MS = 3_000, 30_000
_RELAPSE_MS_MIN, _RELAPSE_MS_MAX = 30_000, 3_600_000
"""A node may look healthy only because it gets no work. So each relapse within the longer time
doubles the time for which the node stays sick, from the shorter time on."""


class Cause(StrEnum):
    """Why a node is sick. A paused process also looks slow otherwise, so the order matters."""

    DISK_HUNG = "disk_hung"
    STUTTERING = "stuttering"
    DISK_SLOW = "disk_slow"
    UNREACHABLE = "unreachable"
    SLOW = "slow"


@dataclass(frozen=True, slots=True)
class Symptom:
    """What is wrong with a node, as a cause and in words."""

    cause: Cause
    text: str

    @property
    def serves(self) -> bool:
        """Whether the node still serves durable data, however slowly."""
        return self.cause not in (Cause.DISK_HUNG, Cause.UNREACHABLE)


@dataclass(slots=True)
class _Record:
    incarnation: int
    vitals: meta.NodeVitals
    heard_ms: int
    reviewed_ms: int
    symptom: Symptom | None = None
    """The latest symptom."""
    symptoms_ms: int = 0
    is_sick: bool = False
    sick_until_ms: int = 0
    relapse_ms: int = 0
    healed_ms: int = 0


class Sickness:
    """Compares the vitals of the data nodes, and keeps the verdicts steady."""

    def __init__(self) -> None:
        self._records: dict[int, _Record] = {}
        self.excluded: frozenset[int] = frozenset()
        """The sick nodes that are taken out of service: their heartbeats do not count."""
        self.client_share: float | None = None
        """The share of the time in which the average node serves clients."""

    def clear(self) -> None:
        """Forgets everything, because another leader may have judged the nodes since."""
        self._records.clear()
        self.excluded = frozenset()

    def restart(self, node_id: int) -> None:
        """Gives a node that has joined again a new chance. A relapse still counts as one."""
        if record := self._records.get(node_id):
            record.symptoms_ms = record.sick_until_ms = 0

    def hear(self, request: meta.HeartbeatRequest, now_ms: int) -> None:
        """Notes a heartbeat. A node of 0.4.0 sends no vitals, and is never judged."""
        if not request.HasField("vitals"):
            return
        if (record := self._records.get(request.id)) is None:
            record = self._records[request.id] = _Record(0, request.vitals, now_ms, now_ms)
            if request.is_excluded:  # Keep the verdict of the previous leader.
                record.is_sick, record.symptoms_ms = True, _SICK_MS
                self.excluded |= {request.id}
        elif record.is_sick and now_ms - record.heard_ms >= _VERDICT_LIFE_MS:
            self.excluded |= {request.id}
        record.incarnation, record.vitals = request.incarnation, request.vitals
        record.heard_ms = now_ms

    def vitals(self, now_ms: int) -> dict[int, meta.NodeVitals]:
        """Returns the vitals of the nodes that were heard recently."""
        records = self._records.items()
        return {node: it.vitals for node, it in records if now_ms - it.heard_ms < _REPORT_LIFE_MS}

    def review(self, nodes: Collection[int], now_ms: int) -> dict[int, Symptom | None]:
        """Returns the sick ones of `nodes`, each with its symptom if this leader has seen one. A
        node that has been silent for long is left out, as it is simply down."""
        self._records = {node: it for node, it in self._records.items() if node in nodes}
        vitals = self.vitals(now_ms)
        peers = _Peers(vitals, {node: it.incarnation for node, it in self._records.items()})
        self.client_share = fmean(it.client_share for it in vitals.values()) if vitals else None
        for node in vitals:
            record = self._records[node]
            _advance(record, peers.symptom_of(node, is_sick=record.is_sick), now_ms)
        return {
            node: it.symptom
            for node, it in self._records.items()
            if it.is_sick and now_ms - it.heard_ms < _VERDICT_LIFE_MS
        }


def _advance(record: _Record, symptom: Symptom | None, now_ms: int) -> None:
    was_paused = symptom is not None and symptom.cause is Cause.STUTTERING
    step_ms = min(now_ms - record.reviewed_ms, _PAUSE_MS_MAX if was_paused else _STEP_MS_MAX)
    record.reviewed_ms = now_ms
    if symptom is None:
        record.symptoms_ms = max(0, record.symptoms_ms - _HEALING_WEIGHT * step_ms)
    else:
        weight = _HUNG_WEIGHT if symptom.cause is Cause.DISK_HUNG else 1
        record.symptoms_ms = min(_SICK_MS, record.symptoms_ms + weight * step_ms)
        record.symptom = symptom
    if not record.is_sick and record.symptoms_ms == _SICK_MS:
        is_relapse = record.healed_ms and now_ms - record.healed_ms < _RELAPSE_MS_MAX
        doubled_ms = min(max(2 * record.relapse_ms, _RELAPSE_MS_MIN), _RELAPSE_MS_MAX)
        record.relapse_ms = doubled_ms if is_relapse else 0
        record.is_sick, record.sick_until_ms = True, now_ms + record.relapse_ms
    elif record.is_sick and not record.symptoms_ms and now_ms >= record.sick_until_ms:
        record.is_sick, record.healed_ms = False, now_ms


class _Peers:
    """The delays of all nodes at one moment."""

    def __init__(
        self, vitals: Mapping[int, meta.NodeVitals], incarnations: Mapping[int, int]
    ) -> None:
        self._vitals = vitals
        probes = defaultdict[int, list[meta.Probe]](list)
        for probe in (probe for it in vitals.values() for probe in it.probes):
            if probe.node in vitals and probe.incarnation == incarnations[probe.node]:
                probes[probe.node].append(probe)
        # One watcher may be the sick one itself, so most watchers must agree.
        self._probes = {
            node: sorted(each, key=lambda it: it.delay_ms)[(len(each) - 1) // 2]
            for node, each in probes.items()
            if len(each) > 1
        }
        self._delays_ms = {
            Cause.STUTTERING: {node: it.pause_ms for node, it in vitals.items()},
            Cause.DISK_SLOW: {n: it.disk_ms for n, it in vitals.items() if it.HasField("disk_ms")},
            Cause.SLOW: {node: it.delay_ms for node, it in self._probes.items()},
        }
        self._usual_ms = {
            cause: median_low(each.values())
            for cause, each in self._delays_ms.items()
            if len(each) > 1
        }
        usual = median_low([it.moved_bytes_per_s for it in vitals.values()] or [0])
        self._hot_bytes_per_s = max(_HOT_BYTES_PER_S_MIN, _HOT_FACTOR * usual)

    def symptom_of(self, node: int, *, is_sick: bool) -> Symptom | None:
        vitals = self._vitals[node]
        if vitals.disk_waiting_ms >= _HUNG_MS + vitals.pause_ms:
            text = f"its disk has been unresponsive for {vitals.disk_waiting_ms / 1000:.0f} s"
            return Symptom(Cause.DISK_HUNG, text)
        if vitals.moved_bytes_per_s > self._hot_bytes_per_s:
            return None
        for cause, delays_ms in self._delays_ms.items():
            # Idle peers have no delay to compare with. That neither makes a node sick nor heals it.
            if (usual_ms := self._usual_ms.get(cause, 0 if is_sick else None)) is None:
                continue
            if (own_ms := delays_ms.get(node, 0)) < max(_SLOW_MS_MIN, _SLOW_FACTOR * usual_ms):
                continue
            if cause is Cause.SLOW and (error := self._probes[node].error):
                return Symptom(Cause.UNREACHABLE, f"other nodes cannot connect to it ({error})")
            others = (
                f", against {usual_ms:.1f} ms on other nodes" if cause in self._usual_ms else ""
            )
            return Symptom(cause, f"{_SLOWNESS[cause]} {own_ms:.0f} ms{others}")
        return None


_SLOWNESS = {
    Cause.STUTTERING: "its process stutters: it wakes up late by",
    Cause.DISK_SLOW: "its disk is slow: a write takes",
    Cause.SLOW: "it is slow on the network: it responds after",
}
