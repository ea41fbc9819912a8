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
    return {
        entry.path: item_of(entry, volume.get(entry.path) if entry.is_file else b"")
        for entry in volume.list(recursive=True)
    }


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


def merged(base, clone, origin, changed):
    """Returns the origin after a merge of the `changed` paths, or None for a conflict."""
    if any(origin.get(path) not in (base.get(path), clone.get(path)) for path in changed):
        return None
    taken = {path for path in changed if origin.get(path) != clone.get(path)}
    result = with_paths_of(origin, clone, taken)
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


def _with_directories(paths):
    return {*paths, *(directory for path in paths for directory in above(path))}
