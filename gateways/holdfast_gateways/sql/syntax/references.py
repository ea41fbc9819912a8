"""Finds the tables that a query names, in the tree of DuckDB's parser.

The query's text is kept, and only tokens are replaced: those names, casts between bytes and text,
and the names that DuckDB would take for keywords or fold to lower case.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from itertools import accumulate, pairwise, takewhile
from typing import NamedTuple

import duckdb

from holdfast.errors import InvalidArgument, Unsupported
from holdfast_gateways.sql.engine.session import Node
from holdfast_gateways.sql.syntax.refusals import check_node, check_tokens
from holdfast_gateways.sql.syntax.tokens import PARAMETER, Edits, Tokens, quoted, tokens_of
from holdfast_gateways.sql.syntax.versions import MARK

SEARCHES = {
    "vector_search": ("volume", "index", "vector", "top_k", "filter"),
    "text_search": ("volume", "index", "text", "top_k", "filter", "metadata_key"),
    "hybrid_search": ("volume", "index", "vector", "text", "top_k", "filter", "metadata_key"),
}
"""Holdfast's table functions and their parameters, which are optional from `top_k` on."""
_NOWHERE = 2**64 - 1
_TEXTS = ("varchar", "text", "string", "char", "bpchar", "nvarchar")
_CONVERSIONS = dict.fromkeys(_TEXTS, "TEXT") | {"json": "JSON"}
_CONVERSIONS |= dict.fromkeys(("blob", "bytea", "binary", "varbinary"), "BLOB")
_NAMES = r"DEFAULT \.|AT(?! TIME ZONE| LOCAL)"
"""DuckDB reserves these words, which are the default namespace and a usual column for times."""
_AFTER_PIVOT = ("USING", "GROUP", "ORDER", "LIMIT", ")")


class Reference(NamedTuple):
    """A table or a search in a FROM clause."""

    parts: tuple[str, ...]
    arguments: tuple[str, ...] | None
    """The SQL of a search's arguments, or None for a table."""


def walk(tree: Node) -> Iterator[Node]:
    """Yields each object in a tree."""
    rest = [tree]
    while rest:
        if isinstance(node := rest.pop(), dict):
            yield node
            rest += node.values()
        elif isinstance(node, list):
            rest += node


