"""A grammar of SQL expressions, which have only the brackets that PostgreSQL's precedence needs.

`<int:8>` is an integer whose outermost operator has at least that level: OR 1, AND 2, NOT 3, IS 4,
comparisons 5, BETWEEN, IN and LIKE 6, `||` and bitwise operators 7, sums 8, products 9, others 10.
"""

from tests.support.sql.dialects import HOLE

COLUMNS = {
    "int": ["id", "k", "k", "g", "m"],
    "big": ["i", "n"],
    "real": ["r"],
    "float": ["f", "x"],
    "decimal": ["d"],
    "text": ["s"],
    "bool": ["flag"],
    "date": ["day"],
    "time": ["ts", "ms"],
    "instant": ["tz"],
}
LITERALS = {
    "int": ["0", "1", "2", "3", "-1", "5"],
    "big": ["2147483647", "-2147483648", "9223372036854775807", "4611686018427387904", "2", "-1"],
    "real": ["0.1", "0.7", "0.8", "1", "-0.3", "0.5 + 0.2"],
    "float": ["0.0", "0.5", "-2.25", "1e0", "4", "1.5e0"],
    "decimal": ["0.1", "0.3", "1.25", "-2.5", "1", "7.45"],
    "text": ["'a'", "'ab'", "''", "'B'", "'it''s'", "'10'"],
    "bool": ["true", "false"],
    "date": ["DATE '2026-01-31'", "DATE '2026-03-01'", "DATE '2024-02-29'"],
    "time": [
        "TIMESTAMP '2026-01-31 00:00:00'",
        "TIMESTAMP '2026-01-31 23:30:00.0005'",
        "TIMESTAMP '2026-03-01 12:00:00'",
    ],
    "instant": ["TIMESTAMPTZ '2026-02-01 08:30:00+09:00'", "TIMESTAMPTZ '2026-03-01 12:00:00Z'"],
    "span": [
        *("INTERVAL '1 day'", "INTERVAL '25 hours'", "INTERVAL '1 month'", "INTERVAL '29 days'"),
        *("INTERVAL '9 hours'", "INTERVAL '-30 minutes'", "INTERVAL '1' DAY", "INTERVAL '1 year'"),
    ],
    "zone": ["'Asia/Tokyo'", "'America/New_York'", "'UTC'", "'Asia/Kolkata'"],
    "comparison": ["=", "=", "<>", "<", "<=", ">", ">="],
    "not": ["", "NOT "],
    "pattern": ["'a%'", "'%b'", "'_'", "'%'", "'it''_'", "'1%'"],
    "test": ["TRUE", "FALSE", "NULL"],
    "field": ["year", "month", "day", "hour", "minute"],
    "unit": ["'day'", "'month'", "'hour'"],
}
VALUES = [*COLUMNS, "span"]
_CONDITIONS = [
    (5, "<T:7> <comparison> <T:7>"),
    (5, "<T:7> <comparison> <T_literal:7>"),
    (5, "<T_literal:7> <comparison> <T:7>"),
    (4, "<T:5> IS <not>DISTINCT FROM <T:7>"),
    (4, "<T:5> IS <not>NULL"),
    (6, "<T:7> <not>BETWEEN <T_literal:7> AND <T:7>"),
    (6, "<T:7> <not>IN (<T_literal>, <T_literal>)"),
    (6, "<T:7> <not>IN (<T_literal>, <T_literal>, <T_literal>, <T_literal>, <T_literal>)"),
    (6, "<T:7> <not>IN (<T_literal>, NULL, <T>)"),
]
_CHOICES = [
    (10, "CASE WHEN <bool> THEN <T> ELSE <T> END"),
    (10, "coalesce(<T>, <T>)"),
    (10, "nullif(<T>, <T>)"),
    (10, "greatest(<T>, <T>)"),
]
PRODUCTIONS = {
    "int": [
        *((8, "<int:8> + <int:9>"), (8, "<int:8> - <int:9>"), (9, "<int:9> * <int:10>")),
        *((9, "<int:9> / nullif(<int>, 0)"), (9, "<int:9> % 3"), (9, "- <int:10>")),
        *((7, "<int:8> & <int:8>"), (10, "(<int:8> | <int:8>)"), (10, "xor(<int>, <int>)")),
        *((10, "abs(<int>)"), (10, "length(<text>)"), (10, "CAST(<decimal> AS INT)")),
        *((10, "TRY_CAST(<float> AS INT)"), (10, "CAST(<bool> AS INT)")),
        (10, "CAST(TRY_CAST(<big_column> AS SMALLINT) AS INT)"),
        *((10, "extract(<field> FROM <time>)"), (8, "<date:9> - <date:9>")),
        (10, "extract(hour FROM <date:9> + <span_literal>)"),
        (10, "extract(hour FROM <instant:10> AT TIME ZONE <zone>)"),
        (10, "CASE <int> WHEN <int> THEN <int> WHEN 1 THEN <int> END"),
    ],
    "big": [
        *((8, "<big:8> + <big:9>"), (8, "<big:8> - <big:9>"), (9, "<big_column> * <big:10>")),
        *((9, "- <big:10>"), (8, "<big:8> + <int:9>"), (9, "<big:9> / 2")),
    ],
    "real": [(9, "<real_column> * 2.0"), (10, "coalesce(<real_column>, 0.5)")],
    "float": [
        *((8, "<float:8> + <float:9>"), (9, "<float:9> * <int:10>"), (9, "- <float:10>")),
        *((10, "CAST(<int> AS DOUBLE)"), (10, "abs(<float>)"), (9, "<int:9> / 4e0")),
        (10, "coalesce(<float_column>, <int>)"),
    ],
    "decimal": [
        *((8, "<decimal:8> + <decimal_literal:9>"), (8, "<decimal:8> - <decimal:9>")),
        *((9, "<decimal:9> * <int:10>"), (9, "<decimal_column> * 1.1"), (9, "- <decimal:10>")),
        *((10, "CAST(<decimal> AS DECIMAL(12, 1))"), (10, "CAST(<int> AS DECIMAL(12, 2))")),
        (8, "<decimal_column> + <int:9> * 0.1"),
        *((10, "round(<decimal>, 1)"), (10, "abs(<decimal>)"), (9, "<decimal_column> % 2")),
    ],
    "text": [
        *((7, "<text:7> || <text:8>"), (7, "<text:7> || <int:8>"), (10, "upper(<text>)")),
        *((10, "CAST(<int> AS TEXT)"), (10, "substr(<text>, 2)"), (10, "CAST(<date> AS TEXT)")),
        *((10, "concat(<text>, <text>)"), (10, "replace(<text>, 'a', <text>)")),
        *((10, "CAST(<decimal_column> AS TEXT)"), (10, "left(<text>, <int>)")),
    ],
    "date": [
        *((8, "<date:8> + CAST(<int> AS INT)"), (10, "CAST(<time> AS DATE)")),
        (10, "CAST(<instant:10> AT TIME ZONE <zone> AS DATE)"),
    ],
    "time": [
        *(
            (8, "<time:8> + <span:9>"),
            (8, "<time:8> - <span:9>"),
            (10, "date_trunc(<unit>, <time>)"),
        ),
        *((10, "CAST(<date:9> + <span_literal> AS TIMESTAMP)"), (10, "CAST(<date> AS TIMESTAMP)")),
        *((10, "CAST(<instant> AS TIMESTAMP)"), (10, "CAST(<date> AS TIMESTAMP(0))")),
        (10, "CAST(<instant:10> AT TIME ZONE <zone> AS TIMESTAMP)"),
        *((8, "<date_column> + INTERVAL '9 hours'"), (8, "<date:8> - INTERVAL '25 hours'")),
    ],
    "instant": [
        *((8, "<instant:8> + <span_literal>"), (10, "CAST(<time> AS TIMESTAMPTZ)")),
        (10, "CAST(<time:10> AT TIME ZONE <zone> AS TIMESTAMPTZ)"),
    ],
    "span": [
        *((8, "<time:9> - <time:9>"), (8, "<time:9> - <time:9>"), (8, "<instant:9> - <instant:9>")),
        (8, "<time_column> - <time:9> + INTERVAL '1 day'"),
    ],
    "bool": [
        *((1, "<bool:1> OR <bool:2>"), (2, "<bool:2> AND <bool:3>"), (3, "NOT <bool:3>")) * 6,
        *((4, "<bool:5> IS <not><test>"), (6, "<text:7> <not>LIKE <pattern>")) * 2,
        *((6, "<text:7> <not>ILIKE <text:7>"), (5, "<bool:6> = <bool:6>")),
        *((5, "<int:7> <comparison> <decimal:7>"), (5, "<decimal:7> <comparison> <float_column>")),
        *((5, "<int:9> * 0.1 <comparison> 0.3"), (5, "<big_column> <comparison> <int:7>")),
        *((5, "<date:7> <comparison> <time:7>"), (5, "<time:7> <comparison> <instant:7>")),
        *((5, "<time:7> <comparison> '2026-01-31 23:30:00.0005'"), (5, "<date:7> < '2026-03-01'")),
        (5, "<instant:10> AT TIME ZONE <zone> <comparison> <time:7>"),
        (5, "extract(epoch FROM <time:9> - <time:9>) <comparison> 86400"),
        *((5, "<time_column> - <time:9> <comparison> <span_literal>"),) * 2,
        *((5, "<real_column> <comparison> <real_literal:7>"),) * 2,
        (2, "<same> <not>IN (1, 2) AND <same> <not>IN (3, 0)"),
        (1, "<same> <not>IN (1, 2, 4, 5) OR <same> <not>IN (3, 0, 6, 7)"),
        (2, "<same> = 1 AND 1 + 0 = <same>"),
    ],
}


