"""A data node's disk is replaced by an empty one."""

from __future__ import annotations

from random import Random

from tests.chaos.history import DiskLoss
from tests.chaos.world import REPAIR_QUIET_S, World


def replace_disk(world: World, random: Random) -> None:
    """The cluster is repaired before and after, so a block never loses more than one disk."""
    node = random.choice(world.cluster.data_nodes)
    world.heal(REPAIR_QUIET_S)
    start_s = world.now()
    world.kill(node)
    world.note(f"delete the flash of {node.name}")
    flash = node.folder / "flash"
    (flash.readlink() if flash.is_symlink() else flash).unlink()
    world.disk_losses.append(DiskLoss(start_s, world.now()))
    world.start(node)
    world.heal(REPAIR_QUIET_S)
