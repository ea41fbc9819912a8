"""The changes of a clone, and its merge."""

from __future__ import annotations

from itertools import islice
from typing import Any

from holdfast import Difference, MergeConflict
from holdfast.errors import NotFound
from holdfast_gateways.console.api.call import Call, plain

_DIFFERENCES = 200
_PAGES_MAX = 20
"""The most diff pages that one request fetches. It needs several because pages may be short."""
_PATCH_BYTES = 64 << 10


def changes(call: Call) -> object:
    """Returns one page of a clone's changes, and the clone's state when the review began."""
    clone, token = call.cluster.volume(call.arguments.text("volume")), call.arguments.text("token")
    state = call.arguments.text("state")
    found: list[Difference] = []
    for _ in range(_PAGES_MAX):
        page = clone.diff_page(token=token or None, limit=_DIFFERENCES - len(found))
        found += page.differences
        state, token = state or page.state, page.next_token or ""
        if not token or len(found) == _DIFFERENCES:
            break
    rows = list(map(_row, found))
    return plain({"info": clone.info(), "changes": rows, "next": token, "state": state})


def _row(change: Difference) -> dict[str, object]:
    entry = change.after or change.before
    return {
        "kind": change.kind,
        "path": change.path,
        "source": change.before.path if change.before else "",
        "fields": change.fields,
        "size": entry.size if entry else 0,
    }


def patch(call: Call) -> object:
    """Returns the change of one file as git would print it. `source` is its earlier path."""
    path, source = call.arguments.text("path"), call.arguments.text("source")
    # A moved directory appears in the diff only if `paths` includes its old and its new path.
    tops = [_top(it, other) for it, other in ((path, source or path), (source or path, path))]
    diff = call.cluster.volume(call.arguments.text("volume")).diff(paths=tops)
    for change in islice(diff, _PAGES_MAX * _DIFFERENCES):
        if (change.path, change.before.path if change.before else "") == (path, source):
            return {"text": diff.patch(change, bytes_max=_PATCH_BYTES).decode(errors="replace")}
    raise NotFound(f"{path!r} is no longer among the changes: refresh the page")


def _top(path: str, other: str) -> str:
    """Returns `path` up to and including the first component in which `other` differs."""
    names, others = path.split("/"), other.split("/")
    same = next(
        (at for at, pair in enumerate(zip(names, others, strict=False)) if len({*pair}) > 1),
        len(names),
    )
    return "/".join(names[: same + 1])


def merge(call: Call) -> object:
    """Merges a clone as it was reviewed. Returns any conflicts, so that the page can list them."""
    arguments = call.arguments
    prefer: Any = arguments.text("prefer") or None  # `merge` validates the value.
    try:
        report = call.cluster.volume(arguments.text("volume")).merge(
            prefer=prefer, reviewed=arguments.text("state") or None
        )
    except MergeConflict as error:
        conflicts = list(error.conflicts.items())
        return {"is_merged": False, "conflicts": conflicts[:_DIFFERENCES], "count": len(conflicts)}
    rows = [(path, f"the {prefer} has won: {why}") for path, why in report.conflicts.items()]
    rows += [*report.notes.items(), *((it, "combined") for it in report.combined)]
    return {"is_merged": True, "count": report.changes, "outcomes": rows[:_DIFFERENCES]}
