"""What the cluster is doing when a disk is spoiled, and the endings that exceed its redundancy."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from random import Random

import holdfast
from tests.chaos.mistakes.disks import IMAGE_AGE_S, MISTAKES, copy, empty
from tests.chaos.mistakes.scene import Scene
from tests.chaos.recovery.scene import require
from tests.chaos.recovery.user import LIFETIME_S, REPLICATED
from tests.support.metanode.lost_disks import state_of

ACTIVITIES = ("maintenance", "reencoding", "backup")
_DELETION_S = 12.0
"""Long enough for several scans and grace periods."""


def make_mistake(scene: Scene, random: Random, activity: str, kind: str, of_member: bool) -> None:
    """Plays one mistake within the promised redundancy."""
    local = scene.local
    victim, other = random.sample(local.members if of_member else local.data_nodes, 2)
    mistake = MISTAKES[kind](scene, random, victim, other)
    mistake.prepare()
    host = ""
    with ThreadPoolExecutor(1) as background:
        if activity == "maintenance":
            host = _begin_maintenance(scene, random, victim)
            scene.user.work(random)
        elif activity == "reencoding":
            scene.user.work(random)
            scene.user.volumes[REPLICATED].update(redundancy=next(scene.redundancies))
        else:
            background.submit(_back_up, scene)
        scene.hold(random.uniform(0, 0.7))
        mistake.while_running()
        scene.cut_power()
        mistake.while_off()
        scene.boot(random)
        mistake.after_boot()
        scene.heal()
    if host:
        scene.admin.set_maintenance(host, 0)
    _require_no_alarm(scene)
    scene.verify()


def _begin_maintenance(scene: Scene, random: Random, victim: holdfast.DaemonProcess) -> str:
    """The host has a data node and a member."""
    node = random.choice([it for it in scene.local.data_nodes if it is not victim])
    member = random.choice([it for it in scene.local.members if it is not victim])
    scene.note(f"stop {node.name} and {member.name} for maintenance")

    def refusal() -> object:
        try:
            scene.admin.set_maintenance(node.name, 600)
        except holdfast.FailedPrecondition as error:  # Others still repair the last writes.
            return error
        return None

    scene.until("not_healed", refusal)
    node.stop()
    member.stop()
    return node.name


def _back_up(scene: Scene) -> None:
    """Takes backups until the power fails. They hold data for a moment, whole or not."""
    with suppress(holdfast.HoldfastError):
        for _ in range(20):
            path = scene.local.directory / f"{scene.user.new_name('backup')}.hfb"
            scene.admin.backups.create(path, 10)
            scene.hold(0.05)


def _require_no_alarm(scene: Scene) -> None:
    """An old drive brings deleted chunks back, which an operator must let go."""
    found = scene.admin.status()
    require(not found.recovery.is_recovering, "false_alarm", f"recovery mode: {found.recovery}")
    if any(it.check == "unexplained_orphans" for it in found.problems):
        scene.note("approve the orphans")
        scene.admin.approve_orphans()


def restore(scene: Scene, random: Random, kind: str) -> None:
    """All members are lost. A data disk is spoiled while the restored cluster is recovering."""
    local, backup = scene.local, scene.local.directory / "last.hfb"
    mistake = MISTAKES[kind](scene, random, *random.sample(local.data_nodes, 2))
    mistake.prepare()
    scene.writer.stop()
    _outdate_backup(scene, backup)
    scene.cut_power()
    for member in local.members:
        empty(state_of(member))
    kept = random.choice(local.members)
    _run(scene, "backup", "restore", backup, "--config", kept.config_path, "--force")
    scene.boot(random)
    scene.until("second_cluster", lambda: [it.name for it in local.members if it.running][1:])
    scene.daemons = [kept, *local.data_nodes]
    scene.hold(random.uniform(0, 3))
    mistake.while_running()
    scene.cut_power()
    mistake.while_off()
    scene.boot(random)
    mistake.after_boot()
    _finish(scene)


def _outdate_backup(scene: Scene, backup: Path) -> None:
    """Takes and releases a backup, which then refers to copies of files that are deleted.

    A released backup does not keep segments that are merged later, so it must be taken after the
    merge that follows the last append.
    """
    volume, topic = scene.user.volumes[REPLICATED], scene.user.topic
    for redundancy in ("ec:1+2", "ec:1+3", "ec:1+4"):
        segments = topic.describe().segments
        backup.unlink(missing_ok=True)
        scene.admin.backups.release(scene.admin.backups.create(backup, LIFETIME_S).id)
        scene.note("change the redundancy, and wait until the old copies are deleted")
        volume.update(redundancy=redundancy)
        scene.until("not_healed", lambda: volume.info().reencoding)
        scene.hold(_DELETION_S / 2)
        if topic.describe().segments == segments:
            return
    require(False, "not_healed", "the leader still merges segments, long after the last append")


def lose_majority(scene: Scene, random: Random, _kind: str) -> None:
    """Two members are emptied. They form no cluster, and the third has everything."""
    scene.user.work(random)
    scene.writer.stop()
    scene.hold(1)
    intact, *emptied = random.sample(scene.local.members, 3)
    scene.cut_power()
    for member in emptied:
        empty(state_of(member))
    scene.boot(random, [it for it in scene.daemons if it is not intact])
    scene.require_alarm("has no log")
    intact.start()
    scene.hold(5)
    require(not scene.admin.status().leader_id, "second_cluster", "emptied members have voted")
    _recover(scene, random, intact)


def fork(scene: Scene, random: Random, _kind: str) -> None:
    """A member returns to an image that no running daemon knows to be old, and so forms a majority
    with an outdated one. The files that they lack must survive until the third is recovered."""
    local = scene.local
    intact, spoiled, outdated = random.sample(local.members, 3)
    outdated.stop()
    spoiled.kill()
    copy(state_of(spoiled), image := local.directory / "image-state")
    spoiled.start()
    scene.user.create_volume("young", "ec:1+3")
    scene.user.put("young", "file", random.randbytes(300_000))
    scene.user.work(random)
    scene.writer.stop()
    scene.hold(IMAGE_AGE_S)
    scene.cut_power()
    copy(image, state_of(spoiled))
    scene.boot(random, [spoiled, outdated])
    scene.until("not_healed", lambda: not scene.admin.status().leader_id)
    scene.boot(random, [intact, *local.data_nodes])
    scene.require_alarm("the metadata is older than it should be")
    scene.hold(_DELETION_S)
    scene.require_alarm("have committed different changes")
    _recover(scene, random, intact)


def _recover(scene: Scene, random: Random, intact: holdfast.DaemonProcess) -> None:
    scene.note(f"recover {intact.name}")
    scene.cut_power()
    _run(scene, "member", "recover", "--config", intact.config_path, "--force")
    scene.boot(random, [intact, *scene.local.data_nodes])
    _finish(scene)


def _finish(scene: Scene) -> None:
    scene.heal(members=1)
    _run(scene, "backup", "keep-keys", "--yes")
    scene.verify()
    _run(scene, "backup", "finish", "--yes")
    scene.hold(_DELETION_S / 2)
    scene.heal(members=1)
    scene.verify()


def _run(scene: Scene, *arguments: object) -> None:
    ended = scene.command(*arguments)
    require(not ended.returncode, "not_healed", f"{arguments[:2]} failed: {ended.stderr}")


ENDINGS: dict[str, Callable[[Scene, Random, str], None]] = {
    "restore": restore,
    "lost_majority": lose_majority,
    "fork": fork,
}