class ParsedQuery:
    """A query that only reads, and only from what Holdfast resolves. Raises InvalidArgument."""

    def __init__(self, sql: str, parse: Callable[[str], Node]) -> None:
        tokens = tokens_of(sql)
        check_tokens(tokens)
        names = {at: quoted(tokens.name(at)) for at in tokens.find(_NAMES)}
        self._tokens = tokens = tokens_of(tokens.edited(names))
        completed = dict(_pivot_values(tokens))
        self.has_pivot = bool(completed)
        """Whether the result's columns depend on the data."""
        pieces = list(tokens.pieces(0, len(tokens), completed))
        self._ends = list(accumulate(len(it.encode()) for it in pieces))
        self._places: dict[range, tuple[Reference, bool]] = {}
        self._edits: Edits = {}
        self._columns: list[Node] = []
        self._visit(self._statement(parse("".join(pieces))), frozenset())
        self._shorten_columns()
        for at in tokens.find(r"\. \w+"):  # The keys of JSON must keep their case.
            if tokens.texts[at + 1] != tokens.name(at + 1):
                self._edits.setdefault(at + 1, quoted(tokens.texts[at + 1]))
        self.references = [*dict.fromkeys(it for it, _ in self._places.values())]

    def _statement(self, tree: Node) -> Node:
        if tree.get("error_type") == "parser":
            message, tokens = tree["error_message"], self._tokens
            if at := min(bisect_right(self._ends, int(tree.get("position", 0))), len(tokens) - 1):
                message += f", after {tokens.text(max(0, at - 6), at)[-60:]}"
            if message.startswith("syntax error") and _is_keyword(tokens.word(at)):
                message += ": if that word is a name, write it in double quotes"
            raise InvalidArgument(message)
        if tree["error"] or len(tree["statements"]) != 1:
            raise Unsupported("the statement is not a query, nor a change that the SQL guide lists")
        return tree["statements"][0]

    def with_tables(self, tables: Iterable[str]) -> str:
        """Returns the query on other FROM items, which are given in the order of `references`."""
        edits, by_reference = dict(self._edits), dict(zip(self.references, tables, strict=True))
        for place, (reference, has_alias) in self._places.items():
            alias = "" if has_alias else f" AS {quoted(reference.parts[-1].partition(MARK)[0])}"
            edits |= dict.fromkeys(place, "")
            edits[place.start] = f" {by_reference[reference]}{alias} "
        return self._tokens.text(0, len(self._tokens), edits)

    def uses_whole_row(self, table: str) -> bool:
        """Returns whether the query has a table's name as a value, `table.*`, or COLUMNS."""
        named = (it.get("column_names") or [it["relation_name"]] for it in self._columns)
        return [table] in named or any(it.get("columns") for it in self._columns)

    def _at(self, node: Node) -> int:
        """Returns the position of a node's token."""
        if node["query_location"] == _NOWHERE:
            raise Unsupported("name a table only after FROM: write SELECT * FROM TABLE_NAME")
        return bisect_right(self._ends, node["query_location"])

    def _visit(self, node: Node, ctes: frozenset[str]) -> None:
        if isinstance(node, list):
            for each in node:
                self._visit(each, ctes)
        if not isinstance(node, dict):
            return
        check_node(node, SEARCHES)
        for entry in node.get("cte_map", {}).get("map", ()):
            self._visit(entry["value"], ctes)
            ctes |= {entry["key"].lower()}
        match node.get("type"):
            case "RECURSIVE_CTE_NODE":
                self._visit(node.pop("right"), ctes | {node["cte_name"].lower()})
            case "BASE_TABLE":
                self._note_table(node, ctes)
            case "TABLE_FUNCTION" if node["function"]["function_name"] in SEARCHES:
                self._note_search(node)
                return
            case "COLUMN_REF" | "STAR":
                self._columns.append(node)
            case "OPERATOR_CAST":
                self._convert_as_utf8(node)
        for name, child in node.items():
            if name != "cte_map" and isinstance(child, dict | list):
                self._visit(child, ctes)

    def _note_table(self, node: Node, ctes: frozenset[str]) -> None:
        tokens, path = self._tokens, node["qualified_name"]["path"]
        if len(path) == 1 and path[0].lower() in ctes:
            return
        start = self._start_of(node)
        place = range(start, start + 2 * len(path) - 1)
        parts = tuple(tokens.string(at) or tokens.name(at) for at in place[::2])
        if len(parts) > 3:
            raise InvalidArgument(f'{".".join(parts)} has too many parts: write VOLUME."A.B".TABLE')
        self._places[place] = Reference(parts, None), bool(node["alias"])

    def _note_search(self, node: Node) -> None:
        tokens, start = self._tokens, self._start_of(node)
        if tokens.word(start + 1) != "(":
            raise InvalidArgument("a search has no namespace: write its name alone")
        end = tokens.partner[start + 1]
        arguments = (tokens.text(it.start, it.stop) for it in tokens.items(start + 2, end) if it)
        reference = Reference((node["function"]["function_name"],), tuple(arguments))
        self._places[range(start, end + 1)] = reference, bool(node["alias"])

    def _start_of(self, table: Node) -> int:
        at = self._at(table)
        at += self._tokens.word(at) == "LATERAL"
        return at + 2 * (self._tokens.word(at + 1) == ":")  # DuckDB also takes ALIAS: TABLE.

    def _shorten_columns(self) -> None:
        """Removes the volume and namespace before a column, as a table keeps only its own name."""
        tables = {it.parts[-2:] for it, has_alias in self._places.values() if not has_alias}
        for node in self._columns:
            names = node.get("column_names", ())[:-1]
            pairs = [*pairwise(names)][:2]
            if count := next((at for at, it in enumerate(pairs, 1) if it in tables), 0):
                start = self._at(node)
                self._edits |= dict.fromkeys(range(start, start + 2 * count), "")

    def _convert_as_utf8(self, cast: Node) -> None:
        """Makes a cast between bytes and text use UTF-8, and one to VARCHAR(n) cut the text."""
        tokens, kind = self._tokens, cast.get("type_expr", {})
        target = _CONVERSIONS.get(kind.get("type_name", "").lower())
        if not target or kind["query_location"] == _NOWHERE:
            return
        end = self._at(kind) - 1
        if tokens.word(end) == "AS":
            start = self._at(cast) + 2
        elif tokens.word(end) == "::":
            placed = (it for it in walk(cast["child"]) if "query_location" in it)
            start = self._at(min(placed, key=lambda it: it["query_location"]))
            start = min(start, *(tokens.partner.get(at, at) for at in range(start, end)))
        else:
            return
        is_tried = cast["try_cast"] and target != "BLOB"
        before, after = f' "#{"TRY_" * is_tried}CAST {target}"(', ") "
        if target == "TEXT" and tokens.word(end + 2) == "(":
            before, after = f" left({before}", f"), {tokens.texts[end + 3]}) "
        elif tokens.words[start:end] == [PARAMETER]:  # It is not bound, and gets the cast's type.
            return
        outer = self._edits.get(start, "").removesuffix(tokens.texts[start])
        self._edits |= {start: outer + before + tokens.texts[start], end: after + tokens.texts[end]}


def _is_keyword(word: str) -> bool:
    return duckdb.tokenize(word) == [(0, duckdb.token_type.keyword)]


def _pivot_values(tokens: Tokens) -> Iterator[tuple[int, str]]:
    """Yields edits that give each PIVOT a list of values. Without one, DuckDB makes it several
    statements, and has no tree for those."""
    for at in tokens.find("PIVOT|PIVOT_WIDER"):
        following = tokens.outermost(at + 1, len(tokens))
        clause = list(takewhile(lambda it: tokens.words[it] not in _AFTER_PIVOT, following))
        inner = tokens.outermost(at + 2, tokens.partner.get(at + 1, 0))
        starts = [it for it in clause if tokens.words[it] == "ON"]
        if starts and "FOR" not in (tokens.words[it] for it in inner):
            end = tokens.partner.get(clause[-1], clause[-1]) + 1
            for item in tokens.items(starts[-1] + 1, end):
                if item and "IN" not in map(tokens.word, tokens.outermost(item.start, item.stop)):
                    yield item[-1], f"{tokens.texts[item[-1]]} IN (0)"
