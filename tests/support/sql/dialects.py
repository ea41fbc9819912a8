"""The deliberate differences between our dialect and DuckDB's, and texts that have both forms."""

import re

HOLDFAST, DUCKDB = 0, 1

DIFFERENCES = {
    # Ours: what DuckDB needs for the same answer. A line that begins with SET is its setting.
    # Integers are divided without a fraction, and nulls sort as the greatest values.
    "/": "SET integer_division = true",
    "ORDER BY": "SET default_null_order = 'nulls_last_on_asc_first_on_desc'",
    # A time without a zone is in UTC.
    "TIMESTAMP": "SET TimeZone = 'UTC'",
    # A cast to an integer cuts the fraction off.
    "CAST(<decimal> AS INT)": "CAST(trunc({0}) AS INT)",
    "TRY_CAST(<float> AS INT)": "TRY_CAST(trunc({0}) AS INT)",
    # `^` is no power.
    "<int:9> ^ <int:9>": "xor({0}, {1})",
    # A value in the middle of a calculation may exceed its type. DuckDB gives the exact result.
    "<big_column>": "CAST({0} AS HUGEINT)",
    # A REAL is multiplied by a literal as a double, and rounded only for a comparison.
    "<real_column> * 2.0": "{0} * CAST(2 AS REAL)",
    # The difference of two times has no days, but a month has 30 in either.
    "extract(epoch FROM <span>)": "epoch({0})",
    # AT TIME ZONE gives an instant that is shown in that zone, and never a time without one.
    "CAST(<instant:10> AT TIME ZONE <zone> AS TIMESTAMP)": "({0} AT TIME ZONE {1})",
    "CAST(<time:10> AT TIME ZONE <zone> AS TIMESTAMPTZ)": "({0} AT TIME ZONE {1})",
    # A query in WITH gives the same rows to all its uses.
    "AS (<query>)": "AS MATERIALIZED ({0})",
}
SETTINGS = [it for it in DIFFERENCES.values() if it.startswith("SET ")]
_BOTH = re.compile("«(.*?)¦(.*?)»", re.DOTALL)
HOLE = re.compile(r"<([a-z_]+)(?::(\d+))?>")


def either(ours, theirs):
    return f"«{for_engine(ours, HOLDFAST)}¦{for_engine(theirs, DUCKDB)}»"


def for_engine(text, engine):
    return _BOTH.sub(lambda found: found[engine + 1], text)


def filled(template, parts):
    """Puts the parts in the holes of a template, in both dialects."""
    rest = iter(parts)
    ours = HOLE.sub(lambda _: next(rest), template)
    if "> * 0.1" in template and any(" / " in it for it in parts):
        # A literal in a calculation with a division is a double, also if integers are divided.
        rest = iter(parts)
        return either(ours, HOLE.sub(lambda _: next(rest), template.replace("0.1", "0.1::DOUBLE")))
    return either(ours, DIFFERENCES[template].format(*parts)) if template in DIFFERENCES else ours
