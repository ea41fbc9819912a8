"""The state that the faults of one round share, and the checks that follow each of them."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable, Iterable, Sequence, Set
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from threading import Event

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.chaos.checker import Finding, check_history
from tests.chaos.client import RecordingClient
from tests.chaos.history import Operation, SpaceSpec, Violation
from tests.chaos.recovery.model import Item, compare
from tests.chaos.recovery.user import REPLICATED, User
from tests.chaos.world import HEAL_DEADLINE_S
from tests.support.faults.clock import ShiftedClock
from tests.support.patience import PATIENT
from tests.support.sites.group import SiteGroup

HOME, AWAY = "eu", "us"
BLOCKS = SpaceSpec("mirror:3", 3)
KEYS = tuple(f"key-{number}" for number in range(32))
_HASTY = holdfast.Timeouts(metadata_s=1.5, file_s=1.5)
_FINDINGS_MAX = 20


class BrokenRuleError(Exception):
    """Ends a round, because the model no longer describes the cluster."""

    def __init__(self, findings: Sequence[Finding]) -> None:
        super().__init__(findings)
        self.violations = [Violation(rule, message) for rule, message in findings]


def report(findings: Iterable[Finding]) -> None:
    if found := list(itertools.islice(findings, _FINDINGS_MAX)):
        raise BrokenRuleError(found)


def require(condition: object, rule: str, message: str) -> None:
    report([] if condition else [(rule, message)])


class Scene:
    """A home site, and a second site that keeps a replica of one of its volumes."""

    def __init__(self, group: SiteGroup, clock: ShiftedClock, folder: Path, stack: ExitStack):
        self.home, self.away = group.clusters[HOME], group.clusters[AWAY]
        self.clock, self.folder, self.stack = clock, folder, stack
        self._began = time.monotonic()
        self.cluster = stack.enter_context(self.home.connect(timeouts=PATIENT))
        self.hasty = stack.enter_context(self.home.connect(transport="tcp", timeouts=_HASTY))
        """For calls during a fault, which may fail."""
        self.user = User(self.cluster)
        self.cluster.sharing(REPLICATED).share(AWAY, replica=True)
        self.cluster.space(
            BLOCKS.name,
            block_bytes=BLOCKS.block_bytes,
            redundancy=BLOCKS.redundancy,
            storage_class="durable",
            create=True,
        )
        self._history: list[Operation] = []
        self.blocks = RecordingClient("client", self.cluster, [BLOCKS], self.now, self._history)
        self.blocks.deadline_s = PATIENT.put_s
        self.insist("the puts", partial(self.blocks.put, BLOCKS, KEYS, range(len(KEYS))))

    def now(self) -> float:
        return time.monotonic() - self._began

    def note(self, event: str) -> None:
        print(f"{self.now():8.3f}  {event}", flush=True)

    def hold(self, seconds: float) -> None:
        Event().wait(seconds)

    def until(self, rule: str, problem: Callable[[], object]) -> None:
        """Waits until `problem` returns nothing. If it never does, `rule` is broken."""
        end_s = self.now() + HEAL_DEADLINE_S
        while True:
            try:
                found = problem()
            except (holdfast.Unavailable, holdfast.DeadlineExceeded) as error:
                found = repr(error)
            if not found:
                return
            require(self.now() < end_s, rule, f"after {HEAL_DEADLINE_S:g} s: {found}")
            self.hold(0.25)

    def insist(self, what: str, call: Callable[[], Sequence[Operation]]) -> None:
        """Repeats a call on blocks until it has a definite outcome for every key."""
        wait_for(what, lambda: all(it.acknowledged for it in call()), HEAL_DEADLINE_S)

    def heal(self, site: holdfast.LocalCluster) -> None:
        site.wait_for_members(HEAL_DEADLINE_S)
        site.wait_for_nodes(len(site.data_nodes), HEAL_DEADLINE_S)

    def wait_for_redundancy(self, site: holdfast.LocalCluster, rule: str = "not_healed") -> None:
        """Waits until a scan finds every chunk with all its copies."""

        def damage() -> object:
            found = site.admin.scan(timeout_s=HEAL_DEADLINE_S).summary
            return (
                found.lost_chunks or found.degraded_chunks or found.unavailable_chunks
            ) and found

        self.until(rule, damage)

    def wait_for_replica(self, volume: str) -> None:
        def lag() -> object:
            copy = self.cluster.sharing(volume).status().copy_at(AWAY)
            assert copy is not None
            return copy if copy.lag_changes or not copy.has_replica else None

        self.until("replica_stale", lag)

    def verify_blocks(self) -> None:
        self.insist("the gets", partial(self.blocks.get, BLOCKS, KEYS))
        broken = check_history(self._history, [BLOCKS])
        report((it.rule, f"{it.key}: {it.message}") for it in broken)

    def verify(self, named: Set[Item] = frozenset()) -> None:
        """Reads all files, snapshots and records of the home."""
        report(compare(self.user.model, self.user.read_everything(), named))