def _for_type(productions, kind):
    return [(level, it.replace("<T", f"<{kind}")) for level, it in productions]


class Expressions:
    """Draws expressions over the columns of some tables."""

    def __init__(self, random, tables, subquery=None):
        self.random, self.tables, self._subquery = random, tables, subquery

    def column(self, kind):
        table = self.random.choice(self.tables)
        return f"{table}.{self.random.choice(COLUMNS[kind])}"

    def any(self, depth=2):
        return self.draw(self.random.choice(VALUES), depth)

    def draw(self, kind, depth=2, level=0):
        """Returns an expression of a type, in brackets if its operator is below the level."""
        own, text = self._draw(kind, depth)
        return text if own >= level else f"({text})"

    def fill(self, template, depth=2):
        same = self.column("int")

        def part(hole):
            return same if hole[1] == "same" else self.draw(hole[1], depth, int(hole[2] or 0))

        return HOLE.sub(part, template)

    def _draw(self, kind, depth):
        random = self.random
        if kind == "cast":
            return 10, self.fill("CAST(<decimal> AS INT)", 0)
        base, _, leaf = kind.partition("_")
        if base not in VALUES or leaf == "literal":
            text = random.choice(LITERALS[base])
            return 8 if " + " in text else 9 if text.startswith("-") else 10, text
        if leaf == "column" or (base not in ("bool", "span") and random.random() > depth * 0.35):
            return 10, self.column(base)
        if depth <= 0 and (base == "span" or random.random() < 0.15):
            return self._draw(f"{base}_{'literal' if base == 'span' else 'column'}", 0)
        if base == "bool" and self._subquery and depth > 0 and random.random() < 0.5:
            return self._subquery(self)
        if base == "bool" and (depth <= 0 or random.random() < 0.35):
            compared = random.choice([it for it in VALUES if it != "bool"])
            productions = _for_type(_CONDITIONS, compared)
        elif base != "bool" and random.random() < 0.2:
            productions = _for_type(_CHOICES, base)
            productions = productions[: -1 if base == "span" else None]  # DuckDB gets it wrong.
        elif base == "int" and random.random() < 0.25:
            return self._draw("int_literal", 0)
        else:
            productions = PRODUCTIONS[base]
        level, template = random.choice(productions)
        return level, self.fill(template, depth - 1)
