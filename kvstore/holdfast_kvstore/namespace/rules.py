"""Checks and steps that several file operations share."""

from __future__ import annotations

from holdfast_kvstore.errors import (
    AlreadyExists,
    ConditionFailed,
    FailedPrecondition,
    InvalidArgument,
    IsADirectory,
    NotFound,
)
from holdfast_kvstore.namespace import objects
from holdfast_kvstore.namespace.editor import Editor, bytes_freed
from holdfast_kvstore.namespace.operations import Data, Target
from holdfast_kvstore.namespace.tree import DIRECTORY, FILE, SYMLINK, Node
from holdfast_kvstore.objects.limits import (
    ETAG_CHARACTERS_MAX,
    FILE_BYTES_MAX,
    INLINE_BYTES_MAX,
    XATTR_BYTES_MAX,
)
from holdfast_kvstore.objects.names import (
    check_metadata,
    encode_file_path,
    encode_literal,
    shortened,
)
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns

_MODE_MAX = 0o7777

# ---------------------------------------------------------------------------- finding


def check_conditions(target: Target, found: Node | None) -> None:
    """Raises AlreadyExists or ConditionFailed unless `if_absent` and `if_match` hold.

    The ETag "*" matches whatever exists.
    """
    if found is not None and target.if_absent:
        raise AlreadyExists(f"{found.quoted} already exists")
    if not (wanted := target.if_match):
        return
    etag = "" if found is None else objects.as_file(found.inode).etag
    if found is None or wanted not in (etag, "*"):
        actual = "it does not exist" if found is None else f"its ETag is {etag!r}"
        raise ConditionFailed(
            f"{shortened(target.path)} does not match the ETag {shortened(wanted)}: {actual}",
            etag=etag,
        )


def new_path(target: Target) -> bytes:
    """Returns the path of a new file or object. Raises InvalidArgument."""
    is_key = target.as_object and target.path
    return encode_literal(target.path) if is_key else encode_file_path(target.path)


def find_replaced(editor: Editor, target: Target) -> tuple[bytes, Node | None]:
    """Returns the path of a new file and what it replaces, if the conditions hold."""
    path = new_path(target)
    replaced = objects.find_object(editor.tree, path)
    if replaced is None and target.as_object and editor.confines_links:
        check_not_below_link(editor, path)
    if replaced is not None or target.if_match:
        check_conditions(target, replaced)
    return path, replaced


def check_not_below_link(editor: Editor, key: bytes) -> None:
    """Refuses a key below a symbolic link. A put would create a directory with the link's name,
    which would hide the link's target, and a delete would leave the object readable."""
    found, _ = editor.tree.deepest_directory(key[: key.rfind(b"/") + 1])
    name, slash, _ = key[len(found) :].partition(b"/")
    link = editor.tree.exact(found + name) if name and slash else None
    if link is not None and link.inode.kind == SYMLINK:
        raise FailedPrecondition(
            f"{link.quoted} is a symbolic link: use the key that it leads to, or delete the link"
        )


def free_path(editor: Editor, target: Target) -> bytes:
    """Returns the path of a new file. Raises AlreadyExists, also for a directory of that name."""
    path = encode_file_path(target.path)
    if found := editor.tree.exact(path) or editor.tree.exact(path + b"/"):
        raise AlreadyExists(f"{found.quoted} already exists")
    return path


def find_regular_file(editor: Editor, target: Target) -> Node:
    """Returns the file that an operation changes in place, if its guard and conditions hold."""
    path = encode_literal(target.path)
    node = editor.tree.find_guarded(path, target.inode, target.by_number)
    if node.inode.kind == DIRECTORY:
        raise IsADirectory(f"{node.quoted} is a directory")
    if node.inode.kind != FILE or node.inode.special:
        what = "special file" if node.inode.special else "symbolic link"
        raise InvalidArgument(f"{node.quoted} is a {what}, not a regular file")
    check_conditions(target, node)
    return node


# ---------------------------------------------------------------------------- checking


