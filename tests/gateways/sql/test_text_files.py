"""CSV and JSON as people save them."""

import datetime as dt
import gzip
import json
from decimal import Decimal

import pyarrow as pa
import pytest

from holdfast.errors import InvalidArgument

CSV = "zip,name,price,day\n01067,Zoë,1.5,2026-01-02\n99,,20,\n"
JSON = '{"id": 1, "name": "Zoë"}\n{"id": 2.5, "tags": [{"a": 1}]}\n'
SAVED = {
    "clean": str.encode,
    "bom": lambda text: text.encode("utf-8-sig"),
    "utf-16": lambda text: text.encode("utf-16"),
    "utf-16 without a mark": lambda text: text.encode("utf-16-be"),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "blank lines": lambda text: ("\n" + text.replace("\n", "\n \n")).encode(),
    "no last line break": lambda text: text.rstrip().encode(),
    "gzip": lambda text: gzip.compress(text.encode()),
    "zstd in two frames": lambda text: b"".join(
        pa.compress(part.encode(), "zstd", asbytes=True) for part in (text[:9], text[9:])
    ),
}


def test_every_way_to_save_gives_the_same_rows(read):
    expected = [("01067", "Zoë", 1.5, dt.date(2026, 1, 2)), ("99", None, 20.0, None)]
    for way, save in SAVED.items():
        assert read("a.csv", save(CSV), "zip, name, price, day") == expected, way
        assert read("a.jsonl", save(JSON)) == [(1.0, "Zoë", None), (2.5, None, [{"a": 1}])], way
    for text in (
        CSV.replace(",", ";").replace("1.5", "1,5"),
        "sep=|\n" + CSV.replace(",", "|"),
        CSV.replace(",", "\t"),
        CSV.replace(",", ", "),
        CSV.replace("\n", ",\n"),
    ):
        assert read("a.csv", text) == expected, text
    assert read("a.csv?encoding=windows-1252", CSV.encode("cp1252")) == expected
    assert read("a.txt?format=csv&skip=1", f"Report\n{CSV}") == expected
    assert read("a.csv?header=false&null=NA", "1,NA\n2,3\n") == [(1, None), (2, 3)]
    for written in ("2026/1/2", "02.01.2026", "2/1/2026"):
        assert read("a.csv?dates=day-first", CSV.replace("2026-01-02", written)) == expected
    assert read("a.csv", "a;b\n\u22121\u00a0234,5;1/13/2026") == [(-1234.5, dt.date(2026, 1, 13))]
    assert read("a.csv?decimal=,", "a;b\n1.234;1,234\n") == [(1234.0, 1.234)]


def test_no_value_is_changed_to_fit_a_type(read, sql, volume):
    cells = ["+4930", "1/2/24", "2026-02-30", "12345678901234567890", "192.168.100.200"]
    assert read("a.csv", "a,b,c,d,e\n" + ",".join(cells)) == [tuple(cells)]
    assert read("a.csv", "a\n9007199254740993\n0.5\n") == [("9007199254740993",), ("0.5",)]
    assert read("a.csv", "a,b\n" + "1,1\n" * 9000 + "1.5,x\n", "sum(a), max(b)") == [(9001.5, "x")]
    lines = '{"a": 1, "b": 1}\n' * 9000 + '{"a": 1.5, "b": true, "c": 1}\n'
    assert read("a.jsonl", lines, "sum(a), max(b), count(c)") == [(9001.5, "true", 1)]
    volume.put("many/1.csv", b"a,b\n1,2\n")
    volume.put("many/2.csv", b"b;a\r\n3;x\r\n")
    assert sql("SELECT a, b FROM 'holdfast://./many/*'") == [("1", 2), ("x", 3)]


