"""Describes files and directories as fsspec does, with symbolic links followed."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

from holdfast import Entry, Volume
from holdfast.errors import HoldfastError, InvalidArgument, IsADirectory, NotFound, PermissionDenied
from holdfast_kvstore.objects.names import is_valid_path

Info = dict[str, Any]
_Result = TypeVar("_Result")
_UNFOLLOWED = (NotFound, IsADirectory, InvalidArgument, PermissionDenied)
"""The errors of a symbolic link that leads to nothing which the key can use."""


def following(volume: Volume, path: str, read: Callable[[str], _Result]) -> _Result:
    """Calls `read` with a path. On NotFound, it resolves the path's links and tries again."""
    try:
        return read(path)
    except NotFound:
        if (resolved := volume.batch.resolve([path])[0]) == path:
            raise
    return read(resolved)


def directory_info(name: str) -> Info:
    """Describes a directory of which only the name is known."""
    return {"name": name, "type": "directory", "size": 0}


def path_info(volume: Volume, path: str) -> Info:
    """Describes one path."""
    try:
        entry = volume.stat(path)
    except NotFound:
        directory, slash, name = path.rpartition("/")
        if not slash or (resolved := volume.batch.resolve([f"{directory}/"])[0]) == f"{directory}/":
            raise
        entry = volume.stat(resolved + name)
    return _infos(volume, [(path, entry)])[0]


def list_directory(volume: Volume, path: str) -> list[Info]:
    """Describes the entries of a directory, or one file."""
    named = [it for it in _list(volume, path, recursive=False) if it[0] != f"{path}/"]
    if not named and (top := path_info(volume, path))["type"] != "directory":
        return [top]
    return _infos(volume, named)


def list_tree(volume: Volume, path: str, with_directories: bool) -> Iterator[Info]:
    """Describes all that is below a directory, or one file.

    It takes one recursive listing, and a further one for each link to a directory.
    """
    prefix, named = path and f"{path}/", _list(volume, path, recursive=True)
    previous = None
    for (name, entry), info in zip(named, _infos(volume, named), strict=True):
        # The listing omits implicit directories, so derive them from the paths of their entries.
        end = name.find("/", len(prefix)) + 1
        while with_directories and 0 < end < len(name):
            if previous is None or not previous.startswith(name[:end]):
                yield directory_info(f"{volume.name}/{name[: end - 1]}")
            end = name.find("/", end) + 1
        previous = name
        if entry.target and info["type"] == "directory":
            yield from list_tree(volume, name, with_directories)
        elif with_directories or not entry.is_dir:
            yield info
    if previous is None or with_directories:
        top = path_info(volume, path)
        if previous is not None and top["type"] != "directory":  # A file has the same name.
            top = directory_info(top["name"])
        if with_directories or top["type"] != "directory":
            yield top


def _list(volume: Volume, path: str, *, recursive: bool) -> list[tuple[str, Entry]]:
    """Returns each entry below a directory, with its path through the links in `path`."""
    prefix = resolved = path and f"{path}/"
    entries = list(volume.list(prefix, recursive=recursive))
    if not entries:
        with contextlib.suppress(NotFound):
            resolved = volume.batch.resolve([prefix])[0]
        if resolved != prefix:
            entries = list(volume.list(resolved, recursive=recursive))
    return [(prefix + entry.path[len(resolved) :], entry) for entry in entries]


def _infos(volume: Volume, named: Sequence[tuple[str, Entry]]) -> list[Info]:
    """Returns fsspec's description of each entry. A symbolic link is described as its target."""
    behind = _behind_links(volume, [path for path, entry in named if entry.target])
    infos = []
    for path, own in named:
        entry = behind.get(path, own)
        link = {"islink": True, "destination": own.target} if own.target else {"islink": False}
        infos.append(
            {
                "name": f"{volume.name}/{path}".removesuffix("/"),
                "type": "other" if entry.kind == "symlink" else entry.kind,
                "size": entry.size,
                "mtime": entry.mtime,
                "mode": entry.mode,
                "etag": entry.etag,
                "metadata": dict(entry.metadata),
                **link,
            }
        )
    return infos


def _behind_links(volume: Volume, links: list[str]) -> dict[str, Entry]:
    """Returns the entry that each link leads to, if it can be followed."""
    links = [path for path in links if is_valid_path(path)]
    resolved = _found(links, volume.batch.resolve(links, return_exceptions=True))
    resolved = {link: path for link, path in resolved.items() if is_valid_path(path)}
    behind = _found(list(resolved), volume.batch.stat(resolved.values(), return_exceptions=True))
    for link in [link for link, entry in behind.items() if entry.target]:
        # Below feature level 9, only the client follows links, and only to files.
        with contextlib.suppress(*_UNFOLLOWED), volume.pin(link) as file:
            behind[link] = file.info
    return behind


def _found(paths: list[str], outcomes: list[Any]) -> dict[str, Any]:
    for outcome in outcomes:
        if isinstance(outcome, HoldfastError) and not isinstance(outcome, _UNFOLLOWED):
            raise outcome
    pairs = zip(paths, outcomes, strict=True)
    return {path: it for path, it in pairs if not isinstance(it, HoldfastError)}
