"""Answers a merge's questions about files that both sides have changed."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cache, partial
from typing import NamedTuple

from holdfast._volumes.data.reading import Layout
from holdfast._volumes.merging.similar import MovedTexts
from holdfast._volumes.merging.trees import BASE, SOURCE, TARGET, Tree, Trees
from holdfast_kvstore.objects.limits import MERGED_TEXT_BYTES_MAX
from holdfast_proto import namespace_pb2 as ns

_COMPARED_BYTES_MAX = 1 << 30
"""Larger files are not read to find out whether they are equal, as writers are waiting."""
_CHUNK_BYTES = 4 << 20
_FILES_AT_ONCE = 25
_PREFETCHED_BYTES_MAX = 1 << 20
_Answer = ns.MergeAnswer


class _File(NamedTuple):
    tree: Tree
    layout: Layout
    content: bytes | None
    """None for a file that is too large to be read before it is needed."""


class Contents:
    """Answers the questions of one merge."""

    def __init__(self, trees: Trees) -> None:
        self._trees = trees
        self._moved = cache(partial(MovedTexts, trees))

    def answers(self, questions: Sequence[ns.MergeQuestion]) -> Iterator[_Answer]:
        for first in range(0, len(questions), _FILES_AT_ONCE):
            some = questions[first : first + _FILES_AT_ONCE]
            paths, target_paths = [it.path for it in some], [it.target_path for it in some]
            sides = (
                self._load(BASE, paths),
                self._load(SOURCE, paths),
                self._load(TARGET, target_paths),
            )
            for question, *files in zip(some, *sides, strict=True):
                answer = self._answer(question.target_path, *files)
                answer.path = question.path
                yield answer

    def _load(self, tree: Tree, paths: list[str]) -> list[_File | None]:
        layouts = self._trees.open(tree, paths)
        small = [(it, 0, it.size) for it in layouts if it and it.size <= _PREFETCHED_BYTES_MAX]
        contents = iter(self._trees.read(tree, small))
        return [
            _File(tree, it, next(contents) if it.size <= _PREFETCHED_BYTES_MAX else None)
            if it
            else None
            for it in layouts
        ]

    def _content(self, file: _File) -> bytes:
        if file.content is not None:
            return file.content
        return self._trees.read(file.tree, [(file.layout, 0, file.layout.size)])[0]

    def _answer(
        self, path: str, base: _File | None, source: _File | None, target: _File | None
    ) -> _Answer:
        trees, moved_to = self._trees, None
        if _is_equal(trees, source, target) or _is_equal(trees, base, source):
            return _Answer(verdict=_Answer.KEEP)
        if _is_equal(trees, base, target):
            return _Answer(verdict=_Answer.TAKE)
        is_text = base is not None and base.layout.size <= MERGED_TEXT_BYTES_MAX
        lacking = [side for side, file in ((TARGET, target), (SOURCE, source)) if not file]
        for side in lacking if is_text else ():
            if moved_to := self._moved(side).destination(path):
                if not (source or target):
                    return _Answer(verdict=_Answer.CONFLICT, moved_to=moved_to)
                (moved,) = self._load(side, [moved_to])
                source, target = source or moved, target or moved
        files = [
            it for it in (base, target, source) if it and it.layout.size <= MERGED_TEXT_BYTES_MAX
        ]
        texts = list(map(self._content, files)) if len(files) == 3 else []
        merged = _merged(*texts) if texts else None
        if merged is None:
            return _Answer(verdict=_Answer.CONFLICT)
        if merged == texts[1] and not moved_to:
            return _Answer(verdict=_Answer.KEEP)
        answer = trees.written(moved_to or path, merged)
        answer.moved_to = moved_to or ""
        return answer


def _merged(base: bytes, ours: bytes, theirs: bytes) -> bytes | None:
    from holdfast._volumes.merging.text import merged_text  # libgit2 takes long to load.

    return merged_text(base, ours, theirs)


def _is_equal(trees: Trees, first: _File | None, second: _File | None) -> bool:
    if first is None or second is None or (size := first.layout.size) != second.layout.size:
        return False
    if first.content is not None or size > _COMPARED_BYTES_MAX:
        return first.content is not None and first.content == second.content
    for start in range(0, size, _CHUNK_BYTES):
        end = min(size, start + _CHUNK_BYTES)
        one, other = (trees.read(it.tree, [(it.layout, start, end)]) for it in (first, second))
        if one != other:
            return False
    return True
