"""Refuses what a query may not use, and what would silently mean something else in DuckDB."""

from __future__ import annotations

import re
from collections.abc import Collection

from holdfast.errors import Unsupported
from holdfast_gateways.sql.engine.session import Node
from holdfast_gateways.sql.syntax.tokens import Tokens

_TABLE_FUNCTIONS = (
    *("range", "generate_series", "unnest", "json_each", "json_tree", "repeat", "repeat_row"),
    *("pg_timezone_names", "duckdb_functions", "duckdb_keywords"),
)
"""The table functions that read no file and change no state of the worker."""
_FUNCTIONS = {
    "^": "the operator ^ has two meanings: write xor(A, B) or pow(A, B)",
    "json_serialize_plan": "json_serialize_plan is not supported: use EXPLAIN",
}
_PHRASES = {
    "SIMILAR TO": "SIMILAR TO is not supported: use LIKE, or ~ with a regular expression",
    r"AT \( (VERSION|TIMESTAMP)": "write FOR VERSION AS OF or FOR TIMESTAMP AS OF after the table",
    r"0[XB]\w+": "a number cannot begin with 0x or 0b: write X'1F' for bytes, or '0x1F'::INT",
}
_AFTER_OPERAND = re.compile("[,=<>)]|AND|OR|AS|FROM|WHERE|WHEN|THEN|ELSE|END")
_LIKE = ("~~", "!~~", "~~*", "!~~*")


def check_tokens(tokens: Tokens) -> None:
    """Raises Unsupported for a phrase that the tree would not show."""
    for phrase, message in _PHRASES.items():
        if next(tokens.find(phrase), None) is not None:
            raise Unsupported(message)
    for at in tokens.find(r"(?<!\| )\|(?! \|)"):
        following = map(tokens.word, tokens.outermost(at + 1, len(tokens)))
        if next((it for it in following if it in "&|" or _AFTER_OPERAND.fullmatch(it)), "") == "&":
            raise Unsupported("A | B & C has two meanings: write A | (B & C) or (A | B) & C")


def check_node(node: Node, own_functions: Collection[str]) -> None:
    """Raises Unsupported for one node of a query's tree."""
    kind, name = node.get("type"), node.get("function_name")
    if kind == "TABLE_FUNCTION":
        function = node["function"].get("function_name", "")
        if function not in (*_TABLE_FUNCTIONS, *own_functions):
            raise Unsupported(
                f"a query cannot read from {function}(): name a table, or files as "
                "'holdfast://VOLUME/PATH'"
            )
    elif name in _FUNCTIONS:
        raise Unsupported(_FUNCTIONS[name])
    elif name in _LIKE and "\\\\" in repr(node["arguments"][-1]):
        raise Unsupported(
            "a backslash in the pattern of LIKE has two meanings: add ESCAPE '\\' if it escapes "
            "the next character, or ESCAPE '' if it is ordinary text"
        )
    elif isinstance(kind, str) and kind.endswith("_QUERY_NODE"):
        raise Unsupported("a query cannot change a table: send the change as its own statement")
