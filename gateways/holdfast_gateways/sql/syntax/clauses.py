"""Refuses the clauses that DataFusion parses, and then ignores or gets wrong."""

from __future__ import annotations

from holdfast.errors import Unsupported
from holdfast_gateways.sql.rewriting.functions import scalar_functions
from holdfast_gateways.sql.syntax.tree import Node, name_of, variant, walk

_LEAVE_OUT = "leave it out"
_SAMPLE = "TABLESAMPLE", "filter with WHERE random() < 0.1"
_CLAUSES = {
    # Each key names a field or variant of the tree. Its value is the clause's name and advice.
    "sample": _SAMPLE,
    "TableSample": _SAMPLE,
    "locks": ("FOR UPDATE or FOR SHARE", "there are no locks, and each statement is atomic"),
    "for_clause": ("FOR XML, JSON or BROWSE", _LEAVE_OUT),
    "format_clause": ("FORMAT", _LEAVE_OUT),
    "settings": ("SETTINGS", _LEAVE_OUT),
    "prewhere": ("PREWHERE", "use WHERE"),
    "connect_by": ("CONNECT BY", "use WITH RECURSIVE"),
    "with_ordinality": ("WITH ORDINALITY", "use row_number() OVER ()"),
    "index_hints": ("an index hint", _LEAVE_OUT),
    "with_hints": ("WITH (...) after a table", "use WHERE"),
    "partitions": ("PARTITION (...) after a table", "use WHERE"),
    "opt_ilike": ("* ILIKE", "name the columns"),
    "SimilarTo": ("SIMILAR TO", "use LIKE, or ~ with a regular expression"),
}
_MODIFIER = "WITH ROLLUP, CUBE or TOTALS", "use GROUP BY ROLLUP (...) or CUBE (...)"
_DUPLICATES = "leave out ALL, or number the duplicates first"


def refuse_ignored_clauses(tree: Node) -> None:
    """Raises Unsupported if a statement has a clause that DataFusion would ignore."""
    for name, content in walk(tree):
        if found := _CLAUSES.get(name) or _ignored_part(name, content):
            raise Unsupported(f"{found[0]} is not supported: {found[1]}")
        if name == "Function" and "parameters" in content:
            _check_call(content)


def clauses_of(call: Node) -> list[str]:
    """Returns which of DISTINCT, ORDER BY, FILTER and IGNORE NULLS a function call has."""
    listed = variant(call["args"])[1] or {}
    inner = dict(map(variant, listed.get("clauses", ())))
    treatments = inner.get("IgnoreOrRespectNulls"), call["null_treatment"]
    found = {
        "DISTINCT": listed.get("duplicate_treatment") == "Distinct",
        "ORDER BY": "OrderBy" in inner,
        "FILTER": call["filter"],
        "IGNORE NULLS": "IgnoreNulls" in treatments,
    }
    return [clause for clause, is_used in found.items() if is_used]


def _check_call(call: Node) -> None:
    name = name_of(call["name"][-1])
    ignored = ["a second list of arguments"] if call["parameters"] != "None" else []
    if (clauses := clauses_of(call)) and name in scalar_functions():
        ignored += clauses
    if ignored:
        raise Unsupported(f"{name}() does not take {ignored[0]}")


def _ignored_part(name: str, content: Node) -> tuple[str, str] | None:
    if name == "group_by" and isinstance(content, dict):
        kind, parts = variant(content)
        return _MODIFIER if (parts if kind == "All" else parts[1]) else None
    if name in ("SetOperation", "Except", "Intersect"):
        operator = content.get("op", name)
        if operator != "Union" and content["set_quantifier"].startswith("All"):
            return f"{operator.upper()} ALL", _DUPLICATES
    return None