def test_what_is_ambiguous_or_broken_is_named(read):
    for name, content, cause in (
        ("a.csv", CSV.encode("cp1252"), r"a\.csv, line 2: .* not UTF-8.*encoding="),
        ("a.csv", 'a,b\n1,"x\n2,y\n', "line 2: a quote"),
        ("a.csv", "a,b\n1,2\n3,4,5\n", "line 3: the row has 3 fields"),
        ("a.csv", "a,b\n1,2\na,b\n", "line 3: the header is repeated"),
        ("a.csv", "Report\na;b\n1;2\n", "skip="),
        ("a.csv", "Report,,\na,b,c\n1,2,3\n", "column 2 has no name"),
        ("a.csv", "1,x\n2,y\n", "header=false"),
        ("a.csv", "a,a\n1,2\n", "two columns are named 'a'"),
        ("a.csv", "a;b\n1.234;x\n", r"'a', 1\.234 could .*decimal="),
        ("a.csv", "a,b;c\n1,2;3\n", "delimiter="),
        ("a.csv", "a\n1/2/2026\n", "dates=day-first"),
        ("a.csv", "", "is empty"),
        ("a.csv?headers=no", "a\n", "no option 'headers'"),
        ("a.csv?encoding=klingon", "a\n", "not a text encoding"),
        ("a.txt", "a\n", "format="),
        ("a.jsonl", '{"a": 1}\n{"a": \n', "line 2: Expecting value"),
        ("a.jsonl", "[[1]]\n", "not an object"),
        ("a.jsonl", '{"a": 1, "a": 2}\n', "same key twice"),
        ("a.json", '[{"a": 1},\n{"b": {"c": 1, "c": 1}}]', "line 2: .* same key twice: 'c'"),
        ("a.json", '[{"a": 1},\n{"a": 2}', "line 2: .* end of the array is missing"),
        ("a.json", '[{"a": 1},]', "not an object"),
        ("a.json", '{"a": "\\ud800"}', r"a\.json has .* surrogate"),
        ("a.json", '{"\\ud800": 1}', r"a\.json has a key .* surrogate"),
        ("a.json", '{"a":' * 100 + "1" + "}" * 100, r"a\.json has .* nested too deeply"),
        ("a.csv", 'a, b\nx, "It was\ny, good"\n', "line 2: a quote joins"),
        ("a.csv", 'a,b\nx,"It was\ny,good"\n', "line 2: a quote joins"),
        ("a.csv.zst", pa.compress(CSV.encode(), "zstd", asbytes=True)[:-3], "zst, line 1: cannot"),
        ("a.csv", 'a,b\nx,"1,2"\ny,7\nz,"1,20"\n', r"a\.csv: in column 'b', 1,2 could .* list"),
        ("a.tsv", "a\tb\nx\t1,2\n", "1,2 could be a number or a list"),
        ("a.tsv", 'a\tb\nx\t"It was\ny\tgood"\n', "line 2: a quote joins .*quote=none"),
        ("a.csv", 'a,b\n1,"x,y"\n2,"It was\n3,good"\n', "line 3: a quote joins"),
        ("a.tsv", 'a\tb\n1\t"Yes"\n2\tsay "no"\n', "line 2: a cell is in quotes, but line 3"),
        ("a.tsv", 'a\tb\n1\t"Hello" again\n', "quote=none"),
        ("a.csv", 'a,b\n1,"x \\"y\\" z"\n', "escape="),
        ("a.csv?escape=\\", "a,b\n1,x\\\\y\n", "line 2: .*escape=quoted"),
    ):
        with pytest.raises(InvalidArgument, match=cause):
            read(name, content)


def test_one_file_does_not_decide_the_decimal_mark_of_another(sql, volume):
    volume.put("us.csv", b"id,price\n1,1.234\n")
    volume.put("de.csv", b"id;price\n2;1,5\n")
    with pytest.raises(InvalidArgument, match=r"us\.csv .* decimal mark"):
        sql("SELECT price FROM 'holdfast://./*.csv'")


def test_empty_rows_are_rows(read):
    assert read("a.csv", "a,b\n1,x\n,\n\n3, \n,\n") == [
        (1, "x"),
        (None,) * 2,
        (3, " "),
        (None,) * 2,
    ]
    assert read("a.tsv?header=false", "\t\n1\tx\n") == [(None, None), (1, "x")]
    assert read("a.csv", 'a\n1\n""\n\n3\n\n') == [(1,), (None,), (None,), (3,), (None,)]
    assert read("a.csv?header=false", "\n1\n") == [(None,), (1,)]


def test_blank_lines_of_another_width_are_skipped(read):
    for text in ("a,b,c\n,\n1,2,3\n,,,,\n", "a\tb\tc\n1\t2\t3\n\t\n", "\t\na,b,c\n1,2,3\n"):
        assert read("a.csv", text) == [(1, 2, 3)], text


