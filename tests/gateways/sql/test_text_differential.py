"""The readers and COPY agree with Python's csv and json modules on random files."""

import csv
import datetime as dt
import gzip
import io
import json
import math
import random
from decimal import Decimal

import pyarrow.parquet as pq
import pytest

from holdfast.errors import InvalidArgument

PIECES = [*"xyé😀 ,;|\t\n\r\"\\'", "\r\n", '""', "NA", "1,2", "word " * 9]
START = dt.datetime.fromisoformat("2020-01-01")
VALUES = {
    "n": lambda r: r.randint(-(10 ** r.randint(0, 18)), 10**6),
    "N": lambda r: r.random() * 10.0 ** r.randint(-7, 17),
    "price": lambda r: r.randint(-9999, 9999) / 100,
    "exact": lambda r: Decimal(r.randrange(10**24, 10**25) * 10 + 1).scaleb(-20),
    "is ok": lambda r: r.random() < 0.5,
    "day": lambda r: START.date() + dt.timedelta(r.randrange(9999)),
    "at": lambda r: START + dt.timedelta(microseconds=r.randrange(10**14)),
    'a "note"': lambda r: "".join(r.choices(PIECES, k=r.randint(0, 6))) + "z",
}
SIZES = [*((seed, 30) for seed in range(12)), (12, 20_000), (13, 20_000)]
"""Each seed with a number of rows. The large files have several blocks."""


def random_rows(r, count):
    """Returns rows with nulls. The first has none, so that each column has its type."""
    names = r.sample([*VALUES], len(VALUES))
    return [
        {it: VALUES[it](r) if not number or r.random() < 0.9 else None for it in names}
        for number in range(count)
    ]


def saved(r, text):
    data = text.encode(r.choice(["utf-8", "utf-8", "utf-8-sig", "utf-16"]))
    return gzip.compress(data, 1) if r.random() < 0.3 else data


def nested(r, depth):
    """Returns a function that makes values of one random shape."""
    kind = r.choice(["leaf", "list", "object"]) if depth else "leaf"
    if kind == "leaf":
        make = VALUES[r.choice(["n", "N", "price", "is ok", 'a "note"'])]
        return lambda full: make(r) if full or r.random() < 0.9 else None
    if kind == "list":
        item = nested(r, depth - 1)
        return lambda full: [item(full) for _ in range(r.randint(full, 3))]
    fields = {name: nested(r, depth - 1) for name in r.sample(["a", "é", "b.c", '"', "d e"], 2)}
    return lambda full: (
        {name: it(full) for name, it in fields.items()} if full or r.random() < 0.8 else None
    )


@pytest.mark.parametrize(("seed", "count"), SIZES)
def test_csv_in_random_dialects(read, seed, count):
    r, text = random.Random(seed), io.StringIO()
    rows = random_rows(r, count)
    delimiter, quoting = r.choice(",;|\t"), r.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
    ending = r.choice(["\n", "\r\n"])
    writer = csv.DictWriter(
        text, rows[0], delimiter=delimiter, quoting=quoting, lineterminator=ending
    )
    writer.writeheader()
    writer.writerows(rows)
    content = text.getvalue().removesuffix(r.choice(["", ending]))
    assert read("a.csv?decimal=.", saved(r, content)) == [tuple(it.values()) for it in rows]


@pytest.mark.parametrize(("seed", "count"), SIZES)
def test_json_lines_of_random_shapes(read, seed, count):
    r = random.Random(seed)
    fields = {name: nested(r, 3) for name in ("k", "K", "", "x y")}
    rows = [{name: it(not number) for name, it in fields.items()} for number in range(count)]
    style = {"ensure_ascii": r.random() < 0.5, "separators": r.choice([None, (",", ":")])}
    lines = (
        json.dumps({k: v for k, v in row.items() if v is not None or r.random() < 0.5}, **style)
        for row in rows
    )
    content = r.choice(["\n", "\r\n"]).join(lines)
    assert read("a.jsonl", saved(r, content)) == [tuple(it.values()) for it in rows]


