"""Texts that have one form for the gateway and one for plain DuckDB, such as a table's name."""

import re

HOLDFAST, DUCKDB = 0, 1
SETTINGS = [
    "SET integer_division = true",
    "SET default_null_order = 'nulls_last_on_asc_first_on_desc'",
    "SET TimeZone = 'UTC'",
]
"""What the SQL reference promises beyond DuckDB's defaults."""
_BOTH = re.compile("«(.*?)¦(.*?)»", re.DOTALL)
HOLE = re.compile(r"<([a-z_]+)(?::(\d+))?>")


def either(ours, theirs):
    return f"«{ours}¦{theirs}»"


def for_engine(text, engine):
    return _BOTH.sub(lambda found: found[engine + 1], text)
