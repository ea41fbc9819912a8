"""Adds a workaround to the error messages of DataFusion that suggest none."""

from __future__ import annotations

import re

_ADVICE = {
    r"Can't cast value -?\d+ to type|is out of range \w*Int|too large to store in|[Oo]verflow": (
        "if a calculation has outgrown its type, CAST an operand to a wider one, such as BIGINT, "
        "DECIMAL(38, 0), DOUBLE or TIMESTAMP(6)"
    ),
    r"subquery|[Cc]orrelated|decorrelate|Exists\(|OuterReferenceColumn|SetComparison": (
        "if the engine cannot plan a subquery, move it to WHERE and compare the outer query's "
        "columns only with =, or write a join"
    ),
    r"sliding (accumulator|window frames)": (
        "use min or max in the window, or compute the aggregate in a subquery with GROUP BY"
    ),
    r"No field named [\s\S]*(ROLLUP|CUBE|GROUPING SETS) \(": "compute the keys in a subquery",
    r"Selectivity is out of limit": "write the condition as (CONDITION) IS TRUE",
    r"duplicate (un)?qualified field name|require unique expression names": (
        "name the columns with AS, and compute expressions that differ only in a CAST in a subquery"
    ),
}


def with_advice(message: str) -> str:
    """Returns the message, with what the user can do about it if that is known."""
    advice = next((text for found, text in _ADVICE.items() if re.search(found, message)), None)
    return f"{message.rstrip('. ')}: {advice}" if advice else message
