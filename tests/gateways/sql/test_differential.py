"""Whoever wrote the data, our answers must be those that plain Python computes from it."""

# ruff: noqa: DTZ001, DTZ901

import datetime as dt
import io
import itertools
import math
import operator
from decimal import Decimal, localcontext

import duckdb
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import HealthCheck, Phase, example, given, settings
from hypothesis import strategies as st

from holdfast.errors import InvalidArgument
from holdfast_gateways.tables import Warehouse

LONG = ["The first article. " * 300, "\U0010ffff" * 1100, "A" * 4097]
TEXTS = st.sampled_from(["", "a", "it's", "é" * 20, *LONG]) | st.text("ab%'é\U0001f600", max_size=4)
FLOATS = st.sampled_from([math.nan, 1.0, 0.1, math.inf, -math.inf]) | st.floats(allow_nan=False)
FAR = [dt.datetime.min, dt.datetime.max, dt.datetime(9999, 12, 31), dt.datetime(1582, 10, 10)]
TIMES = st.sampled_from(FAR) | st.datetimes()


def integers(bits):
    least, most = -(2 ** (bits - 1)), 2 ** (bits - 1) - 1
    return st.sampled_from([0, 1, least, most]) | st.integers(least, most)


def decimals(digits, places):
    most = 10**digits - 1
    unscaled = st.sampled_from([0, most, -most]) | st.integers(-most, most)
    return pa.decimal128(digits, places), unscaled.map(lambda it: Decimal(f"{it}e-{places}"))


PAIRS = st.none() | st.fixed_dictionaries({"s": st.none() | TEXTS, "f": st.none() | FLOATS})
PAIR = pa.struct({"s": pa.string(), "f": pa.float64()})
COLUMNS = {
    "words": (pa.string(), TEXTS),
    "ratio": (pa.float64(), FLOATS.map(lambda it: it + 0.0)),  # Without -0.0, which equals 0.0.
    "small": (pa.int32(), integers(32)),
    "large": (pa.int64(), integers(64)),
    "flag": (pa.bool_(), st.booleans()),
    "raw": (pa.binary(), st.sampled_from([b"", b"\xff" * 5000]) | st.binary(max_size=3)),
    "price": decimals(18, 2),
    "rate": decimals(34, 18),
    "born": (pa.date32(), TIMES.map(dt.datetime.date)),
    "seen": (pa.timestamp("us"), TIMES),
    "pair": (PAIR, PAIRS),
    "pairs": (pa.list_(PAIR), st.lists(PAIRS, max_size=2)),
    "tags": (pa.list_(pa.string()), st.lists(st.none() | TEXTS, max_size=2)),
    "counts": (
        pa.map_(pa.string(), pa.int64()),
        st.dictionaries(st.sampled_from("ab"), st.none() | integers(64)).map(
            lambda d: [*d.items()]
        ),
    ),
}
OPERATORS = {"=": operator.eq, "<>": operator.ne, "<": operator.lt, ">=": operator.ge}
numbers = itertools.count()


def table_of(**columns):
    arrays = {name: pa.array(values, COLUMNS[name][0]) for name, values in columns.items()}
    return pa.table({"id": range(len(next(iter(arrays.values())))), **arrays})


@st.composite
def tables(draw):
    """Columns have few distinct values, so that row groups are often constant or all null."""
    names = draw(st.lists(st.sampled_from(list(COLUMNS)), min_size=2, max_size=4, unique=True))
    count, columns = draw(st.integers(2, 10)), {}
    for name in names:
        pool = draw(st.lists(st.none() | COLUMNS[name][1], min_size=1, max_size=4))
        columns[name] = draw(st.lists(st.sampled_from(pool), min_size=count, max_size=count))
    return table_of(**columns)


def with_pyarrow(rows, tmp_path, **options):
    pq.write_table(rows, buffer := io.BytesIO(), row_group_size=2, **options)
    return buffer.getvalue()


def with_page_index(rows, tmp_path):
    """Also with the INT96 times and the bare schema of Spark's files."""
    options = {"use_deprecated_int96_timestamps": True, "store_schema": False}
    return with_pyarrow(rows, tmp_path, write_page_index=True, max_rows_per_page=1, **options)


def with_pandas(rows, tmp_path):
    return rows.to_pandas(types_mapper=pd.ArrowDtype).to_parquet(index=False, row_group_size=2)


def with_duckdb(rows, tmp_path):
    """Its row groups have at least 2,048 rows, so each one is filled up with rows without an id."""
    filler = pa.table([pa.nulls(2046, kind) for kind in rows.schema.types], rows.schema)
    parts = (it for at in range(0, len(rows), 2) for it in (rows.slice(at, 2), filler))
    with duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1}) as duck:
        duck.register("given", pa.concat_tables(parts))
        duck.sql(f"COPY given TO '{tmp_path}/a.parquet' (ROW_GROUP_SIZE 2048)")
    return (tmp_path / "a.parquet").read_bytes()


def stored(volume, writer, parts, tmp_path):
    """Writes one file for each part, and returns what stands for them after FROM."""
    name = f"t{next(numbers)}"
    if writer == "pyiceberg":
        (warehouse := Warehouse(volume)).create_namespace_if_not_exists("default")
        properties = {"write.parquet.row-group-limit": "2"}
        table = warehouse.create_table(("default", name), parts[0].schema, properties=properties)
        for part in parts:
            table.append(part)
        return name
    for number, part in enumerate(parts):
        volume.put(f"{name}/{number}.parquet", writer(part, tmp_path))
    files = f"'holdfast://./{name}/*.parquet'"
    return f"(SELECT * FROM {files} WHERE id IS NOT NULL)" if writer is with_duckdb else files


