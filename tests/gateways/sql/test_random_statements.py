"""Random statements give the answers of plain DuckDB, without its optimizer, on the same rows.

That tests Holdfast's part: pruning, deletes, types and writes.

A failure prints its seed. HOLDFAST_SEED=seed repeats a run.
"""

import re
import sqlite3
from collections import Counter
from contextlib import closing
from random import Random

import duckdb
import pyarrow as pa
import pytest

from holdfast.errors import InvalidArgument
from tests.support.rounds import draw_seed
from tests.support.sql.dialects import DUCKDB, HOLDFAST, for_engine
from tests.support.sql.sample_tables import same_rows, store_tables
from tests.support.sql.statements import Statements

QUERIES, CHANGES, MERGES = 110, 8, 2
WAY_ROUND = re.compile("CAST an operand to a wider type")
SQLITE_COLUMNS = "id, k, g, m, s, flag"
BEYOND_SQLITE = re.compile(r"ORDER BY|CAST|INTERSECT|concat|\|\||\d[.e]\d|\d{9}")
"""SQLite reads these too, but has another order of nulls, other types or another precedence."""


class Comparison:
    def __init__(self, library, volume):
        self._library, self._volume = library, volume
        self.outcomes, self.faults = Counter(), []

    def ours(self, statement):
        text = for_engine(statement, HOLDFAST).replace("//./", f"//{self._volume.name}/")
        return self._library.sql(text, volume=self._volume.name)

    def round(self, seed):
        random = Random(seed)
        statements = Statements(random)
        with store_tables(random, self._volume) as duck:
            for _ in range(QUERIES):
                self._compare(seed, duck, statements.query())
            parts = random.choice(["g", "bucket(3, k)", "day(ts)", "truncate(1, s)", "month(day)"])
            self.ours("DROP TABLE IF EXISTS w")
            self.ours(f"CREATE TABLE w PARTITIONED BY ({parts}) AS SELECT * FROM a")
            duck.execute("CREATE TABLE w AS SELECT * FROM a")
            for draw in [statements.change] * CHANGES + [statements.merge] * MERGES:
                self._change(seed, duck, draw())
            addition = statements.added_column()
            self.ours(addition)
            duck.execute(addition)
            for draw in [statements.change, statements.merge] * 2:
                self._change(seed, duck, draw())

    def _change(self, seed, duck, statement):
        duck.begin()
        if self._compare(seed, duck, statement, "SELECT * FROM w"):
            duck.commit()
        else:
            duck.rollback()

    def _compare(self, seed, duck, statement, check=None):
        """Returns whether both engines have run it. A change is judged by the rows that remain."""
        fault = None
        try:
            if check:
                count = duck.execute(for_engine(statement, DUCKDB)).fetchall()[0]
                theirs = pa.table({"count": count})
            else:
                theirs = duck.sql(for_engine(statement, DUCKDB)).to_arrow_table()
        except (duckdb.OutOfRangeException, duckdb.ConversionException, duckdb.BinderException):
            self.outcomes["beyond DuckDB"] += 1
            return False
        try:
            ours = self.ours(statement)
        except InvalidArgument as error:
            ours, fault = None, None if WAY_ROUND.search(str(error)) else f"fails: {error}"
        if ours is not None:
            pairs = [(ours, theirs)]
            pairs += [(self.ours(check), duck.sql(check).to_arrow_table())] if check else []
            for one, other in pairs:
                if not same_rows(one, other, is_ordered=statement.startswith("/**/")):
                    fault = f"gives {one.to_pylist()[:30]}\n  and not {other.to_pylist()[:30]}"
        if fault:
            self.faults.append(f"round {seed}: {for_engine(statement, HOLDFAST)}\n  {fault}")
        self.outcomes["refused" if ours is None else "answered"] += 1
        return ours is not None


def check_rounds(library, volume, seed, numbers):
    comparison = Comparison(library, volume)
    for number in numbers:
        comparison.round(seed * 1000 + number)
    print(f"HOLDFAST_SEED={seed}", dict(comparison.outcomes))
    assert not comparison.faults, "\n".join(sorted(comparison.faults, key=len)[:10])
    assert comparison.outcomes["answered"] > 0.85 * comparison.outcomes.total()


def test_half_a_minute_of_statements(gateway, library, volume):
    check_rounds(library, volume, 0, range(3))


def test_a_sample_agrees_with_sqlite(gateway, library, volume):
    """SQLite shares no code with DuckDB. It runs the statements on integers and texts."""
    random, compared = Random(1), 0
    statements, comparison = Statements(random), Comparison(library, volume)
    with store_tables(random, volume) as duck, closing(sqlite3.connect(":memory:")) as lite:
        lite.execute("PRAGMA case_sensitive_like = true")
        for name in "abc":
            lite.execute(f"CREATE TABLE {name} ({SQLITE_COLUMNS})")
            stored = duck.sql(f"SELECT {SQLITE_COLUMNS} FROM {name}").fetchall()
            lite.executemany(f"INSERT INTO {name} VALUES (?, ?, ?, ?, ?, ?)", stored)
        for statement in (statements.query() for _ in range(4000)):
            if compared == 120 or BEYOND_SQLITE.search(text := for_engine(statement, DUCKDB)):
                continue
            try:
                expected = lite.execute(text).fetchall()
            except sqlite3.OperationalError:
                continue
            found = comparison.ours(statement)
            assert Counter(zip(*found.to_pydict().values(), strict=True)) == Counter(expected), text
            compared += 1
    assert compared == 120


@pytest.mark.heavy
@pytest.mark.parametrize("part", range(6))
def test_ten_minutes_of_statements(gateway, library, volume, part):
    check_rounds(library, volume, draw_seed(1), range(10 * part, 10 * part + 10))