def set_attributes(inode: ns.Inode, update: ns.AttributeUpdate) -> None:
    """Copies the fields that are present. Raises before it changes `inode`."""
    if (mode := update.mode) > _MODE_MAX:
        raise InvalidArgument(f"mode {mode:#o} is not valid: the limit is {_MODE_MAX:#o}")
    if sets_metadata := update.set_metadata:
        check_metadata(update.metadata)
    if sets_tags := update.set_tags:
        check_metadata(update.tags, "the set of tags")
    if update.xattrs or update.removed_xattrs:
        _set_xattrs(inode, update)
    if sets_metadata:
        inode.metadata.clear()
        inode.metadata.update(update.metadata)
    if sets_tags:
        inode.tags.clear()
        inode.tags.update(update.tags)
    has_field = update.HasField
    if mode or has_field("mode"):
        inode.mode = mode
    if (uid := update.uid) or has_field("uid"):
        inode.uid = uid
    if (gid := update.gid) or has_field("gid"):
        inode.gid = gid
    if (mtime_ns := update.mtime_ns) or has_field("mtime_ns"):
        inode.mtime_ns = mtime_ns
    if has_field("atime_ns"):
        inode.atime_ns = update.atime_ns


def _set_xattrs(inode: ns.Inode, update: ns.AttributeUpdate) -> None:
    stored, given, removed = inode.xattrs, update.xattrs, update.removed_xattrs
    xattrs = {name: stored[name] for name in stored} if stored else {}
    if update.xattrs_must_be_new and (found := xattrs.keys() & set(given)):
        raise AlreadyExists(f"the extended attribute {shortened(min(found))} already exists")
    if update.xattrs_must_exist and (missing := {*removed, *given} - xattrs.keys()):
        raise NotFound(
            f"the extended attribute {shortened(min(missing))} does not exist",
            reason=Reason.NO_XATTR,
        )
    for name in removed or ():
        xattrs.pop(name, None)
    for name in given:
        xattrs[name] = given[name]
    total = sum([len(name.encode()) + len(value) for name, value in xattrs.items()])
    if total > XATTR_BYTES_MAX or "" in xattrs:
        raise InvalidArgument(
            f"extended attributes must have names, and at most {XATTR_BYTES_MAX} bytes together",
            reason=Reason.XATTRS_FULL,
        )
    stored.clear()
    for name, value in xattrs.items():  # A loop is faster than protobuf's `update`.
        stored[name] = value


def checked_etag(etag: str) -> str:
    """Returns the ETag that the caller chose, which may be empty. Raises InvalidArgument."""
    if (
        len(etag) > ETAG_CHARACTERS_MAX
        or not (etag.isascii() and etag.isprintable())
        or '"' in etag
    ):
        raise InvalidArgument(
            f"an ETag has at most {ETAG_CHARACTERS_MAX} printable ASCII characters, and no quotes"
        )
    return etag


def check_inline(data: Data, offset: int) -> None:
    """Raises InvalidArgument unless the inline data may be written at `offset`."""
    if data.pieces or offset + len(data.inline) > INLINE_BYTES_MAX:
        raise InvalidArgument(
            f"inline data must lie within the first {INLINE_BYTES_MAX} bytes, without other data"
        )


def check_file_size(size: int) -> None:
    """Raises InvalidArgument if a file cannot have this size."""
    if size > FILE_BYTES_MAX:
        raise InvalidArgument(
            f"the file would have {size} bytes, and the limit is {FILE_BYTES_MAX} (1 TiB)"
        )


def check_growth(editor: Editor, size: int, replaced: Node | None) -> None:
    """Raises QuotaExceeded unless a new file of `size` bytes fits in place of `replaced`."""
    if replaced is None or editor.is_retained(replaced):
        editor.check_quotas(size, 1)
    else:
        editor.check_quotas(size - bytes_freed(replaced.inode), 0)


# ---------------------------------------------------------------------------- storing


def store_file(
    editor: Editor,
    target: Target,
    etag: str,
    inode: ns.Inode,
    replaced: Node | None,
    counted_bytes: int = 0,
) -> Node:
    """Creates or replaces the file at the target's path. Raises before it changes anything.

    `counted_bytes` of the file are already charged to the quota, so the quota check leaves them
    out. The caller must release that earlier charge.
    """
    path, etag = target.path.encode(), etag and checked_etag(etag)
    check_growth(editor, inode.size - counted_bytes, replaced)
    inode.etag, inode.stored_at_ms = etag or editor.next_etag(), editor.now_ms
    inode.version = editor.begin_version(path, replaced)
    node = objects.set_object(editor, path, inode, replaced)
    editor.record("put", node)
    return node
