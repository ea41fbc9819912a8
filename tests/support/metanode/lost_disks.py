"""Makes data nodes lose their disks."""

from __future__ import annotations


def lose_disks(local, nodes):
    for node in nodes:
        node.kill()
    for node in nodes:
        flash = node.config_path.parent / "flash"
        size = flash.stat().st_size
        flash.unlink()
        with flash.open("wb") as empty:
            empty.truncate(size)
        node.start()
    local.wait_for_nodes(len(local.data_nodes))
