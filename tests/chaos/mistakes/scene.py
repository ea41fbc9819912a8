"""The cluster of one round, its two writers, and what an operator can do to all of it."""

from __future__ import annotations

import itertools
import os
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from random import Random

import holdfast
from tests.chaos.recovery.model import compare
from tests.chaos.recovery.scene import report, require
from tests.chaos.recovery.user import REPLICATED, User
from tests.chaos.world import HEAL_DEADLINE_S
from tests.support.metanode.lost_disks import state_of
from tests.support.patience import PATIENT

_HASTY = holdfast.Timeouts(metadata_s=1.5, file_s=1.5)
_WRITE_PAUSE_S = 0.05


class Scene:
    """All data tolerates two failures, and so one lost disk while a host is in maintenance."""

    def __init__(self, local: holdfast.LocalCluster, stack: ExitStack, can_mount: bool) -> None:
        self.local, self.admin, self.can_mount = local, local.admin, can_mount
        self.daemons = [*local.members, *local.data_nodes]
        self._began = time.monotonic()
        if can_mount:
            self._move_to_small_disks(stack)
        self.user = User(stack.enter_context(local.connect(timeouts=PATIENT)))
        self.user.volumes[REPLICATED].update(redundancy="mirror:3")
        self.user.topic.configure(redundancy="mirror:3")
        self.writer = Writer(local, stack)
        self.redundancies = itertools.cycle(("ec:3+2", "mirror:4", "ec:2+3", "ec:2+2", "mirror:3"))

    def _move_to_small_disks(self, stack: ExitStack) -> None:
        for daemon in reversed(self.daemons):
            daemon.stop()
        for daemon in self.daemons:
            state = state_of(daemon)
            moved = state.rename(state.with_name("moved"))
            state.mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=192m", "disk", state], check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", state], check=True)
            shutil.copytree(moved, state, dirs_exist_ok=True)
            daemon.start()
        self.heal()

    def now(self) -> float:
        return time.monotonic() - self._began

    def note(self, event: str) -> None:
        print(f"{self.now():8.3f}  {event}", flush=True)

    def hold(self, seconds: float) -> None:
        threading.Event().wait(seconds)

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

    def cut_power(self) -> None:
        self.note("the power fails")
        for daemon in self.daemons:
            daemon.kill()

    def boot(self, random: Random, daemons: list[holdfast.DaemonProcess] | None = None) -> None:
        """Some gaps are long enough for an election."""
        daemons = self.daemons if daemons is None else daemons
        order = random.sample(daemons, len(daemons))
        self.note(f"boot {', '.join(daemon.name for daemon in order)}")
        for daemon in order:
            daemon.start()
            self.hold(random.choice((0, 0, 3.5)) if daemon in self.local.members else 0)

    def command(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        local = self.local
        access = {"HOLDFAST_ADDRESS": local.address, "HOLDFAST_SECRET": f"file:{local.secret_path}"}
        return subprocess.run(
            [sys.executable, "-m", "holdfast", *map(str, arguments)],
            env=os.environ | access,
            capture_output=True,
            text=True,
            timeout=HEAL_DEADLINE_S,
        )

    def require_alarm(self, words: str) -> None:
        """`status` must fail, and say why."""

        def silence() -> object:
            ended = self.command("status")
            return (ended.returncode != 6 or words not in " ".join(ended.stdout.split())) and ended

        self.until("no_alarm", silence)

    def heal(self, members: int = 3) -> None:
        """Waits for every daemon, and then for the full redundancy of every chunk."""

        def absence() -> object:
            for daemon in self.local.data_nodes:
                daemon.check_running()
            found = self.admin.status()
            whole = [it for it in found.members if it.reachable and it.match_index]
            return (len(whole) < members or found.recovery.awaits_nodes) and found

        def damage() -> object:
            found = self.admin.scan(timeout_s=HEAL_DEADLINE_S).summary
            require(not found.lost_files, "lost_file", f"the scan reports {found}")
            return (found.degraded_chunks or found.unavailable_chunks) and found

        self.until("not_healed", absence)
        self.local.wait_for_nodes(len(self.local.data_nodes), HEAL_DEADLINE_S)
        self.until("not_healed", damage)

    def verify(self) -> None:
        """Reads every file, snapshot and record, and all that the second writer was told."""
        report(compare(self.user.model, self.user.read_everything()))
        self.writer.verify()


class Writer:
    """A second tenant, which writes new files all the time, also while the power fails."""

    def __init__(self, local: holdfast.LocalCluster, stack: ExitStack) -> None:
        key = local.admin.create_tenant("writer").api_key
        hasty, patient = (
            stack.enter_context(
                holdfast.connect(local.address, tenant="writer", key=key, timeouts=timeouts)
            )
            for timeouts in (_HASTY, PATIENT)
        )
        self._reading = patient.volume("live", create=True, redundancy="mirror:3")
        self._writing = hasty.volume("live")
        self.acknowledged: list[int] = []
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._write, daemon=True)
        self._thread.start()
        stack.callback(self.stop)

    def _write(self) -> None:
        for number in itertools.count():
            if self._stopping.wait(_WRITE_PAUSE_S):
                return
            with suppress(holdfast.HoldfastError):
                self._writing.put(f"f{number}", _content(number))
                self.acknowledged.append(number)

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join(HEAL_DEADLINE_S)

    def verify(self) -> None:
        numbers = list(self.acknowledged)
        found = self._reading.batch.get([f"f{it}" for it in numbers], return_exceptions=True)
        wrong = {
            n: repr(got)[:200] for n, got in zip(numbers, found, strict=True) if got != _content(n)
        }
        require(
            not wrong, "lost_file", f"{len(wrong)} of the writer's files: {[*wrong.items()][:3]}"
        )


def _content(number: int) -> bytes:
    return Random(number).randbytes(12_000)
