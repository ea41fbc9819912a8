"""What an operator can do wrong with one disk. The cluster must lose nothing."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random

import holdfast
from tests.chaos.mistakes.scene import Scene
from tests.chaos.recovery.scene import require
from tests.support.metanode.lost_disks import flash_of, state_of

IMAGE_AGE_S = 3.0
"""The members tell each other every second how far they are."""


def empty(folder: Path) -> None:
    """The folder may be a mount point."""
    for path in folder.iterdir():
        shutil.rmtree(path) if path.is_dir() else path.unlink()


def copy(source: Path, target: Path) -> None:
    if source.is_dir():
        target.mkdir(exist_ok=True)
        empty(target)
    command = ["cp", "-a", "--sparse=always", "--no-target-directory", source, target]
    subprocess.run(command, check=True, timeout=120)


class Mistake:
    """Its steps are called in this order, each once. `victim` and `other` are of one kind."""

    def __init__(
        self,
        scene: Scene,
        random: Random,
        victim: holdfast.DaemonProcess,
        other: holdfast.DaemonProcess,
    ) -> None:
        self.scene, self.random, self.victim, self.other = scene, random, victim, other
        self.is_member = victim in scene.local.members

    def prepare(self) -> None:
        """The cluster is whole."""

    def while_running(self) -> None:
        """The power is about to fail."""

    def while_off(self) -> None:
        """No daemon runs."""

    def after_boot(self) -> None:
        """The operator notices the mistake, and corrects it if the cluster cannot."""

    def _parts(self) -> list[Callable[[holdfast.DaemonProcess], Path]]:
        choices = [[flash_of], [state_of], [flash_of, state_of]]
        return [state_of] if self.is_member else self.random.choice(choices)


class Empty(Mistake):
    """A data node loses its drive or its system disk. With both, it would be another node."""

    def while_off(self) -> None:
        part = self._parts()[-1]
        self.scene.note(f"empty the {part(self.victim).name} of {self.victim.name}")
        if part is state_of:
            empty(state_of(self.victim))
        else:
            size_bytes = flash_of(self.victim).stat().st_size
            os.truncate(flash_of(self.victim), 0)
            os.truncate(flash_of(self.victim), size_bytes)


class Fill(Mistake):
    """The disk with the daemon's folder is full, and still is when the daemon boots."""

    def while_running(self) -> None:
        self.scene.note(f"fill the disk of {self.victim.name}")
        with suppress(OSError), (state_of(self.victim) / "ballast").open("wb", buffering=0) as file:
            for _ in range(1024):
                file.write(bytes(1 << 20))
        self.scene.hold(self.random.uniform(0.5, 3))

    def after_boot(self) -> None:
        self.scene.hold(2)
        (state_of(self.victim) / "ballast").unlink()
        self.victim.restart()


class Swap(Mistake):
    """Both daemons refuse the other's disk. Data nodes may then also keep them."""

    def while_off(self) -> None:
        self.scene.note(f"swap the disks of {self.victim.name} and {self.other.name}")
        self._swap()

    def _swap(self) -> None:
        part = state_of if self.is_member else flash_of
        spare = self.scene.local.directory / f"spare-{part(self.victim).name}"
        copy(part(self.victim), spare)
        copy(part(self.other), part(self.victim))
        copy(spare, part(self.other))

    def after_boot(self) -> None:
        scene, pair = self.scene, (self.victim, self.other)
        scene.until("swap_accepted", lambda: [it.name for it in pair if it.running])
        for daemon in pair:
            said = daemon.log_tail().splitlines()[-1]
            require(" belongs to " in said, "swap_accepted", f"{daemon.name} says: {said}")
        scene.require_alarm("no leader" if self.is_member else " down ")
        if self.is_member or self.random.random() < 0.5:
            scene.note("swap them back")
            self._swap()
        else:
            scene.note("let each host run as the node of its drive")
            for daemon in pair:
                empty(state_of(daemon))
        for daemon in pair:
            daemon.start()


class OldImage(Mistake):
    def prepare(self) -> None:
        scene, victim = self.scene, self.victim
        parts = [part(victim) for part in self._parts()]
        self._images = {path: scene.local.directory / f"image-{path.name}" for path in parts}
        victim.kill()
        for path, image in self._images.items():
            copy(path, image)
        victim.start()
        scene.heal(len(scene.admin.status().members))
        scene.user.work(self.random)
        scene.hold(IMAGE_AGE_S)

    def while_off(self) -> None:
        names = " and ".join(path.name for path in self._images)
        self.scene.note(f"put the old image of the {names} of {self.victim.name} back")
        for path, image in self._images.items():
            copy(image, path)


MISTAKES: dict[str, type[Mistake]] = {
    "empty": Empty,
    "fill": Fill,
    "swap": Swap,
    "old_image": OldImage,
}
