"""What one step of a merge works on: three trees, and the plan that earlier steps have left."""

from __future__ import annotations

from itertools import islice

from holdfast_kvstore.namespace.editor import Editor
from holdfast_kvstore.objects.names import directories_above
from holdfast_metanode.commands.files.context import Batch
from holdfast_metanode.commands.files.open_volumes import OpenVolumes
from holdfast_metanode.commands.merges.base import NextBase
from holdfast_metanode.commands.merges.plan import Plan, Table, inode_mark
from holdfast_metanode.commands.merges.sides import Sides
from holdfast_metanode.commands.merges.target import Target
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog, layers
from holdfast_metanode.state.namespace.diff import Diff
from holdfast_metanode.state.namespace.editor import VolumeEditor
from holdfast_metanode.state.namespace.selection import Selection
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns

_WORK_MAX = 4000
"""The rows that one step may touch, so that it does not stall Raft."""
_COMPARED_NAMES_MAX = 5000
_SIDES = {ns.MergeRequest.CLONE: "clone", ns.MergeRequest.ORIGIN: "origin"}


class Step:
    """The state of one merge step. Call `save` at the end, and then store the target's record."""

    def __init__(self, change: Change, command: records.MergeCommand, sides: Sides) -> None:
        self.writer = writer = change.writer
        self.command, self.sides, self.options = command, sides, command.request.options
        self.progress = progress = sides.target.merge
        self.outcome = ns.MergeOutcome()
        source = catalog.get_volume(writer, sides.source.tenant_number, sides.source.name)
        self.clone, self.origin = (
            (sides.target, source) if sides.is_pull else (source, sides.target)
        )
        self.names = {"source": "clone", "target": "origin"}
        """What messages call the two sides."""
        if sides.is_pull:
            self.names = {"source": "origin", "target": "clone"}
        preferred = _SIDES.get(command.request.prefer)
        self.source_wins = preferred == self.names["source"]
        self.target_wins = preferred == self.names["target"]
        self.does_clone_win = preferred == "clone"
        volumes = OpenVolumes(writer)
        self.batch = Batch(change, command.batch, volumes)
        # Count in a separate record. The tenant's usage and quotas apply only to the final result.
        staged, rules = progress.staged, change.hot.rules
        usage = meta.VolumeUsage(used_bytes=staged.used_bytes, files=staged.files)
        self._editor = VolumeEditor(writer, staged, usage, volumes.slices, change.now_ms, rules)
        volumes.editors[staged.id] = self._editor
        self.source = layers.tree_of(writer, progress.clone_layer, source)
        self.target = Target(self.batch, progress, self.source)
        self.base = NextBase(self.batch, progress.base_layer, staged if sides.is_pull else source)
        self.plan = Plan(self.batch, progress)
        self.selection = self.without_excluded(sides.selection)
        self.is_waiting = False
        """Whether the step must end, because the client has questions to answer."""

    @property
    def is_over(self) -> bool:
        trees = self.source, self.base.tree
        lookups = sum([tree.lookups * (1 + tree.rows.depth // 8) for tree in trees])
        return self.is_waiting or self.batch.work + lookups > _WORK_MAX

    @property
    def is_refused(self) -> bool:
        """Whether the merge has met a conflict that no side wins."""
        return self.progress.HasField("last_conflict") and not self.command.request.prefer

    @property
    def is_whole(self) -> bool:
        """Whether everything is merged, so that the source itself is the next base."""
        return self.selection.is_everything and not self.progress.leaves_paths

    def without_excluded(self, selection: Selection) -> Selection:
        """Returns a selection without the caches, and without the paths that were excluded."""
        result = selection.without_caches(self.options.caches)
        is_cache, plan = result.skips, self.plan

        def skips(path: bytes) -> bool:
            if not plan.has(Table.EXCLUDED):
                return is_cache(path)
            paths = (*directories_above(path), path)
            return is_cache(path) or any(plan.get(Table.EXCLUDED, it) for it in paths)

        result.skips = skips
        return result

    def conflict(self, path: bytes, reason: str) -> bool:
        """Notes a conflict, and returns whether the source wins it. `reason` can name the sides as
        "{source}" and "{target}"."""
        if path != self.progress.last_conflict:
            self.outcome.conflicts.add(path=path.decode(), reason=reason.format_map(self.names))
        self.progress.last_conflict = path
        if self.does_clone_win:
            self.overwrites(path)
        return self.source_wins

    def overwrites(self, path: bytes) -> None:
        """Notes that the origin's own version of a path gives way, which a review must cover."""
        if not self.options.HasField("reviewed_position"):
            return
        if not self.sides.is_pull and (node := self.target.tree.exact(path)):
            self.plan.put(Table.OVERWRITTEN, inode_mark(node.number))  # It may have other links.
        for each in {path, self.plan.mapped(Table.FORMER_PATHS, path) or path}:
            self.plan.put(Table.OVERWRITTEN, each.removesuffix(b"/"))
            for directory in directories_above(each):
                self.plan.put(Table.ABOVE_OVERWRITTEN, directory)

    def diff(self, layer: int, selection: Selection, **options: bool) -> Diff:
        """Compares the base with the source's layer or the target's."""
        self.base.save()
        if self.progress.settles:
            Editor.save(self._editor)
        compared = self.progress.base_layer, layer
        return Diff(self.writer, self.clone, compared, selection, **options)

    def has_target_changed(self, directory: bytes) -> bool:
        """Returns whether the target has changed anything in a directory. In doubt, it has."""
        diff = self.diff(self.progress.staged.layer, Selection([directory]), finds_renames=False)
        for count, (_, difference) in enumerate(islice(diff.walk(), _COMPARED_NAMES_MAX), 1):
            if difference is not None or count == _COMPARED_NAMES_MAX:
                if self.progress.settles:  # Level 10 did not count it, and its logs must replay.
                    self.batch.other_work += diff.work
                return True
        self.batch.other_work += diff.work
        return False

    def save(self) -> None:
        """Writes the buffered rows. It skips the staged volume record, which has the target's id
        and would overwrite the target's record."""
        Editor.save(self._editor)
        self.base.save()
        if not self.sides.is_pull:
            catalog.put_volume(self.writer, self.clone)