def test_the_last_row_of_a_large_file_counts(read):
    lines = '{"a": 0.30000000000000004, "b": [{"c": 1}], "s": "x"}\n' * 30_000
    for last, column, expected in (
        ('{"a": 0.30000000000000005}', "max(a)", Decimal("0.30000000000000005")),
        ('{"a": 1, "b": [{"c": 2.5}]}', "max(b[1].c)", 2.5),
        ('{"a": 1, "b": [{"c": 9007199254740993}]}', "max(b[1].c)", 2**53 + 1),
        ('{"a": 1, "s": 1.10}', "min(s)", "1.10"),
    ):
        assert read("a.jsonl", lines + last, column) == [(expected,)]
    rows = "a,b\n" + '0.30000000000000004,"x\ny,z,"\n' * 50_000
    assert read("a.csv", rows + '0.30000000000000005,5" disk', "max(a), min(b)") == [
        (Decimal("0.30000000000000005"), '5" disk')
    ]
    for name, content, cause in (
        ("a.jsonl", lines + '{"a": 1, "b": [{"c": 1, "c": 1}]}', "line 30001: .* same key twice"),
        ("a.jsonl", lines + '{"a": 1,}', "line 30001"),
        ("a.jsonl", lines + '{"a": 1, "s": "\\udc00"}', "surrogate"),
        ("a.csv", rows + '1,"x"y\n', "line 100002: a quote"),
        ("a.csv", rows + '1,"x\n2,y"\n', "line 100002: a quote joins"),
        ("a.csv", rows + "1,x,\n", "line 100002: the row has 3 fields"),
        ("a.csv", rows + "a,b\n", "line 100002: the header is repeated"),
        ("a.csv", rows.encode() + b"1,\xe9\n", "line 100002: .* not UTF-8"),
    ):
        with pytest.raises(InvalidArgument, match=cause):
            read(name, content)


@pytest.mark.parametrize("ending", ["csv", "jsonl"])
def test_what_copy_writes_is_read_back(read, sql, ending):
    text, rows = io.StringIO(), random_rows(random.Random(1), 9000)
    csv.writer(text).writerows([rows[0], *(it.values() for it in rows)])
    dated = "" if ending == "csv" else ' EXCLUDE (day, "at")'  # JSON has no type for them.
    expected = read("a.csv", text.getvalue(), f"*{dated}")
    sql(f"COPY (SELECT *{dated} FROM 'holdfast://./a.csv') TO 'holdfast://./b.{ending}'")
    assert sql(f"SELECT * FROM 'holdfast://./b.{ending}'") == expected


def test_copy_writes_what_other_programs_expect(sql, volume):
    query = """SELECT '' AS "a""b", NULL::TEXT AS n, -('nan'::DOUBLE) AS x, 'say "NaN"' AS s,
        [{'k': '-inf'::DOUBLE}] AS l, 0.5 AS f, NULL AS z"""
    for ending in ("csv", "jsonl"):
        assert sql(f"COPY ({query}) TO 'holdfast://./a.{ending}'") == [(1,)]
    assert volume.get("a.csv").decode().splitlines() == [
        '"a""b","n","x","s","l","f","z"',
        '"",,nan,"say ""NaN""","[{""k"":-Infinity}]",0.5,',
    ]
    expected = {'a"b': "", "n": None, "x": "nan", "s": 'say "NaN"', "l": [{"k": "-inf"}]}
    assert json.loads(volume.get("a.jsonl")) == expected | {"f": 0.5, "z": None}
    assert math.isnan(sql("SELECT x FROM 'holdfast://./a.csv'")[0][0])
    assert sql("COPY (SELECT * FROM range(300000)) TO 'holdfast://./a.parquet'") == [(300_000,)]
    assert pq.read_metadata(io.BytesIO(volume.get("a.parquet"))).num_row_groups == 3
