"""Fails a reviewed merge that would overwrite what the origin has changed since the review."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_kvstore.errors import ConditionFailed, Expired
from holdfast_kvstore.objects.names import directories_above, shortened
from holdfast_metanode.commands.merges.plan import Plan, Table, inode_mark
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.state.namespace.change_log import changes_after


def check_review(step: Step) -> Iterator[None]:
    """Reads the origin's change log from the review on, and yields after each change."""
    progress, plan = step.progress, step.plan
    if step.is_refused or not plan.has(Table.OVERWRITTEN):
        return
    position = int.from_bytes(progress.cursor) or step.options.reviewed_position
    try:
        for change in changes_after(step.writer, step.origin, position):
            if step.sides.is_pull and change.position > progress.clone_position:
                return
            if change.kind == "rollback":
                raise ConditionFailed(
                    "the origin was rolled back after the review: review it again"
                )
            paths = [change.path, *([change.source] if change.kind == "rename" else [])]
            is_tree = change.kind in ("rename", "delete")
            is_linked = not is_tree and plan.get(Table.OVERWRITTEN, inode_mark(change.inode))
            touched = (it for it in paths if is_linked or _touches(plan, it.encode(), is_tree))
            if path := next(touched, None):
                raise ConditionFailed(
                    f"{shortened(path)} has changed in the origin since the review, and that "
                    "change would be overwritten: review it again"
                )
            progress.cursor = change.position.to_bytes(8)
            yield
    except Expired:
        raise ConditionFailed(
            "the origin's change log does not reach back to the review: review it again"
        ) from None


def _touches(plan: Plan, path: bytes, is_tree: bool) -> bool:
    if is_tree and plan.get(Table.ABOVE_OVERWRITTEN, path):
        return True
    paths = (*directories_above(path), path)
    return any(plan.get(Table.OVERWRITTEN, it.removesuffix(b"/")) for it in paths)
