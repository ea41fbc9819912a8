"""Finds a text that one side has moved and also written again, so that only its lines show it."""

from __future__ import annotations

from collections import Counter
from itertools import islice

from holdfast._volumes.merging.trees import BASE, Tree, Trees
from holdfast_kvstore.objects.limits import MERGED_TEXT_BYTES_MAX, SEARCHED_CHANGES_MAX
from holdfast_kvstore.objects.units import repository_of

_READ_BYTES_MAX = 32 << 20
"""If a side has deleted and added more than this, nothing is searched."""
_SIMILARITY_MIN = 0.5
"""As in git."""
_Lines = Counter[bytes]


class MovedTexts:
    """The files that one side has deleted, added and renamed since the base."""

    def __init__(self, trees: Trees, tree: Tree) -> None:
        self._trees = trees
        differences = list(islice(trees.changes(tree), SEARCHED_CHANGES_MAX))
        self._renamed = {
            it.before.path: it.path for it in differences if it.kind == "renamed" and it.before
        }
        deleted, added = (
            [
                entry
                for it in differences
                if it.kind == kind and (entry := it.before or it.after) and entry.is_file
                if 0 < entry.size <= MERGED_TEXT_BYTES_MAX and not repository_of(it.path.encode())
                if trees.may_read(entry.path)
            ]
            for kind in ("deleted", "added")
        )
        is_large = sum(it.size for it in (*deleted, *added)) > _READ_BYTES_MAX
        if is_large or len(differences) == SEARCHED_CHANGES_MAX:
            deleted = added = []
        self._deleted = _lines(trees, BASE, [it.path for it in deleted])
        self._added = _lines(trees, tree, [it.path for it in added])

    def destination(self, path: str) -> str | None:
        """Returns the file's new path. Each of the two must be the other's one best match."""
        if path not in self._deleted:
            renamed = self._renamed.get(path)
            return renamed if renamed and self._trees.may_read(renamed) else None
        best = _best_match(self._deleted[path], self._added)
        return best if best and _best_match(self._added[best], self._deleted) == path else None


def _lines(trees: Trees, tree: Tree, paths: list[str]) -> dict[str, _Lines]:
    """Returns, for each file, how many of its bytes each distinct line makes up."""
    files = {
        path: (it, 0, it.size)
        for path, it in zip(paths, trees.open(tree, paths), strict=True)
        if it
    }
    counts = (Counter(it.splitlines(keepends=True)) for it in trees.read(tree, [*files.values()]))
    sizes = (Counter({line: count * len(line) for line, count in it.items()}) for it in counts)
    return dict(zip(files, sizes, strict=True))


def _best_match(lines: _Lines, others: dict[str, _Lines]) -> str | None:
    size = lines.total()
    scores = {path: (lines & it).total() / max(size, it.total()) for path, it in others.items()}
    top = max([_SIMILARITY_MIN, *scores.values()])
    best = [path for path, score in scores.items() if score == top]
    return best[0] if len(best) == 1 else None
