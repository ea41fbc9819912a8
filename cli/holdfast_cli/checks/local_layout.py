"""The checks that `holdfast up` runs before it starts any daemon."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

from holdfast.errors import InvalidArgument
from holdfast.local_cluster import LocalLayout
from holdfast_kvstore.runtime.memory_room import room_for_memory

_OPTIONS = (("data_nodes", "--data-nodes"), ("arena_mib", "--arena"))


def check_arenas(layout: LocalLayout) -> None:
    """Raises InvalidArgument if the arenas, which are allocated at startup, exceed free memory."""
    free_bytes = room_for_memory()
    if free_bytes is None:
        return
    available_mib = max(0, free_bytes) >> 20
    if layout.data_nodes * layout.arena_mib <= available_mib:
        return
    most = available_mib // layout.data_nodes // 16 * 16
    advice = f"use --arena {most} or less" if most else "free some memory"
    if layout.data_nodes > 1:
        advice += ", or fewer data nodes"
    raise InvalidArgument(
        f"{layout.data_nodes} data node(s) of {layout.arena_mib} MiB need "
        f"{layout.data_nodes * layout.arena_mib} MiB of memory, {available_mib} MiB are "
        f"available: {advice}"
    )


def changes_of(layout: LocalLayout, folder: Path | None) -> Iterator[str]:
    """Yields a warning for each way in which `layout` differs from the last run in `folder`. An
    unreadable folder yields nothing, because starting the cluster reports that error."""
    if folder is None:
        return
    try:
        before = json.loads((folder / "cluster.json").read_text())["layout"]
        changed = [
            (option, before[name], getattr(layout, name))
            for name, option in _OPTIONS
            if before[name] != getattr(layout, name)
        ]
        flash_mib = before.get("flash_mib", 0)
        had_default_flash = before.get("durable_flash", False)
    except (OSError, ValueError, KeyError, TypeError, AttributeError):
        return
    for option, old, new in changed:
        yield f"{folder} last ran with {option} {old}; it now runs with {new}"
    if before["data_nodes"] > layout.data_nodes:
        yield (
            "the omitted data nodes keep their placement groups until you remove them: see "
            "`holdfast status`, then `holdfast node remove ID --force`"
        )
    if had_default_flash and not layout.durable_flash:
        yield f"{folder} last ran with the default flash: " + (
            f"its flash keeps its size, unless {folder}/data-*/flash are deleted with their data"
            if layout.flash_mib
            else "with --flash 0, its volumes and durable spaces cannot be read"
        )
    elif flash_mib and layout.durable_flash:
        yield (
            f"{folder} last ran with --flash {flash_mib}: its flash keeps its size and data, "
            "but without that option, new cache blocks stay in memory"
        )
    elif flash_mib and flash_mib != layout.flash_mib:
        yield f"{folder} was created with --flash {flash_mib}: " + (
            f"its flash keeps that size, unless {folder}/data-*/flash are deleted with their blocks"
            if layout.flash_mib
            else "with --flash 0, the blocks on flash are not found"
        )
