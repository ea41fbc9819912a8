"""Finds the current paths of the inodes that an operation names.

Only an inode that has been moved stores its parent and name. Any other inode still has the parent
and name that the caller saw. So volumes of earlier releases need no migration, and creating a file
writes nothing extra.
"""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_kvstore.errors import NotFound
from holdfast_kvstore.namespace.tree import ROOT, Tree, inode_key, split
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.limits import STORED_PATH_BYTES_MAX
from holdfast_kvstore.objects.names import encode_literal
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.state.namespace.change_log import reset_position
from holdfast_metanode.state.rights import VolumeRights
from holdfast_proto import namespace_pb2 as ns

_Location = tuple[int, bytes]
"""The inode number of a directory, and a name in that directory."""


def check_not_reset(volume: ns.VolumeRecord, lineage: ns.Lineage) -> None:
    """Raises NotFound if the volume was rolled back or restored after the caller's `lineage`."""
    if (position := reset_position(volume)) > lineage.position:
        raise NotFound(
            f"volume {volume.name!r} was rolled back or restored",
            reason=Reason.STALE,
            reset=str(position),
        )


def present_path(
    tree: Tree, rights: VolumeRights, path: str, directories: Sequence[int], inode: int
) -> str:
    """Returns the current path of `inode`. If `inode` is 0, it returns the last name of `path`,
    under the current path of its directory.

    `directories` are the inode numbers of the directories along `path`, as in `Lineage`. If it
    finds no path that the key may list, it returns `path` itself. A caller thus learns nothing that
    a listing would not show.
    """
    above, name = split(encode_literal(path))
    if not directories or len(directories) > above.count(b"/") + 1:
        return path
    seen: dict[int, _Location] = {}
    for index in range(len(directories) - 1, 0, -1):
        above, directory_name = split(above)
        seen[directories[index]] = directories[index - 1], directory_name
    if tree.directory(above) != directories[0]:
        return path
    stored = _location(tree, inode) if inode else None
    for parent, text in filter(None, [(directories[-1], name), stored]):
        below = _path_below(tree, directories[0], parent, seen)
        if below is None or tree.directory(above + below) != parent:
            continue
        found = above + below + text
        if inode and ((node := tree.exact(found)) is None or node.number != inode):
            continue
        if rights.allows(Action.LIST, found.decode()):
            return found.decode()
    return path


def _path_below(tree: Tree, top: int, number: int, seen: dict[int, _Location]) -> bytes | None:
    """Returns the likely path from directory `top` down to `number`. The caller must check it."""
    path = b""
    while number != top:
        location = None if number == ROOT else _location(tree, number) or seen.get(number)
        if location is None or len(path) > STORED_PATH_BYTES_MAX:
            return None
        number, path = location[0], location[1] + path
    return path


def _location(tree: Tree, number: int) -> _Location | None:
    tree.lookups += 1
    inode = tree.unsaved.get(number) or ns.Inode.FromString(tree.rows.get(inode_key(number)) or b"")
    return (inode.location.parent, inode.location.name) if inode.HasField("location") else None
