"""The faults that lose acknowledged data, of which the cluster must give an exact account."""

from __future__ import annotations

import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from random import Random

import holdfast
from tests.chaos.recovery.harmless import replace_disks
from tests.chaos.recovery.model import Model, compare, named_items, reused
from tests.chaos.recovery.scene import AWAY, BLOCKS, Scene, report, require
from tests.chaos.recovery.user import CODED, LIFETIME_S, REPLICATED, VOLUMES, read_volumes
from tests.chaos.world import HEAL_DEADLINE_S
from tests.support.patience import PATIENT

_YOUNG = "young"
"""A replicated volume that the backup lacks."""
_FILES_AT_RISK = 90
"""Each is lost with a probability of at least one sixth, so some always are."""


class Backup:
    """Takes a backup. `restore` returns the home to it, and `check_replicas` follows later."""

    def __init__(self, scene: Scene) -> None:
        self._file = scene.folder / "backup.hfb"
        self._id = scene.home.admin.backups.create(self._file, LIFETIME_S).id
        self._model = scene.user.model.copy()
        self._replicas = Model()
        self._away = scene.stack.enter_context(scene.away.connect(timeouts=PATIENT))
        self._pool = scene.stack.enter_context(ThreadPoolExecutor())

    def restore(self, scene: Scene, random: Random) -> None:
        user, admin = scene.user, scene.home.admin
        young = user.create_volume(_YOUNG, VOLUMES[REPLICATED])
        scene.cluster.sharing(_YOUNG).share(AWAY, replica=True)
        for name in (_YOUNG, REPLICATED):
            user.put(name, "last", random.randbytes(50_000))
            scene.wait_for_replica(name)
        self._replicas, before = user.model.of_volumes({_YOUNG, REPLICATED}), user.identifiers()
        self._restore_member(scene, random.choice(scene.home.members))
        user.model = self._model
        scene.verify()
        restored = user.identifiers()
        user.create_volume("successor", VOLUMES[REPLICATED])
        user.put("successor", "last", b"not the file of the lost volume")
        try:
            young.get("last")
            require(False, "reused_identifier", "the handle of a lost volume reads another one")
        except holdfast.NotFound:
            pass
        user.work(random)
        report(reused(before, restored, user.identifiers()))
        found = admin.scan(timeout_s=HEAL_DEADLINE_S).summary
        require(not found.deleted_bytes, "deleted_in_recovery", f"a scan reports {found}")
        self._promote_replicas(scene)
        admin.backups.finish_recovery()
        admin.backups.release(self._id)

    def _restore_member(self, scene: Scene, member: holdfast.DaemonProcess) -> None:
        scene.note(f"lose all metadata nodes, and restore {member.name}")
        for each in scene.home.members:
            each.check_running()
            each.kill()
            shutil.rmtree(each.config_path.parent / "state")
        command = ["backup", "restore", self._file, "--config", member.config_path, "--force"]
        ended = subprocess.run(
            [sys.executable, "-m", "holdfast", *map(str, command)],
            capture_output=True,
            text=True,
            timeout=HEAL_DEADLINE_S,
        )
        require(not ended.returncode, "not_healed", f"the restore failed: {ended.stderr}")
        member.start()
        admin, sharing = scene.home.admin, scene.cluster.sharing(REPLICATED)
        scene.until("not_healed", lambda: admin.status().recovery.awaits_nodes and "no placement")
        scene.heal(scene.home)
        admin.backups.keep_restored_keys()
        scene.until("not_healed", lambda: sharing.status().problem)

    def _promote_replicas(self, scene: Scene) -> None:
        """A promotion waits until the home's leases have ended, so the round goes on meanwhile."""

        def silence() -> object:
            copy = scene.cluster.sharing(REPLICATED).status().copy_at(AWAY)
            assert copy is not None
            return "replica is newer" not in copy.problem and f"the home reports {copy}"

        def links() -> object:
            return [peer for peer in scene.away.admin.sites.list().peers if peer.link.is_up]

        scene.until("replica_overwritten", silence)
        require(_YOUNG in self._away.volumes(), "replica_overwritten", f"{_YOUNG} was dropped")
        scene.note("stop the home's site gateway, and promote the replicas")
        scene.home.gateways["site"].kill()

        def promote(name: str) -> None:
            scene.until("not_healed", links)
            self._away.sharing(name).promote(home_is_lost=True)

        self._promotions = self._pool.map(promote, (_YOUNG, REPLICATED))

    def check_replicas(self) -> None:
        """The home is cut off, so only the replicas' own chunks can serve these reads."""
        list(self._promotions)
        found = read_volumes(self._away, (_YOUNG, REPLICATED))
        for rule, message in compare(self._replicas, found):
            is_unreadable = rule == "unnamed_loss"
            report([("replica_not_refetched" if is_unreadable else "replica_overwritten", message)])


def lose_disks(scene: Scene, random: Random) -> None:
    """The scan must name exactly what cannot be read, and the alarm must end with its deletion."""
    user, home = scene.user, scene.home
    nodes = random.sample(home.data_nodes, random.choice((2, 3)))
    files = {user.new_name("file"): random.randbytes(5_000) for _ in range(_FILES_AT_RISK)}
    user.volumes[REPLICATED].batch.put(files)
    user.model.trees[REPLICATED] |= files
    scene.wait_for_redundancy(home)
    require(not _is_alarmed(home), "wrongly_named", "status reports lost data before any loss")
    replace_disks(scene, nodes)
    scene.heal(home)

    def unsettled() -> object:
        found = home.admin.scan(timeout_s=HEAL_DEADLINE_S).summary
        return (found.unavailable_chunks or found.degraded_chunks) and found

    scene.until("not_healed", unsettled)
    named = named_items(home.admin.scan(timeout_s=HEAL_DEADLINE_S).lost, user.model)
    scene.note(f"{len(named)} of {len(user.model.contents())} files and records are named as lost")
    scene.verify(named)
    coded = sorted(item for item in named if item[0].partition("@")[0] == CODED)
    require(len(nodes) > 2 or not coded, "lost_file", f"two lost disks destroyed {coded}")
    require(named, "no_progress", "the lost disks destroyed nothing")
    require(_is_alarmed(home), "unnamed_loss", "status has no urgent problem `lost_data`")
    user.delete(named)
    left = home.admin.scan(timeout_s=HEAL_DEADLINE_S).lost
    require(not left and not _is_alarmed(home), "wrongly_named", f"deleted, and still lost: {left}")


def _is_alarmed(site: holdfast.LocalCluster) -> bool:
    return any(it.check == "lost_data" and it.is_urgent for it in site.admin.status().problems)


def check_space(scene: Scene) -> None:
    """The volumes and the topic remain, so only a scan can remove what the restore orphaned."""
    admin = scene.home.admin
    scene.cluster.sharing(REPLICATED).unshare(AWAY, force=True)
    scene.user.delete(scene.user.model.contents())
    scene.cluster.delete_space(BLOCKS.name)

    def in_use() -> object:
        admin.scan(timeout_s=HEAL_DEADLINE_S)
        nodes = admin.list_nodes().nodes
        # A former owner applies deletes at its next comparison, which a new map starts at once.
        admin.set_node_weight(nodes[0].id, int(nodes[0].weight) ^ 1)
        scene.hold(1)
        loads = {node.host: node.load.durable_used_bytes for node in nodes}
        return any(loads.values()) and f"everything is deleted, and bytes are in use: {loads}"

    scene.until("space_leaked", in_use)
