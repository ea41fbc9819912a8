"""Reads the three trees of a merge that is waiting for its client, and stores data for it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from typing import TypeAlias

from holdfast._meta import metadata_methods as methods
from holdfast._volumes.batcher import checked
from holdfast._volumes.data.reading import Layout, Reader
from holdfast._volumes.data.writing import Writer
from holdfast._volumes.differences import Difference, read_diff
from holdfast._volumes.ignores import Ignores
from holdfast._volumes.namespace import Namespace, volume_request
from holdfast._volumes.values import permitted_prefixes
from holdfast.errors import Expired, IsADirectory, NotFound
from holdfast_kvstore.objects.limits import INLINE_BYTES_MAX
from holdfast_proto import namespace_pb2 as ns

Tree: TypeAlias = ns.MergeTree.ValueType
BASE, SOURCE, TARGET = ns.MERGE_TREE_BASE, ns.MERGE_TREE_SOURCE, ns.MERGE_TREE_TARGET
_Kind = ns.ReadOperation


class Trees:
    """The trees do not change while the merge lasts. Each read calls `keep_alive`.

    Args:
        held: Releases the opened files and the stored data, once the merge has ended.
    """

    def __init__(
        self,
        namespace: Namespace,
        outcome: ns.MergeOutcome,
        keep_alive: Callable[[], None],
        held: ExitStack,
        ignores: Ignores,
    ) -> None:
        self._namespace, self._keep_alive, self._held = namespace, keep_alive, held
        self.source_name, self.target_name = outcome.source, outcome.target
        self._ignores = ignores
        source, self._target = (
            namespace.call(methods.DESCRIBE_VOLUME, volume_request(it))
            for it in (outcome.source, outcome.target)
        )
        self._readable = [permitted_prefixes(it, "read") for it in (source, self._target)]
        readers = Reader(namespace, source), Reader(namespace, self._target)
        self._readers = {SOURCE: readers[0], TARGET: readers[1], BASE: readers[1]}

    def may_read(self, *paths: str) -> bool:
        """Returns whether the key may read these paths on both sides."""
        return all(path.startswith(prefixes) for path in paths for prefixes in self._readable)

    def open(self, tree: Tree, paths: Sequence[str]) -> list[Layout | None]:
        """Opens files. None stands for one that is missing, or whose data a base has not kept."""
        self._keep_alive()
        found = self._readers[tree].open_each([self._query(_Kind.OPEN, tree, it) for it in paths])
        return [
            None
            if isinstance(it, NotFound | IsADirectory | Expired)
            else self._held.enter_context(checked(it))
            for it in found
        ]

    def read(self, tree: Tree, ranges: Sequence[tuple[Layout, int, int]]) -> list[bytes]:
        self._keep_alive()
        return list(map(checked, self._readers[tree].read_each(ranges))) if ranges else []

    def files_in(self, tree: Tree, directory: str) -> Iterator[str]:
        """Yields the paths of all files below a directory."""
        query = self._query(_Kind.LIST, tree, directory)
        query.recursive = True
        for page in self._namespace.pages(query):
            self._keep_alive()
            yield from (it.path for it in page.entries if not it.path.endswith("/"))

    def differences(self, earlier: Tree, later: Tree, directory: str) -> Iterator[Difference]:
        """Compares a directory path by path."""
        query = self._query(_Kind.DIFF, later, "")
        query.earlier_merge_tree, query.ignores_renames = earlier, True
        query.paths.append(directory)
        query.caches.extend(self._ignores.caches)
        yield from self._walk(query, Ignores([], has_caches=False), None)

    def changes(self, tree: Tree, excluded: list[str] | None = None) -> Iterator[Difference]:
        """Compares a side with the base, and adds what it leaves out to `excluded`."""
        query = self._query(_Kind.DIFF, tree, "")
        query.earlier_merge_tree = BASE
        query.caches.extend(self._ignores.caches)
        return self._walk(query, self._ignores, excluded)

    def excluded(self) -> Iterator[str]:
        """Yields the outermost excluded paths under which the source has changed something."""
        excluded: list[str] = []
        for _ in self.changes(SOURCE, excluded):
            pass
        yield from dict.fromkeys(excluded)

    def _walk(
        self, query: ns.ReadOperation, ignores: Ignores, excluded: list[str] | None
    ) -> Iterator[Difference]:
        def exists(path: str) -> bool:
            return self.open(SOURCE, [path]) != [None]

        token = None
        while True:
            self._keep_alive()
            page = read_diff(self._namespace, query, token, ignores, exists, excluded)
            yield from page.differences
            if (token := page.next_token) is None:
                return

    def written(self, path: str, data: bytes) -> ns.MergeAnswer:
        """Stores content for a path of the target, and returns the answer that puts it there."""
        answer = ns.MergeAnswer(verdict=ns.MergeAnswer.WRITE)
        if len(data) <= INLINE_BYTES_MAX:
            answer.inline = data
            return answer
        put = ns.WriteOperation(kind=ns.WriteOperation.PUT, volume=self._target.id, path=path)
        self._held.callback(Writer(self._namespace, self._target).stage(put, data).release)
        answer.pieces.extend(put.pieces)
        return answer

    def _query(self, kind: _Kind.Kind.ValueType, tree: Tree, path: str) -> ns.ReadOperation:
        query = ns.ReadOperation(kind=kind, volume=self._readers[tree].volume_id, path=path)
        query.merge_target, query.merge_tree = self._target.id, tree
        return query