def test_commas_are_decimal_marks_only_if_that_is_clear(read):
    lists = 'a,b\nx,"1,2"\ny,7\nz,"1,20"\n'
    assert read("a.csv?decimal=.", lists, "b") == [("1,2",), ("7",), ("1,20",)]
    assert read("a.csv?decimal=,", lists, "b") == [(1.2,), (7.0,), (1.2,)]
    assert read("a.csv", lists + 'w,"1,2,3"\n', "min(b)") == [("1,2",)]
    assert read("a.tsv", "a\tb\nx\t1,2\ny\t1,05\n", "b") == [(1.2,), (1.05,)]


def test_numbers_keep_their_digits(read):
    for texts, kind in (
        (["99999999999999.99", "1"], Decimal),
        (["0.1234567890123456789012345", "1E-7"], Decimal),
        (["0.30000000000000004", "1e-300"], float),
        (["1.000000000000000056e-01", "2.5"], float),
        (["0.10000000000000001", "1234.5599999999999"], float),
        (["0.10000000000000000555", "2.5"], float),
        (["0.10000000000000001", "0.10000000000000002001"], Decimal),
        (["99999999999999.91", "1"], Decimal),
        (["0." + "1" * 40, "1.10"], str),
        (["1e999", "1.5"], str),
        (["99999999999999.99", "NaN"], str),
        (["9007199254740993", "0.10"], str),
        (["18446744073709551616", "1"], str),
        (["-9223372036854775808", "1"], int),
    ):
        expected = [(kind(text),) for text in texts]
        assert read("a.csv", "a\n" + "\n".join(texts)) == expected
        assert read("a.jsonl", "\n".join(f'{{"a": {text}}}' for text in texts)) == expected
    assert read("a.csv", "a;b\n99.999.999.999.999,99;x\n", "a") == [(Decimal("99999999999999.99"),)]
    nested = '{"a": [0.12345678901234567890, 2], "b": {"c": [1.10]}}\n{"b": 1}'
    assert read("a.jsonl", nested) == [
        ([Decimal("0.12345678901234567890"), 2], '{"c": [1.10]}'),
        (None, "1"),
    ]


def test_quotes_and_escapes(read):
    stray = 'a\tb\n1\t"It was\n2\tgood"\n'
    assert read("a.tsv?quote=none", stray) == [(1, '"It was'), (2, 'good"')]
    assert read('a.tsv?quote="', stray) == [(1, "It was\n2\tgood")]
    assert read("a.csv", 'a,b\n1,"Hi\nyou, there"\n2,"x,y"\n', "b") == [
        ("Hi\nyou, there",),
        ("x,y",),
    ]
    assert read("a.tsv", 'a\tb\n1\t5" disk\n', "b") == [('5" disk',)]
    spark = 'a,b\n"x \\"y\\", \\\\",C:\\new\n'
    assert read("a.csv?escape=\\", spark) == [('x "y", \\', "C:\\new")]
    assert read("a.csv?escape=quoted", "a,b\nC:\\,\\\\host\n") == [("C:\\", "\\\\host")]
    assert read("a.csv?escape=all", "a,b\nx\\,y,\\\\host\n") == [("x,y", "\\host")]
    dump = 'a\tb\n"x\\ty\\n\\\\n\t\\N\n'
    assert read("a.tsv?quote=none&escape=\\", dump) == [('"x\ty\n\\n', None)]
    assert read("a.tsv?quote=none&escape=\\", "a\nx\\0y\n") == [("x\0y",)]
    assert read("a.csv?escape=all", 'a,b\n1,"x\\\ny"\n') == [(1, "x\ny")]


def test_prose_of_several_lines_needs_no_option(read):
    address = "1 Main St\nSpringfield, IL"
    assert read("a.csv", f'name,address\nAl,"{address}"\n') == [("Al", address)]
    assert read("a.csv", 'text\n"one\ntwo"\nthree\n') == [("one\ntwo",), ("three",)]


def test_json_arrays_and_indented_objects(read):
    rows = [{"n": number, "s": "é]," * number, "b": True, "f": -1.5e-7} for number in range(1200)]
    expected = [tuple(row.values()) for row in rows]
    assert read("a.json", json.dumps(rows)) == expected  # One line of several pieces.
    assert read("a.json", json.dumps(rows[:3], indent=2) + "\n[]\n") == expected[:3]
    assert read("a.json", "".join(json.dumps(row, indent=1) for row in rows[:3])) == expected[:3]
