"""What real writers put into CSV, TSV and JSON comes back with its values, or is a clear error."""

import csv
import json
import re
from decimal import Decimal

import duckdb
import pandas as pd
import pyarrow as pa
import pyarrow.csv
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from holdfast.errors import InvalidArgument

PIECES = [*'xyé ,;|\t\n"\\', "\r\n", "1,2", "1,20", "007", '""', "x\n1,", "=1"]
VALUES = {
    pa.int64(): st.integers(-(2**63), 2**63 - 1),
    pa.float64(): st.floats(allow_nan=False, allow_infinity=False),
    pa.decimal128(38, 20): st.decimals(-(10**7), 10**7, places=20),
    pa.decimal128(18, 2): st.decimals(-(10**15), 10**15, places=2),
    pa.bool_(): st.booleans(),
    pa.date32(): st.dates(),
    pa.string(): st.lists(st.sampled_from(PIECES), min_size=1, max_size=4).map("".join),
}


@st.composite
def tables(draw):
    count = draw(st.integers(1, 5))
    columns = {}
    for name in "abc"[: draw(st.integers(1, 3))]:
        kind = draw(st.sampled_from([pa.string(), pa.string(), *VALUES]))
        cells = st.lists(st.none() | VALUES[kind], min_size=count, max_size=count)
        columns[name] = pa.array(draw(cells), kind)
    return pa.table(columns)


def with_python(table, path, delimiter, **dialect):
    with path.open("w", newline="") as file:
        if delimiter:
            writer = csv.DictWriter(file, table.column_names, delimiter=delimiter, **dialect)
            writer.writeheader()
            writer.writerows(table.to_pylist())
        else:
            json.dump(table.to_pylist(), file, default=str, indent=1)


def with_escapes(table, path, delimiter):
    with_python(table, path, delimiter, escapechar="\\", doublequote=False)
    return "?escape=all" if delimiter else ""


def with_pandas(table, path, delimiter):
    if delimiter:
        pd.DataFrame(table.to_pydict(), dtype=object).to_csv(path, sep=delimiter, index=False)
    else:  # pandas itself would round fractions.
        rows = [
            {name: it if isinstance(it, int | None) else str(it) for name, it in row.items()}
            for row in table.to_pylist()
        ]
        pd.DataFrame(rows, dtype=object).to_json(path, orient="records")


def with_pyarrow(table, path, delimiter):
    pyarrow.csv.write_csv(table, path, pyarrow.csv.WriteOptions(delimiter=delimiter))


def with_duckdb(table, path, delimiter):
    options = f"FORMAT csv, DELIMITER '{delimiter}'" if delimiter else "FORMAT json"
    with duckdb.connect(config={"threads": 1}) as database:
        database.register("source", table)
        database.execute(f"COPY source TO '{path}' ({options})")


def is_same(found, original):
    """A text file has no types, so a value may come back as its text, and a text as its number."""
    if found is None or original is None or type(found) is type(original):
        return found == original
    if isinstance(original, str):
        return Decimal(original.strip().replace(",", ".")) == Decimal(str(found))
    if isinstance(original, float):
        return float(found) == original
    if type(original) in (int, Decimal):
        return Decimal(str(found)) == original
    return found == str(original)


@pytest.mark.variations
@pytest.mark.parametrize(
    "write", [with_python, with_escapes, with_pandas, with_pyarrow, with_duckdb]
)
@settings(max_examples=25, suppress_health_check=list(HealthCheck))
@given(table=tables(), ending=st.sampled_from(["csv", "tsv", "json"]))
def test_round_trip(read, tmp_path, write, table, ending):
    if (write, ending) == (with_pyarrow, "json"):
        ending = "csv"  # pyarrow writes no JSON.
    path, delimiter = tmp_path / f"a.{ending}", {"csv": ",", "tsv": "\t", "json": ""}[ending]
    name = path.name + (write(table, path, delimiter) or "")
    try:
        found = read(name, path.read_bytes())
    except InvalidArgument as error:
        # Only an ambiguity may be refused, and the options must then settle it.
        assert delimiter
        assert re.search(rf"{path.name}.* \?(quote|decimal|delimiter)=", str(error))  # noqa: PT017
        options = f'quote="&decimal=.&delimiter={delimiter}'
        found = read(f"{name}{'&' if '?' in name else '?'}{options}", path.read_bytes())
    assert len(found) == len(table)
    for row, original in zip(found, table.to_pylist(), strict=True):
        assert all(is_same(*pair) for pair in zip(row, original.values(), strict=True)), row
