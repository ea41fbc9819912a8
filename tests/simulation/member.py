"""One simulated member: the production host on a simulated clock, network and disk."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

from holdfast_kvstore.errors import Busy
from holdfast_metanode.commands.machine import Applied, Delta, StateMachine
from holdfast_metanode.raft.guard import LogGuard
from holdfast_metanode.raft.host import HostConfig, RaftHost
from holdfast_metanode.raft.interfaces import TurnReport
from holdfast_metanode.raft.requests import (
    Item,
    MemberChange,
    Proposal,
    Read,
    Unreachable,
)
from holdfast_metanode.raft.snapshots import SnapshotLimits
from holdfast_metanode.raft.start import recover
from holdfast_native import RaftConfig
from tests.simulation.disk import CrashingLog, Disk, PowerLossError
from tests.simulation.invariants.states_equal import StatesEqual
from tests.simulation.network import MemberNetwork, Wires
from tests.simulation.surveys import Surveys
from tests.simulation.world import MemberClock, World
from tests.support.metanode.memory_store import MemoryStore

TICK_MS = 50
Applying = Callable[[int, Applied, bytes], None]


class RecordingMachine(StateMachine):
    """Tells `applying` (member id, entry, result) of everything that is applied, and shows
    `states` each new state."""

    def __init__(
        self, store: MemoryStore, member_id: int, applying: Applying, states: StatesEqual
    ) -> None:
        super().__init__(store)
        self._states = states
        self._member_id = member_id
        self._applying = applying

    def apply(self, entries: Sequence[Applied]) -> list[bytes]:
        results = super().apply(entries)
        for entry, result in zip(entries, results, strict=True):
            self._applying(self._member_id, entry, result)
        self._states.see(self._member_id, self._store)
        return results

    def copy(self, delta: Delta) -> bool:
        is_copied = super().copy(delta)
        self._states.see(self._member_id, self._store)
        return is_copied


class SimulatedMember:
    """Runs, loses power, starts again from what its disk held."""

    def __init__(
        self,
        world: World,
        wires: Wires,
        member_id: int,
        initial_voters: Sequence[int],
        applying: Applying,
        states: StatesEqual,
    ) -> None:
        self.id = member_id
        self._world = world
        self._wires = wires
        self._initial_voters = initial_voters
        self._applying = applying
        self._states = states
        self.clock = MemberClock(
            world, world.random.randint(-5_000, 5_000), world.random.choice((1, 1, 1.3))
        )
        self.disk = Disk(member_id)
        self.is_switched_off = False
        """An operator keeps it from starting."""
        self.set_aside: list[Disk] = []
        self.lease_reads = True
        """It takes effect at the next start."""
        self.power_loss = 0.0
        """Probability of losing power at each write."""
        self._life = 0
        self._turn_due = False
        self._steps: Iterator[None] | None = None
        self._syncs = _Syncs()
        self._paused_until_ms = 0
        self.leased_reads = 0
        self.host: RaftHost | None = None
        self.machine: StateMachine | None = None

    @property
    def running(self) -> bool:
        return self.host is not None

    def start(self) -> None:
        disk = self.disk
        if self.host is not None or self.is_switched_off or disk.owner != self.id or disk.is_full:
            return
        self._life += 1
        life = self._life
        self.store = store = MemoryStore(disk.state)
        machine = RecordingMachine(store, self.id, self._applying, self._states)
        log = CrashingLog(
            disk.log, lambda: disk.is_full or self._world.random.random() < self.power_loss
        )
        recovered = recover(log, machine, store, self._initial_voters)
        config = HostConfig(
            RaftConfig(self.id),
            TICK_MS,
            1_000,
            SnapshotLimits(40, 1 << 20, 5, 2_000),
            self.lease_reads,
        )
        self.machine = machine
        self.host = RaftHost(
            config,
            recovered,
            log=log,
            guard=LogGuard(self.id, recovered, machine, self.clock, copy.deepcopy(disk.record)),
            machine=machine,
            store=store,
            clock=self.clock,
            network=MemberNetwork(self._wires, self.id),
            jobs=_Jobs(self, life),
            syncs=self._syncs,
            seed=self._world.random.getrandbits(64),
            address_of=lambda member: f"member-{member}",
            tell=TurnReport.tell,
        )
        self._wires.attach(self.id, self.submit, self._unreachable, store)
        self._wires.members[self.id] = self
        self._tick(life)
        Surveys(self, self._world, self._wires, self._initial_voters).step()

    def restart_from(self, disk: Disk) -> None:
        """As the daemon does once it has prepared another log and state."""
        self.crash()
        self.disk = disk
        self.start()

    def crash(self) -> None:
        """Everything that was not synced is gone; whoever waited never hears."""
        if self.host is None:
            return
        self._wires.detach(self.id)
        self.host = self.machine = None
        self._steps, self._turn_due, self._paused_until_ms = None, False, 0
        self._syncs.work.clear()
        self.disk.log.crash()

    @property
    def is_paused(self) -> bool:
        return self._world.now_ms < self._paused_until_ms

    def pause(self, duration_ms: int) -> None:
        """As SIGSTOP. Afterwards it meets what has arrived meanwhile, in any order."""
        self._paused_until_ms = self._world.now_ms + duration_ms

    def _is_put_off(self, event: Callable[[], object]) -> bool:
        left_ms = self._paused_until_ms - self._world.now_ms
        if left_ms > 0:
            self._world.after(left_ms + self._world.random.randint(0, 3), event)
        return left_ms > 0

    def submit(self, item: Item) -> bool:
        """False when the member does not run or is full: the caller hears nothing."""
        if self.host is None:
            return False
        if self._is_put_off(lambda: self.submit(item)):
            return True
        if isinstance(item, Read) and self.host.may_read_now():  # As `Proposer.read_point`.
            self.leased_reads += 1
            item.done(b"")
            return True
        if isinstance(item, Read | Proposal | MemberChange):
            left_ms = item.deadline_ms - self._world.now_ms
            item = replace(item, deadline_ms=self.clock.monotonic_ms() + left_ms)
        try:
            self.host.submit(item)
        except Busy:
            return False
        self.schedule_turn()
        return True

    def schedule_turn(self) -> None:
        if self.host is not None and not self._turn_due:
            self._turn_due = True
            life = self._life
            self._world.after(self._world.random.randint(0, 2), lambda: self._turn(life))

    def run_job(self, life: int, work: Callable[[], None]) -> None:
        if life == self._life and self.host is not None:
            work()
            self.schedule_turn()

    def unix_ms(self) -> int:
        return self.clock.unix_ms()

    def after(self, delay_ms: int, event: Callable[[], None]) -> None:
        self._world.after(self._world.random.randint(1, delay_ms), event)

    def _unreachable(self, member_id: int) -> None:
        self.submit(Unreachable(member_id))

    def _tick(self, life: int) -> None:
        if life == self._life and self.host is not None:
            self.schedule_turn()
            self._world.after(TICK_MS, lambda: self._tick(life))

    def _turn(self, life: int) -> None:
        """As `HostDriver`: while a sync takes its time, reads are served and the inbox fills."""
        if life != self._life or self.host is None or self._is_put_off(lambda: self._turn(life)):
            return
        try:
            while self._syncs.work:
                self._syncs.work.pop()()
            self._steps = self._steps or self.host.steps(self.host.inbox.take())
            has_ended = next(self._steps, True)
        except PowerLossError:
            self.crash()
            return
        if has_ended:
            self._steps, self._turn_due = None, False
            if self.host.inbox:
                self.schedule_turn()
        else:
            self._world.after(self._world.random.choice((0, 1, 5, 30)), lambda: self._turn(life))


class _Syncs:
    def __init__(self) -> None:
        self.work: list[Callable[[], None]] = []

    def run(self, work: Callable[[], None]) -> None:
        self.work.append(work)


class _Jobs:
    """`Jobs` that take a while; lost with the member."""

    def __init__(self, member: SimulatedMember, life: int) -> None:
        self._member = member
        self._life = life

    def run(self, work: Callable[[], None]) -> None:
        self._member.after(50, lambda: self._member.run_job(self._life, work))