def rank(value):
    """SQL's order, in which NaN equals itself and is above all numbers."""
    return (1, 0) if value != value else (0, value)


def literal(value):
    match value:
        case str():
            return "'" + value.replace("'", "''") + "'"
        case bytes():
            return f"X'{value.hex()}'"
        case float():
            return f"CAST('{value}' AS DOUBLE)"
        case Decimal():
            return f"{value:f}"
        case dt.date():
            return f"'{value.isoformat()}'"
    return str(value)


def same(found, expected):
    """As text, because NaN differs from itself."""
    assert repr(found) == repr(expected)


def check_scan(sql, source, rows):
    expected = [tuple(row.values()) for row in rows.to_pylist()]
    same(sql(f"SELECT * FROM {source} ORDER BY id"), expected)


def check_column(sql, source, rows, name):
    pairs = zip(rows["id"].to_pylist(), rows[name].to_pylist(), strict=True)
    known = {id_: value for id_, value in pairs if value is not None}
    same(sql(f"SELECT count(*), count({name}) FROM {source}"), [(len(rows), len(known))])
    same(sql(f"SELECT id FROM {source} WHERE {name} IS NOT NULL ORDER BY id"), [*zip(known)])
    if pa.types.is_nested(rows[name].type) or not known:
        return
    ordered = sorted(known.values(), key=rank)
    least, most = ordered[0], ordered[-1]
    same(sql(f"SELECT min({name}), max({name}) FROM {source}"), [(least, most)])
    same(sql(f"SELECT {name} FROM {source} ORDER BY 1 DESC NULLS LAST LIMIT 1"), [(most,)])
    for (sign, holds), value in zip(OPERATORS.items(), (most, least, most, most), strict=True):
        expected = [(id_,) for id_, it in known.items() if holds(rank(it), rank(value))]
        query = f"SELECT id FROM {source} WHERE {name} {sign} {{}} ORDER BY id"
        same(sql(query.format(literal(value))), expected)
        if sign == "=":
            same(sql(query.format("?"), value), expected)
    if type(most) in (int, Decimal):
        with localcontext(prec=50):
            total = sum(known.values())
        if isinstance(total, int) and not -(2**63) <= total < 2**63:
            with pytest.raises(InvalidArgument, match="out of range"):
                sql(f"SELECT sum({name}) FROM {source}")
        else:
            assert sql(f"SELECT sum({name}) FROM {source}") == [(total,)]


def check_everything(sql, volume, tmp_path, writer, rows, split):
    parts = [part for part in (rows.slice(0, split), rows.slice(split)) if len(part)]
    source, copy = stored(volume, writer, parts, tmp_path), f"t{next(numbers)}"
    check_scan(sql, source, rows)
    for name in rows.column_names[1:]:
        check_column(sql, source, rows, name)
    properties = "TBLPROPERTIES ('write.parquet.row-group-limit' = '2')"
    sql(f"CREATE TABLE {copy} {properties} AS SELECT * FROM {source} ORDER BY id")
    check_scan(sql, copy, rows)
    assert sql(f"DELETE FROM {copy} WHERE id = 0") == [(1,)]
    assert sql(f"UPDATE {copy} SET id = id WHERE id = 1") == [(1,)]
    check_scan(sql, copy, rows.slice(1))
    check_column(sql, copy, rows.slice(1), rows.column_names[1])


WRITERS = [with_pyarrow, with_page_index, with_pandas, with_duckdb, "pyiceberg"]
QUICK = settings(
    max_examples=8,
    deadline=None,
    derandomize=True,
    phases=[Phase.explicit, Phase.generate],
    suppress_health_check=list(HealthCheck),
)


@pytest.mark.parametrize("writer", [with_page_index, "pyiceberg"])
def test_answers_equal_a_small_table(sql, volume, tmp_path, writer):
    rows = table_of(words=["", "", *LONG[:2]], ratio=[1.0, math.nan, 1.0, 1.0])
    check_everything(sql, volume, tmp_path, writer, rows, 2)


@pytest.mark.full
@pytest.mark.parametrize("writer", WRITERS)
@QUICK
@given(rows=tables(), split=st.integers(0, 10))
@example(rows=table_of(words=["", "", *LONG[:2]], ratio=[1.0, math.nan, 1.0, 1.0]), split=0)
@example(rows=table_of(seen=FAR, rate=[Decimal("1.1")] * 4, large=[2**62] * 4), split=2)
@example(rows=table_of(pairs=[[], None, [None], [{"s": "a", "f": None}]]), split=1)
def test_answers_equal_the_data(sql, volume, tmp_path, writer, rows, split):
    check_everything(sql, volume, tmp_path, writer, rows, split)


@pytest.mark.heavy
@pytest.mark.parametrize("writer", WRITERS)
@settings(QUICK, max_examples=80)
@given(rows=tables(), split=st.integers(0, 10))
def test_answers_equal_much_data(sql, volume, tmp_path, writer, rows, split):
    check_everything(sql, volume, tmp_path, writer, rows, split)
