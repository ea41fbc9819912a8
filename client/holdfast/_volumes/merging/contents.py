"""Answers a merge's questions about files that both sides have changed."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from holdfast._volumes.data.reading import Layout
from holdfast._volumes.merging.trees import BASE, SOURCE, TARGET, Tree, Trees
from holdfast_proto import namespace_pb2 as ns

_TEXT_BYTES_MAX = 1 << 20
_COMPARED_BYTES_MAX = 1 << 30
"""Larger files are not read to find out whether they are equal, as writers are waiting."""
_CHUNK_BYTES = 4 << 20
_FILES_AT_ONCE = 25
_Answer = ns.MergeAnswer


class _File(NamedTuple):
    tree: Tree
    layout: Layout
    content: bytes | None
    """None for a file that is too large to be merged as text."""


def answer_for_files(trees: Trees, questions: Sequence[ns.MergeQuestion]) -> Iterator[_Answer]:
    """Yields an answer for each question."""
    for first in range(0, len(questions), _FILES_AT_ONCE):
        some = questions[first : first + _FILES_AT_ONCE]
        paths, target_paths = [it.path for it in some], [it.target_path for it in some]
        sides = _load(trees, BASE, paths), _load(trees, SOURCE, paths)
        for question, *files in zip(some, *sides, _load(trees, TARGET, target_paths), strict=True):
            answer = _answer(trees, question.target_path, *files)
            answer.path = question.path
            yield answer


def _load(trees: Trees, tree: Tree, paths: list[str]) -> list[_File | None]:
    layouts = trees.open(tree, paths)
    small = [(it, 0, it.size) for it in layouts if it and it.size <= _TEXT_BYTES_MAX]
    contents = iter(trees.read(tree, small))
    return [
        _File(tree, it, next(contents) if it.size <= _TEXT_BYTES_MAX else None) if it else None
        for it in layouts
    ]


def _answer(
    trees: Trees, path: str, base: _File | None, source: _File | None, target: _File | None
) -> _Answer:
    if _is_equal(trees, source, target) or _is_equal(trees, base, source):
        return _Answer(verdict=_Answer.KEEP)
    if _is_equal(trees, base, target):
        return _Answer(verdict=_Answer.TAKE)
    texts = [it.content for it in (base, target, source) if it and it.content is not None]
    if len(texts) == 3:
        from holdfast._volumes.merging.text import merged_text

        if (merged := merged_text(*texts)) is not None:
            return (
                _Answer(verdict=_Answer.KEEP) if merged == texts[1] else trees.written(path, merged)
            )
    return _Answer(verdict=_Answer.CONFLICT)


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
