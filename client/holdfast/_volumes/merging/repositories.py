"""Combines two `.git` directories, so that no commit of either side is lost.

The target gets all of the source's objects. If only the source has moved a ref, the target takes
over its refs and its index. Otherwise the target keeps its own, and gets the source's changed refs
under `refs/remotes/SOURCE/`, as from `git fetch`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from holdfast._volumes.differences import Difference
from holdfast._volumes.merging.trees import BASE, SOURCE, TARGET, Tree, Trees
from holdfast_proto import namespace_pb2 as ns

_Answer = ns.MergeAnswer
_Refs = dict[str, str]
_OBJECT_ID = re.compile(r"[0-9a-f]{40}([0-9a-f]{24})?")
_OBJECTS = re.compile(r"(lfs/)?objects/(?!info/|pack/multi-pack-index)")
"""Files that are named by their content. The others describe one side's set of packs."""
_CHECKOUT = re.compile(r"refs/|reftable/|(HEAD|packed-refs|index)$")
_SUBMODULE = re.compile(r"(modules/.+?/)(objects/|refs/|reftable/|logs/|(HEAD|packed-refs)$)")
_REFTABLE = "reftable/tables.list"
_STASHES = "logs/refs/stash"
_STASH = re.compile(r"^\w+ (\w+) ", re.MULTILINE)
_LOOSE_REF = re.compile(r"refs/.*(?<!\.lock)|worktrees/[^/]+/HEAD")
_NAMED_MAX = 20
_REF_BYTES_MAX = 64 << 20


class _CannotCombineError(Exception):
    """One side has deleted the repository, or its refs cannot be read."""


def answer_for_repository(trees: Trees, directory: str) -> tuple[list[_Answer], str]:
    """Returns the answers, of which the last is for the directory, and a note for the report."""
    differences = list(trees.differences(TARGET, SOURCE, directory))
    changed = {it.path for it in trees.differences(BASE, SOURCE, directory)}
    found = (_SUBMODULE.match(it, len(directory)) for it in changed)
    roots = sorted({directory, *(directory + it[1] for it in found if it)}, key=len, reverse=True)
    touched = {it.path for it in trees.differences(BASE, TARGET, directory)}
    answers: list[_Answer] = []
    notes, is_taken = [], True
    try:
        for root in roots:
            own = [it for it in differences if it.path.startswith(root)]
            differences = [it for it in differences if not it.path.startswith(root)]
            repository = _Repository(trees, root, any(it.startswith(root) for it in touched))
            answers += repository.answers(own, changed, touched)
            is_taken &= repository.source_leads
            notes += repository.notes
    except _CannotCombineError:
        return [_Answer(path=directory, verdict=_Answer.CONFLICT)], ""
    for answer in answers:
        answer.is_in_repository = True
    last = _Answer(path=directory, verdict=_Answer.TAKE if is_taken else _Answer.KEEP)
    return [*answers, last], "; ".join(notes)


class _Repository:
    """A `.git` directory, or that of a submodule in it."""

    def __init__(self, trees: Trees, root: str, is_touched: bool) -> None:
        self._trees, self._root = trees, root
        base, source, target = map(self._refs, (BASE, SOURCE, TARGET))
        self._base, self._source, self._target = base, source, target
        if base and ("HEAD" in source) != ("HEAD" in target):
            raise _CannotCombineError
        # If the source has only fetched the target's branches, the base has them and it does not.
        fetched = (it for it in source if it.startswith(_remote(trees.target_name)))
        is_apart = any(it not in base and source[it] in target.values() for it in fetched)
        self.source_leads = target == base and (source != base or not is_touched) and not is_apart
        self.notes: list[str] = []
        self._left: list[str] = []

    def answers(
        self, differences: list[Difference], changed: set[str], touched: set[str]
    ) -> Iterator[_Answer]:
        """`changed` and `touched` are the paths that the source and the target have changed."""
        for difference in differences:
            path, name = difference.path, difference.path.removeprefix(self._root)
            if _OBJECTS.match(name):
                is_taken = difference.kind == "added"
            elif self.source_leads:
                is_taken = bool(_CHECKOUT.match(name)) or path not in touched
            else:
                is_taken = False
            if is_taken and name == "index" and path in touched:
                self.notes.append(f"the index of {self._trees.target_name} was replaced")
            if is_taken:
                yield _Answer(path=path, verdict=_Answer.TAKE)
            elif path in changed and not name.startswith(("objects/", "refs/", "logs/")):
                self._left += [] if name.endswith("/") else [name]
        if not self.source_leads:
            yield from self._fetched_refs()
        if self._left:
            named = ", ".join(self._left[:_NAMED_MAX]) + ", ..." * (len(self._left) > _NAMED_MAX)
            self.notes.append(f"not taken from {self._trees.source_name}: {named}")

    def _fetched_refs(self) -> Iterator[_Answer]:
        """Gives each new commit of the source a ref. It never moves a ref of the target."""
        saved, known = [], {*self._target.values()}
        for name in sorted({*self._source, *self._base}):
            value = self._source.get(name, "")
            if value in (self._base.get(name, ""), self._target.get(name, "")):
                continue
            if name == _REFTABLE or _REFTABLE in self._target:
                raise _CannotCombineError
            is_tag = name.startswith("refs/tags/") and name not in self._target
            if not _OBJECT_ID.fullmatch(value) or (value in known and not is_tag):
                self._left += [name] if name.startswith("refs/") else []
                continue
            short = name.removeprefix("refs/").removeprefix("heads/").replace("/", "-")
            short = "detached" if short == "HEAD" else short
            new = name if is_tag else _remote(self._trees.source_name) + short
            new += f"-{value[:12]}" * (new in self._target)
            self._target[new] = value
            answer = self._trees.written(self._root + new, f"{value}\n".encode())
            answer.path = self._root + new
            saved.append(new.removeprefix("refs/").removeprefix("remotes/"))
            yield answer
        if saved:
            named = ", ".join(saved[:_NAMED_MAX]) + ", ..." * (len(saved) > _NAMED_MAX)
            self.notes.append(f"both sides have committed; new refs: {named}")

    def _refs(self, tree: Tree) -> _Refs:
        """Returns what each ref, each HEAD and each older stash holds. The files of a reftable
        count as one opaque ref."""
        names = ["packed-refs", "HEAD", _REFTABLE, _STASHES]
        for directory in ("refs/", "worktrees/"):
            paths = self._trees.files_in(tree, self._root + directory)
            names += filter(_LOOSE_REF.fullmatch, (it.removeprefix(self._root) for it in paths))
        opened = zip(names, self._trees.open(tree, [self._root + it for it in names]), strict=True)
        files = {name: (file, 0, file.size) for name, file in opened if file}
        if sum(end for _, _, end in files.values()) > _REF_BYTES_MAX:
            raise _CannotCombineError
        texts = (
            it.decode(errors="replace").strip() for it in self._trees.read(tree, [*files.values()])
        )
        refs = dict(zip(files, texts, strict=True))
        older = _STASH.findall(refs.pop(_STASHES, ""))[:-1]
        refs |= {f"refs/stash-{it[:12]}": it for it in older}
        packed = (it.partition(" ") for it in refs.pop("packed-refs", "").split("\n"))
        return {name: value for value, _, name in packed if _OBJECT_ID.fullmatch(value)} | refs


def _remote(volume: str) -> str:
    return f"refs/remotes/{volume.replace('.', '-')}/"
