"""Describes a volume with all that an export keeps, without using the code of exports."""

import hashlib
import re
from collections import defaultdict

from holdfast_proto import namespace_pb2 as ns

_FIELDS = ("kind", "mode", "uid", "gid", "mtime_ns", "target", "special", "device", "implicit")


def tree_of(volume):
    """Returns the attributes, the content and the other names of each path."""
    found, names, pending = {}, defaultdict(list), [""]
    while pending:
        path = pending.pop()
        query = ns.ReadOperation(kind=ns.ReadOperation.OPEN, volume=volume._id, path=path)
        with volume._reader.open_each([query])[0] as file:
            inode, is_directory = file.entry.inode, path[-1:] in ("", "/")
            size = inode.content_bytes if is_directory else inode.size
            # A huge sparse file is compared by its two ends.
            ranges = [(0, size)] if size < 1 << 28 else [(0, 1 << 20), (size - (1 << 20), size)]
            content = b"".join(volume._reader.read_bytes(file, *it) for it in ranges)
        names[file.entry.number].append(path)
        found[path] = {name: getattr(inode, name) for name in _FIELDS} | {
            "content": (size, hashlib.sha256(content).hexdigest()),
            "maps": [dict(it) for it in (inode.metadata, inode.tags, inode.xattrs)],
            "limit": [list(inode.link_limit.readable), list(inode.link_limit.writable)],
            "md5": re.fullmatch("[0-9a-f]{32}", inode.etag) and inode.etag,
            "names": names[file.entry.number],
        }
        if is_directory:
            query = ns.ReadOperation(kind=ns.ReadOperation.LIST, volume=volume._id, path=path)
            pending += [it.path for page in volume._namespace.pages(query) for it in page.entries]
    return found


def lasting(tree):
    """Leaves out what a later export may miss: the times of directories."""
    return tree | {path: tree[path] | {"mtime_ns": 0} for path in tree if path[-1:] in ("", "/")}


def lasting_tree_of(volume):
    return lasting(tree_of(volume))
