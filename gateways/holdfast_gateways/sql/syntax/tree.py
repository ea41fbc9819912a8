"""Parses a statement into a tree, and prints trees.

The parser is sqlparser, which DataFusion uses too. In its trees, a variant of a Rust enum is a dict
with one key, or a string if it has no content. Nothing here changes a tree: edits make copies.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any, NamedTuple

import sqloxide

from holdfast_gateways.sql.syntax.tokens import quoted, tokens_of

Node = Any
_EXPRESSIONS = frozenset(
    "Identifier CompoundIdentifier CompoundFieldAccess JsonAccess IsFalse IsNotFalse IsTrue "  # noqa: SIM905
    "IsNotTrue IsNull IsNotNull IsUnknown IsNotUnknown IsDistinctFrom IsNotDistinctFrom InList "
    "InSubquery Between BinaryOp Like ILike RLike AnyOp AllOp UnaryOp Cast AtTimeZone Extract Ceil "
    "Floor Position Substring Trim Overlay Nested Value TypedString Function Case Exists Subquery "
    "Tuple Struct Dictionary Map Array Interval".split()
)
_POSITIONS = frozenset(
    ("span", "select_token", "with_token", "closing_paren_token", "wildcard_token", "case_token")
)
_WITHOUT_EXPRESSIONS = _POSITIONS | {"name", "data_type", "fields", "window_frame", "Dot"}
"""Fields that are never rewritten: they only look like expressions, or must stay literals."""
_QUERY_WORDS = ("SELECT", "WITH", "VALUES", "FROM")
_PLACE = re.compile(r"\0(\d+)\0")
_NOWHERE = {"start": {"line": 0, "column": 0}, "end": {"line": 0, "column": 0}}


class Parsed(NamedTuple):
    """The result of parsing a statement."""

    prefix: str
    """A leading EXPLAIN with its options, or "". Only DataFusion can parse this part."""
    tree: Node
    """The syntax tree, or None if the text is not a valid statement."""
    error: str = ""


@lru_cache(2)
def parsed(sql: str) -> Parsed:
    """Returns the tree of a statement."""
    tokens, prefix = tokens_of(sql), ""
    if tokens.word(0) in ("EXPLAIN", "DESCRIBE", "DESC"):
        for at in tokens.outermost(1, len(tokens)):
            if tokens.word(at + (tokens.words[at] == "(")) in (*_QUERY_WORDS, "("):
                prefix, sql = f"{tokens.text(0, at)} ", tokens.text(at, len(tokens))
                break
    try:
        (tree,) = sqloxide.parse_sql(sql, "generic")
    except ValueError as error:
        return Parsed(prefix, None, str(error).rpartition("sql parser error: ")[2])
    return Parsed(prefix, tree)


def variant(node: Node) -> tuple[str, Node]:
    """Returns the name and the content of an enum's variant."""
    return (node, None) if isinstance(node, str) else next(iter(node.items()))


def walk(node: Node) -> Iterator[tuple[str, Node]]:
    """Yields the name and the content of each variant and field that is not empty."""
    pending = [node]
    while pending:
        if isinstance(node := pending.pop(), dict):
            for name, content in node.items():
                if content and name not in _POSITIONS:
                    yield name, content
                    pending.append(content)
        elif isinstance(node, list | tuple):
            pending += node


def name_of(identifier: Node) -> str:
    """Returns the name that an identifier, or a part of a longer name, stands for."""
    identifier = identifier.get("Identifier", identifier)
    text = str(identifier["value"])
    return text if identifier["quote_style"] else text.encode().lower().decode()


def identifier(name: str) -> Node:
    """Returns the identifier for a name."""
    return {"value": name, "quote_style": '"', "span": _NOWHERE}


def verbatim(sql: str) -> Node:
    """Returns an expression that is printed as this text."""
    return {"Identifier": {"value": sql, "quote_style": None, "span": _NOWHERE}}


def string_literal(text: str) -> str:
    """Returns a text as a quoted SQL string literal."""
    return "'" + text.replace("'", "''") + "'"


