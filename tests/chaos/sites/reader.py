"""Reads all that one site shows of a volume."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import asdict, replace
from typing import Any, NamedTuple

import holdfast
from tests.chaos.sites.model import Content, Version


class View(NamedTuple):
    modelled: dict[str, Any]
    """What the model predicts."""
    assigned: dict[str, Any]
    """Includes what the home chooses, such as ETags and times. It outlasts a change of home."""
    info: dict[str, Any]
    """Usage, positions and redundancy, which all sites must report as the present home does."""


def read_volume(client: holdfast.Cluster, name: str) -> View:
    volume = client.volume(name)
    infos, settings = [volume.info(), *volume.snapshots()], volume.objects.settings()
    live = read_content(volume)
    order = [each.name.partition("@")[2] for each in infos[1:]]
    snapshots = {each: read_content(client.volume(f"{name}@{each}")) for each in order}
    modelled = {
        "live": live.modelled,
        "snapshot order": order,
        "snapshots": {each: view.modelled for each, view in snapshots.items()},
        "settings": (settings.versioning == "enabled", settings.properties, infos[0].quota_files),
    }
    assigned = {
        "live": live.assigned,
        "snapshots": {each: view.assigned for each, view in snapshots.items()},
        "settings": settings,
        "usage": {each.name: (each.used_bytes, each.files, each.created_at_ms) for each in infos},
    }
    may_be_old = dict.fromkeys(("free_bytes", "free_files", "reencoding"))
    return View(modelled, assigned, {it.name: asdict(replace(it, **may_be_old)) for it in infos})


def read_content(volume: holdfast.Volume) -> View:
    """Reads the files and versions of a volume or a snapshot."""
    entries = {entry.path: entry for entry in volume.list(recursive=True)}
    files = dict(zip(entries, volume.batch.get(entries), strict=True))
    listed = {(each.key, each.version): each for each in list_versions(volume)}
    names = [name for name, each in listed.items() if not each.is_delete_marker]
    with ExitStack() as stack:
        opened = [stack.enter_context(it) for it in _checked(volume.objects.open_many(names))]
        data = _checked(volume.objects.read_many((file, 0, None) for file in opened))
    stats = _checked(volume.objects.stat_many(names))
    stored = {
        name: Version(bytes(content), stat.metadata, stat.tags, stat.xattrs)
        for name, content, stat in zip(names, data, stats, strict=True)
    }
    versions: Content = {}
    for path, version in listed:
        versions[path] = (*versions.get(path, ()), stored.get((path, version)))
    return View({"files": files, "versions": versions}, {"files": entries, "versions": listed}, {})


def list_versions(volume: holdfast.Volume, prefix: str = "") -> list[holdfast.ObjectInfo]:
    pages = [volume.objects.list_page(prefix, versions=True)]
    while pages[-1].more:
        after = {"after": pages[-1].last_key, "after_version": pages[-1].last_version}
        pages.append(volume.objects.list_page(prefix, versions=True, **after))
    return [each for page in pages for each in page.objects]


def _checked(results: list[Any]) -> list[Any]:
    for result in results:
        if isinstance(result, holdfast.HoldfastError):
            raise result
    return results
