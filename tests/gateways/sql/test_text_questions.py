"""A marker among numbers, or a missing header, gives the right result or a question."""

import datetime as dt

import pytest

from holdfast.errors import InvalidArgument


def test_a_marker_among_typed_values_is_null(read):
    for marker in ("NA", "N/A", "n/a", "NULL", "null", "None", "\\N", "#N/A", '"NA"', " NA"):
        text = f"n,x,day,ok\n9,2.5,2026-01-02,true\n{','.join([marker] * 4)}\n10,10,,false\n"
        found = read("a.csv", text, "min(n), max(x), max(day), count(ok), count(*)")
        assert found == [(9, 10.0, dt.date(2026, 1, 2), 2, 3)], marker
    assert read("a.csv", "n\n" + "10\n" * 700_000 + "NA\n9\n", "min(n), count(n)") == [(9, 700_001)]
    assert read("a.csv", "x\n10\n-Inf\n9\n", "min(x), max(x)") == [(float("-inf"), 10.0)]


def test_a_marker_among_typed_values_of_json_is_null(read):
    marked = '{"n": "NA", "x": ["n/a"], "s": "NA", "t": "NA"}\n' * 100
    lines = marked + '{"n": 10, "x": [2.5], "s": "DE"}\n{"n": 9}'
    found = read("a.jsonl", lines, "min(n), sum(x[1]), count(s), count(t), count(*)")
    assert found == [(9, 2.5, 101, 100, 102)]


def test_a_marker_among_text_is_text(read):
    text = "id,country,sign,other\n1,NA,-,NA\n2,DE,+,NA\n"
    assert read("a.csv", text) == [(1, "NA", "-", "NA"), (2, "DE", "+", "NA")]
    assert read("a.csv?types=text", "n\n1\nNA\n") == [("1",), ("NA",)]


def test_a_sign_among_numbers_is_a_question(read):
    for sign in ("-", "?", "#DIV/0!"):
        text = f"n\n9\nNA\n{sign}\n10\n"
        with pytest.raises(InvalidArgument, match=r"column 'n', .* missing value: add \?null="):
            read("a.csv", text)
        assert read(f"a.csv?null={sign}", text) == [(9,), (None,), (None,), (10,)]


def test_other_files_decide_what_a_marker_means(sql, volume):
    query = "SELECT min(n), count(*) FROM 'holdfast://./*.csv'"
    volume.put("1.csv", b"id,n\n1,NA\n")
    volume.put("2.csv", b"id,n\n2,10\n3,9\n")
    assert sql(query) == [(9, 3)]
    volume.put("3.csv", b"id,n\n4,-\n")
    with pytest.raises(InvalidArgument, match=r"\?null=-"):
        sql(query)


def test_a_first_row_that_could_be_data_is_a_question(read):
    for text in (
        "Alice,Oslo\nBob,Lima\n",
        "Alice,Oslo\n",
        "A,Oslo\nB,Lima\n",
        "United States,Washington\nNew Zealand,Wellington\n",
        "apple,red\nbanana,yellow\n",
        "user,Hi\nassistant,Hello there\nuser,Thanks\n",
        "Ann Lee,ann@example.com\nBob,bob@example.com\n",
        "01067,Dresden\n04109,Bad Lausick\n",
        "NA,Oslo\n3,lima\n",
        ",Oslo\n3,lima\n",
        "007,Oslo\n123,lima\n",
    ):
        with pytest.raises(InvalidArgument, match=r"line 1: .*header=false"):
            read("a.csv", text)
        count = text.count("\n")
        assert read("a.csv?header=false", text, "count(*)") == [(count,)]
        assert read("a.csv?header=true", text, "count(*)") == [(count - 1,)]
    with pytest.raises(InvalidArgument, match="header=false"):
        read("a.csv", "spam\nham\nspam\n")


def test_ordinary_headers_are_no_question(read):
    for text in (
        "Name,City\nBob,Lima\n",
        "First Name,Team\nMary Ann,Red\n",
        "fruit,colour\nApple,Red\n",
        "Fruit,Weight\nApple,3\n",
        "en,fr\nGood morning,Bonjour\n",
        "rank,word\n1,word\n",
        ",fruit\n0,Apple\n",
        "Na,K\n140,4.1\n",
    ):
        assert read("a.csv", text, "count(*)") == [(1,)], text
    assert read("a.csv", "ts,amount\n") == []


def test_files_confirm_each_others_header(sql, volume):
    query = "SELECT count(*) FROM 'holdfast://./*.csv'"
    volume.put("1.csv", b"Fruit,Colour\nApple,Red\n")
    volume.put("2.csv", b"Fruit,Colour\nLime,Green\n")
    assert sql(query) == [(2,)]
    volume.put("3.csv", b"Plum,Blue\nPear,Green\n")
    with pytest.raises(InvalidArgument, match=r"3\.csv.*header=false"):
        sql(query)