def table_alias(name: str, columns: list[str]) -> Node:
    """Returns `AS name (columns)`."""
    declared = [{"name": identifier(it), "data_type": None} for it in columns]
    return {"explicit": True, "name": identifier(name), "columns": declared}


def aliased(sql: str, name: str) -> Node:
    """Returns the item `sql AS name` of a SELECT."""
    return {"ExprWithAlias": {"expr": verbatim(sql), "alias": identifier(name)}}


def select_sql(items: str, tables: list[Node]) -> str:
    """Returns `SELECT items FROM tables`."""
    query = query_tree("SELECT 1")
    query["body"]["Select"] |= {"projection": [{"UnnamedExpr": verbatim(items)}], "from": tables}
    return printed({"Query": query})


def derived_table(query: Node, alias: Node) -> Node:
    """Returns the table `(query) AS alias`."""
    table = query_tree("SELECT 1 FROM (SELECT 1)")["body"]["Select"]["from"][0]["relation"]
    return {"Derived": table["Derived"] | {"subquery": query, "alias": alias}}


def query_tree(sql: str) -> Node:
    """Returns the tree of a query that is known to be valid."""
    return sqloxide.parse_sql(sql, "generic")[0]["Query"]


def as_query(body: Node) -> Node:
    """Returns the query that consists of a SELECT, VALUES, a set operation or another query."""
    return body.get("Query") or query_tree("SELECT 1") | {"body": body}


def replaced(node: Node, replace: Callable[[Node], Node]) -> Node:
    """Returns a copy with other expressions in place of the outermost ones.

    A key of ORDER BY is passed as the variant "SortKey".
    """
    if isinstance(node, list | tuple):
        return type(node)(replaced(it, replace) for it in node)
    if not isinstance(node, dict):
        return node
    if len(node) == 1 and next(iter(node)) in _EXPRESSIONS:
        return replace(node)
    if "with_fill" in node:
        return node | {"expr": replace({"SortKey": node["expr"]})}
    return {
        name: content if name in _WITHOUT_EXPRESSIONS else replaced(content, replace)
        for name, content in node.items()
    }


def outline(node: Node) -> tuple[str, list[Node]]:
    """Returns an expression as a format string, and the operands that belong in it."""
    kind, content = variant(node)
    operands: list[Node] = []

    def place(operand: Node) -> Node:
        operands.append(operand)
        return verbatim(f"\0{len(operands) - 1}\0")

    return _PLACE.sub(r"{\1}", escaped(expression_sql({kind: replaced(content, place)}))), operands


def expressions_in(node: Node) -> list[Node]:
    """Returns the outermost expressions in a tree, in the order in which `replaced` visits them."""
    found: list[Node] = []
    replaced(node, found.append)
    return found


def escaped(sql: str) -> str:
    """Escapes braces, so that SQL can be part of a format string."""
    return sql.replace("{", "{{").replace("}", "}}")


def expression_sql(node: Node) -> str:
    """Prints an expression. sqlparser prints only statements, of which ASSERT is the simplest."""
    return printed({"Assert": {"condition": node, "message": None}}).removeprefix("ASSERT ")


def printed(statement: Node) -> str:
    """Prints a statement."""
    return str(sqloxide.restore_ast([_printable(statement)])[0])


def _printable(node: Node) -> Node:
    """Returns an equivalent tree that sqlparser prints correctly. It would otherwise drop quotes
    within names and strings, and print a double negation as `--1`, which starts a comment."""
    if isinstance(node, list | tuple):
        return type(node)(map(_printable, node))
    if not isinstance(node, dict):
        return node
    if "quote_style" in node:
        return verbatim(quoted(node["value"]))["Identifier"] if node["quote_style"] else node
    if (text := node.get("SingleQuotedString", node.get("NationalStringLiteral"))) is not None:
        return {"Placeholder": string_literal(text)}
    if "UnaryOp" in (inner := node.get("UnaryOp", {}).get("expr", ())):
        node = {"UnaryOp": node["UnaryOp"] | {"expr": {"Nested": inner}}}
    return {name: it if name in _POSITIONS else _printable(it) for name, it in node.items()}
