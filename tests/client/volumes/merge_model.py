"""Trees as plain dicts, and what a diff and a merge mean for them."""

from typing import NamedTuple


class Item(NamedTuple):
    kind: str
    etag: str
    content: bytes
    mode: int
    metadata: tuple


def item_of(entry, content=b""):
    content = entry.target.encode() or content
    return Item(entry.kind, entry.etag, content, entry.mode, tuple(sorted(entry.metadata.items())))


def tree_of(volume):
    """Reads a whole volume through a listing, which shares no code with a diff."""
    tree = {
        entry.path: item_of(entry, volume.get(entry.path) if entry.is_file else b"")
        for entry in volume.list(recursive=True)
    }
    # A listing omits implicit directories, and a diff only those without a mode of their own.
    implicit = volume.batch.stat({it for path in tree for it in above(path)} - tree.keys())
    return tree | {it.path: item_of(it) for it in implicit if it.mode != 0o755}


def without_content(tree):
    return {path: item._replace(content=b"") for path, item in tree.items()}


def above(path):
    return [path[: at + 1] for at in range(len(path) - 1) if path[at] == "/"]


def is_selected(path, paths):
    return paths is None or any(path == it or path.startswith(it + "/") for it in paths)


def replayed(tree, differences):
    """Returns what a reader of the differences takes the later state for."""
    gone = {it.before.path for it in differences if it.kind in ("deleted", "changed")}
    moves = {it.before.path: it.path for it in differences if it.kind == "renamed"}
    assert gone <= tree.keys()
    result = {}
    for path in tree.keys() - gone:
        moved = [it for it in (*above(path), path) if it in moves]
        new = moves[moved[-1]] + path[len(moved[-1]) :] if moved else path
        assert new not in result
        result[new] = tree[path]
    for each in differences:
        if each.kind == "added":
            assert each.path not in result
        # A directory that was never made explicitly can be renamed too.
        is_implicit = each.kind == "renamed" and each.after.is_dir and each.path not in result
        if each.after is not None and not is_implicit:
            result[each.path] = item_of(each.after)
    return without_content(result)


def changed_paths(base, later):
    return {path for path in base.keys() | later.keys() if base.get(path) != later.get(path)}


def with_paths_of(tree, source, paths):
    kept = {path: item for path, item in tree.items() if path not in paths}
    return kept | {path: source[path] for path in paths if path in source}


def _combined(base, ours, theirs):
    """Returns the item with both sides' changes of content and mode, or raises KeyError."""
    if theirs in (base, ours):
        return ours
    if None in (base, ours, theirs):
        raise KeyError
    triples = [[(it.kind, it.etag, it.content), it.mode] for it in (base, ours, theirs)]
    content, mode = (
        {old: new, new: new}[other] if new != old else other
        for old, new, other in zip(*triples, strict=True)
    )
    return Item(*content, mode, ours.metadata)


def merged(base, clone, origin, changed):
    """Returns the target after a merge of the `changed` paths in which nothing has moved, or None
    for a conflict. In a pull, `clone` and `origin` change places."""
    try:
        items = {it: _combined(base.get(it), clone.get(it), origin.get(it)) for it in changed}
    except KeyError:
        return None
    taken = {path for path in changed if origin.get(path) != items[path]}
    result = with_paths_of(origin, {path: it for path, it in items.items() if it}, taken)
    in_clone, in_result = _with_directories(clone), _with_directories(result)
    kept = _with_directories({it for it in origin if it in result})
    for path in taken - clone.keys():
        if path in in_result and path not in in_clone:
            return None  # The origin has added to a directory that the clone deleted.
    for path in taken & clone.keys():
        for new in (it for it in (*above(path), path) if it not in kept):
            twin = new[:-1] if new.endswith("/") else new + "/"
            if twin in kept and twin not in in_clone:
                return None
            if new in base and new in clone and new not in result:
                return None  # The origin has deleted a directory that the clone added to.
            if new in clone:
                result[new] = clone[new]
    return result


def places(tree):
    """Returns the paths of each content. No two writes have the same, so it identifies a file."""
    found = {}
    for path, item in tree.items():
        if item.content:
            found.setdefault(item.content, []).append(path)
    return found


def has_moves(base, later):
    before = places(base)
    return any(not {*paths} <= {*before.get(it, paths)} for it, paths in places(later).items())


def check_nothing_is_lost_silently(base, source, target, result, report, renames):
    """Each side's writes, deletions, moves and modes are in the result, unless a path is named."""
    trees = base, source, target, result
    located = list(map(places, trees))
    named = {it.rstrip("/") for it in report.conflicts}
    for new, old in renames:  # A conflict in a renamed directory has its new path.
        moved = (it for it in report.conflicts if it.startswith(new))
        named |= {(old + it[len(new) :]).rstrip("/") for it in moved}
    for content in {it for each in located for it in each}:
        paths = [each.get(content, []) for each in located]
        # An append keeps the first word, so that finds the file's other versions.
        versions = [
            path
            for tree in trees
            for path, item in tree.items()
            if item.content.split()[:1] == content.split()[:1]
        ]
        related = {it.rstrip("/") for path in versions for it in (path, *above(path))}
        if any(len(it) > 1 for it in paths[:3]) or named & related:
            continue
        old, ours, theirs, new = paths
        if ours and theirs and not old:  # Both have it from a pull that a rollback has undone.
            assert new
            continue
        is_expected = bool(ours) if bool(ours) != bool(old) else bool(theirs)
        assert len(new) == is_expected, (content[:9], paths, named)
        if not (old and new):
            continue
        if ours != old or theirs != old:
            assert new != old or (ours != old and theirs != old), (content[:9], paths, named)
        if new[0] in report.combined and not old == ours == theirs:
            continue  # It has replaced a file whose mode the other side has changed.
        old, ours, theirs, new = (tree[it[0]].mode for tree, it in zip(trees, paths, strict=True))
        assert new == (theirs if ours == old else ours), (content[:9], paths, named)


def _with_directories(paths):
    return {*paths, *(directory for path in paths for directory in above(path))}
