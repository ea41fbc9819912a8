"""A grammar of SQL statements over the tables of `tests.support.sql.sample_tables`."""

from tests.support.sql.dialects import either
from tests.support.sql.expressions import COLUMNS, VALUES, Expressions

SOURCES = ["a", either("'holdfast://./b/*.parquet'", "b"), either("'holdfast://./c.parquet'", "c")]
JOINS = ["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]
AGGREGATES = [
    *("count(*)", "count(<int>)", "count(DISTINCT <int>)", "count(DISTINCT <text>)", "sum(<int>)"),
    *("sum(<big>)", "sum(<decimal>)", "sum(<float>)", "sum(DISTINCT <int>)", "avg(<int>)"),
    *(
        "avg(<float>)",
        "avg(DISTINCT <int>)",
        "median(<int> * 1e0)",
        "count(DISTINCT <time>)",
        "count(DISTINCT <float>)",
    ),
    *("count(<text>) FILTER (WHERE <bool>)", "min(<float>) FILTER (WHERE <bool>)", "bit_or(<int>)"),
    *("bool_and(<bool>)", "bool_or(<bool>)", "sum(<int>) FILTER (WHERE <bool>)"),
    *("sum(<cast>)", "min(<cast>)", "max(CAST(<int> AS TEXT))", "min(CAST(<int_column> AS TEXT))"),
    *("min(<int_column>)", "max(<int_column>)", "max(length(<text>))") * 2,
    *(f"{name}(<{kind}>)" for name in ("min", "max") for kind in VALUES if kind != "bool"),
]
RANKINGS = ["row_number()", "rank()", "dense_rank()", "ntile(3)", "percent_rank()"]
OFFSETS = [
    *("lag(<int>)", "lead(<int>, 2)", "lag(<int_column>, 2, 0)", "first_value(<text>)"),
    *("last_value(<int>)", "nth_value(<int>, 2)", "first_value(<int_column> IGNORE NULLS)"),
    *("lead(<int_column>, 2 IGNORE NULLS)", "lag(<int_column>, 2 IGNORE NULLS)") * 2,
    *("lead(<int_column> IGNORE NULLS)", "last_value(<int_column> IGNORE NULLS)"),
]
FRAMES = [
    *("", "", "ROWS BETWEEN 2 PRECEDING AND 1 FOLLOWING", "ROWS UNBOUNDED PRECEDING"),
    *(
        "ROWS BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING",
        "ROWS BETWEEN 3 PRECEDING AND 1 PRECEDING",
    ),
]
RANGES = [
    "",
    "RANGE BETWEEN 1 PRECEDING AND CURRENT ROW",
    "RANGE BETWEEN 2 PRECEDING AND 1 PRECEDING",
]
CORRELATIONS = [
    *("WHERE <inner>.k = <outer>.k", "WHERE <inner>.g = <outer>.k") * 3,
    *("WHERE <inner>.k = <outer>.k AND <condition>", "WHERE <inner>.g < <outer>.g"),
    *("WHERE <inner>.k = <outer>.k AND <inner>.id <> <outer>.id", "WHERE <condition>", ""),
    "WHERE <inner>.k = <outer>.k OR <inner>.g = <outer>.m",
    "WHERE <inner>.k IS NOT DISTINCT FROM <outer>.m",
    "WHERE <inner>.k + 1 = <outer>.k AND <outer>.flag",
    "WHERE <inner>.k = <outer>.k AND <inner>.s = <outer>.s",
    "WHERE <inner>.g = <outer>.g AND <inner>.id IN (SELECT m FROM a WHERE k = <inner>.k)",
    "LEFT JOIN (SELECT id AS other FROM a WHERE flag) o ON other = <inner>.id "
    "WHERE <inner>.k = <outer>.k AND other IS NULL",
]
SUBQUERIES = [
    (3, "<not>EXISTS (SELECT 1 FROM <rows>)"),
    (3, "<not>EXISTS (SELECT 1 FROM <rows> LIMIT 1)"),
    (3, "<not>EXISTS (SELECT 1 FROM <rows> HAVING count(*) <comparison> 2)"),
    (3, "<not>EXISTS (SELECT 1 FROM <rows> GROUP BY <inner>.g HAVING count(*) > 1)"),
    (3, "<not>EXISTS (SELECT 1 FROM (SELECT count(*) AS n FROM <rows>) t WHERE t.n = 0)"),
    *((6, "<int:7> <not>IN (SELECT <inner>.m FROM <rows>)"),) * 2,
    (6, "<int_literal:7> <not>IN (SELECT DISTINCT <inner>.k FROM <rows>)"),
    (6, "<int:7> <not>IN (SELECT count(*) FROM <rows>)"),
    (6, "<int:7> <not>IN (SELECT max(<inner>.m) FROM <rows> HAVING count(*) < 4)"),
    (6, "<int:7> <not>IN (SELECT min(<inner>.m) FROM <rows> GROUP BY <inner>.g)"),
    (6, "<decimal:7> <not>IN (SELECT <inner>.f FROM <rows>)"),
    (5, "<int:7> <comparison> ALL (SELECT <inner>.m FROM <rows>)"),
    (5, "<int:7> <comparison> ANY (SELECT <inner>.k FROM <rows>)"),
    (5, "<int:7> <comparison> (SELECT count(*) FROM <rows>)"),
    (5, "<int:7> <comparison> (SELECT coalesce(sum(<inner>.m), 1) FROM <rows>)"),
    (5, "(SELECT count(<inner>.m) + 1 FROM <rows> HAVING count(*) <> 2) <comparison> <int:7>"),
    (3, "<not>EXISTS (SELECT DISTINCT <inner>.g FROM <rows>)"),
    (3, "<not>EXISTS (SELECT 1 FROM <rows> LIMIT 0)"),
    (3, "<not>EXISTS (SELECT 1 FROM (SELECT <inner>.* FROM <rows>) t WHERE t.flag)"),
    (3, "<not>EXISTS (SELECT 1 FROM <rows> UNION ALL SELECT 1 FROM a WHERE id = <outer>.m)"),
    (3, "<not>EXISTS (SELECT 1 FROM <rows> QUALIFY row_number() OVER (ORDER BY <inner>.id) = 2)"),
    (6, "<int:7> <not>IN (SELECT <inner>.m FROM <rows> ORDER BY <inner>.id LIMIT 2)"),
    (6, "<int:7> <not>IN (SELECT count(*) FROM <rows> GROUP BY <inner>.flag)"),
    (5, "<int:7> <comparison> (SELECT count(DISTINCT <inner>.g) FROM <rows>)"),
    (5, "<int:7> = (SELECT CASE WHEN max(<inner>.m) IS NULL THEN 1 END FROM <rows>)"),
    (5, "<int:7> = (SELECT max(n) FROM (SELECT count(*) n FROM <rows> GROUP BY <inner>.g) t)"),
    (5, "<int:7> = (SELECT count(*) FROM (SELECT DISTINCT <inner>.g FROM <rows>) t)"),
    (4, "(SELECT max(<inner>.ts) FROM <rows>) IS <not>NULL"),
]
ADDED_TYPES = {"int": "BIGINT", "text": "TEXT", "decimal": "DECIMAL(18, 6)", "time": "TIMESTAMP"}
MERGE_KEYS = ["w.id = <s>.id", "w.id = <s>.id + 5", "w.k = <s>.id", "w.m + w.g = <s>.id"]
"""Each source has an id only once, so no row of w has two matches."""


class Statements:
    """Draws statements. A query that begins with a comment has an order, which is compared too."""

    def __init__(self, random):
        self.random, self._aliases = random, 0
        self._added = {}
        """The kind of each column that w has gained."""

    def query(self):
        self._aliases = 0
        forms = [self._values, self._aggregates, self._join, self._using, self._correlated]
        others = [self._with, self._set_operation, self._windows, self._page, self._lateral]
        return self.random.choice(forms * 2 + others)()

    def change(self):
        """Returns a DELETE or UPDATE of the table w."""
        terms = Expressions(self.random, ["w"], self._maybe(self._subquery, 0.3))
        where = f"WHERE {terms.draw('bool')}"
        if self.random.random() < 0.4:
            return f"DELETE FROM w {where} AND id % 3 = {self.random.randrange(3)}"
        terms = Expressions(self.random, ["w"])
        kinds = self.random.sample([it for it in COLUMNS if it != "real"], 2)
        names = [COLUMNS[kind][-1 if kind != "time" else 0] for kind in kinds]
        values = [terms.draw(kind, 1) for kind in kinds]
        return f"UPDATE w SET {', '.join(map('{} = {}'.format, names, values))} {where}"

    def added_column(self):
        """Returns an ALTER TABLE of w. Later merges set its column."""
        name, kind = f"added{len(self._added)}", self.random.choice(list(ADDED_TYPES))
        self._added[name] = kind
        words = f"{self._maybe('COLUMN')} {self._maybe('IF NOT EXISTS')}"
        return f"ALTER TABLE w ADD {words} {name} {ADDED_TYPES[kind]}"

    def merge(self):
        """Returns a MERGE into w."""
        table, source = self._table()
        both = Expressions(self.random, ["w", *source.tables])
        condition = self.random.choice(MERGE_KEYS).replace("<s>", source.tables[0])
        condition += self._maybe(f" AND {both.draw('bool', 1, 3)}", 0.3)
        sides = {
            "MATCHED": both,
            "NOT MATCHED": source,
            "NOT MATCHED BY SOURCE": Expressions(self.random, ["w"]),
        }
        kinds = self.random.choices(list(sides), [3, 2, 1], k=self.random.randint(1, 4))
        clauses = []
        for number, kind in enumerate(kinds):
            test = f"AND {sides[kind].draw('bool', 1)}"
            test = test if kind in kinds[number + 1 :] else self._maybe(test)
            clauses.append(f"WHEN {kind} {test} THEN {self._merge_action(kind, sides[kind])}")
        return f"MERGE INTO w USING {table} ON {condition} {' '.join(clauses)}"

    def _merge_action(self, kind, terms):
        is_insert = kind == "NOT MATCHED"
        if not is_insert and self.random.random() < 0.25:
            return "DELETE"
        if "SOURCE" not in kind and not self._added and self.random.random() < 0.3:
            ours, theirs = ("INSERT *", "INSERT") if is_insert else ("UPDATE SET *", "UPDATE")
            return either(ours, f"{theirs} BY NAME")
        columns = {it[-1 if of != "time" else 0]: of for of, it in COLUMNS.items() if of != "real"}
        chosen = dict(self.random.sample(list(columns.items()), 2)) | self._added
        values = [terms.draw(it, 1) for it in chosen.values()]
        if is_insert:
            return f"INSERT (id, {', '.join(chosen)}) VALUES (id, {', '.join(values)})"
        return f"UPDATE SET {', '.join(map('{} = {}'.format, chosen, values))}"

    def _maybe(self, value, chance=0.5):
        return value if self.random.random() < chance else ""

    def _table(self):
        """Returns a table with a new alias, and what draws expressions over it."""
        self._aliases += 1
        alias, source = f"{self.random.choice('tuv')}{self._aliases}", self.random.choice(SOURCES)
        if self.random.random() < 0.15:
            condition = Expressions(self.random, ["z"]).draw("bool", 1)
            limit = f"ORDER BY id LIMIT {self.random.choice(['5', '9 OFFSET 3'])}"
            source = (
                f"(SELECT * FROM {source} z {self.random.choice([f'WHERE {condition}', limit])})"
            )
        return f"{source} {alias}", Expressions(self.random, [alias])

    def _where(self, terms, chance=0.5, depth=1):
        return self._maybe(f"WHERE {terms.draw('bool', depth)}", chance)

    @staticmethod
    def _items(expressions):
        return ", ".join(f"{it} AS c{number}" for number, it in enumerate(expressions))

    def _values(self):
        table, terms = self._table()
        items = [f"{terms.tables[0]}.id", terms.draw("bool", 3), *(terms.any() for _ in range(3))]
        return f"SELECT {self._items(items)} FROM {table} {self._where(terms, 0.6, 2)}"

    def _aggregates(self):
        table, terms = self._table()
        kinds = self.random.sample(list(COLUMNS), self.random.choice([0, 0, 1, 2]))
        keys = [terms.draw(kind, 1) for kind in kinds]
        keys = [it for it in keys if terms.tables[0] in it]
        depth = self.random.randrange(2)
        items = [terms.fill(it, depth) for it in self.random.sample(AGGREGATES, 3)]
        listed = ", ".join(keys)
        rollup = f"ROLLUP ({', '.join(map('({})'.format, keys))})"
        positions = ", ".join(str(number + 1) for number in range(len(keys)))
        grouping = self.random.choice([listed, listed, positions, "ALL", rollup])
        group_by = f"GROUP BY {grouping}" if keys else ""
        having = self._maybe(terms.fill("HAVING sum(<int>) <comparison> <int_literal>", 1), 0.2)
        where = self._where(terms, 0.4)
        return f"SELECT {self._items(keys + items)} FROM {table} {where} {group_by} {having}"

    def _join(self):
        tables, terms = self._table()
        for _ in range(self.random.choice([1, 1, 2])):
            table, new = self._table()
            kind = self.random.choice(["int", "int", "int", "text", "date", "time", "decimal"])
            condition = f"{terms.draw(kind, 1, 7)} = {new.column(kind)}"
            terms = Expressions(self.random, terms.tables + new.tables)
            condition += self._maybe(
                f" {self.random.choice(['AND', 'OR'])} {terms.draw('bool', 1, 3)}"
            )
            tables += f" {self.random.choice(JOINS)} {table} ON {condition}"
        ids = [f"{it}.id" for it in terms.tables]
        name = self.random.choice(["m", "s", "ts", "g"])
        alike = [f"{it}.{name}" for it in terms.tables]
        one, other = self.random.sample(alike, 2)
        tests = [
            f"{one} IS NULL",
            f"{one} IS DISTINCT FROM {other}",
            f"{one} > {other} OR {one} IS NULL",
        ]
        where = self._where(terms, 0.3) or self._maybe(f"WHERE {self.random.choice(tests)}", 0.7)
        query = f"SELECT {self._items([*ids, *alike, terms.any(1)])} FROM {tables} {where}"
        order = ", ".join(f"{it} {self._maybe('DESC')}" for it in self.random.sample(ids, len(ids)))
        return self._maybe(f"/**/ {query} ORDER BY {order} LIMIT 4", 0.3) or query

    def _using(self):
        keys = self.random.choice(["k", "k, g", "s", "id", "day"])
        tables, names = "", []
        for number in range(self.random.choice([2, 2, 3])):
            table, terms = self._table()
            names.append(f"id{number}")
            side = f"(SELECT {keys}, id + 0 AS id{number} FROM {table} {self._where(terms)})"
            side += f" {self.random.choice('pqr')}{number}"
            join = self.random.choice(JOINS)
            forms = [f"{join} {side} USING ({keys})"] * 2 + [f"NATURAL {join} {side}"]
            tables += f" {self.random.choice(forms) if number else side}"
        first, negation = keys.partition(",")[0], self._maybe("NOT")
        return self.random.choice(
            [
                f"SELECT {keys}, {', '.join(names)} FROM {tables}",
                f"SELECT {keys}, {', '.join(names)} FROM (SELECT * FROM {tables}) j",
                f"SELECT {first}, count(*) FROM {tables} GROUP BY {first}",
                f"SELECT {', '.join(names)} FROM {tables} WHERE {first} IS {negation} NULL",
            ]
        )

    def _subquery(self, outer):
        table, terms = self._table()
        level, template = self.random.choice(SUBQUERIES)
        template = template.replace("<rows>", f"\0 {self.random.choice(CORRELATIONS)}")
        template = template.replace("<inner>", terms.tables[0]).replace("<outer>", outer.tables[0])
        text = outer.fill(template.replace("<condition>", "\1"), 0)
        return level, text.replace("\0", table).replace("\1", terms.draw("bool", 1, 3))

    def _correlated(self):
        table, terms = self._table()
        terms = Expressions(self.random, terms.tables, self._subquery)
        condition = self._maybe(self._subquery(terms)[1], 0.6) or terms.draw("bool")
        if self.random.random() < 0.2:
            return f"SELECT id, {condition} AS c FROM {table}"
        return f"SELECT id FROM {table} WHERE {condition}"

    def _lateral(self):
        (table, outer), (other, inner) = self._table(), self._table()
        rows = f"{other} {self.random.choice(CORRELATIONS)}".replace("<condition>", "true")
        rows = rows.replace("<inner>", inner.tables[0]).replace("<outer>", outer.tables[0])
        value = self.random.choice(["count(*)", "max({}.m)", "{}.id", "coalesce({}.m, 7)"])
        query = f"LATERAL (SELECT {value.format(inner.tables[0])} AS v FROM {rows}) l"
        join = self.random.choice([f", {query}", f"LEFT JOIN {query} ON true"])
        return f"SELECT id, v FROM {table} {join} {self._maybe('WHERE v IS NULL OR v < 3')}"

    def _with(self):
        table, terms = self._table()
        if self.random.random() < 0.4:  # The answer does not depend on which rows are drawn.
            drawn = self.random.choice(["random() < 0.5", "CAST(floor(random() * 3) AS INT)"])
            body = f"SELECT id, {drawn} AS v FROM {table}"
            uses = [
                "SELECT count(*) FROM q p JOIN q o USING (id) WHERE p.v = o.v",
                "SELECT count(*) FROM (SELECT * FROM q EXCEPT SELECT * FROM q) e",
            ]
        else:
            value = terms.draw(self.random.choice(["int", "decimal", "time"]), 1)
            body = f"SELECT id, k, {value} AS v FROM {table} {self._where(terms)}"
            body += self._maybe(" ORDER BY id DESC LIMIT 7", 0.3)
            uses = [
                f"SELECT p.id, o.v FROM q p {self.random.choice(JOINS)} q o ON p.k = o.id",
                "SELECT id FROM q WHERE v = (SELECT max(v) FROM q)",
                "SELECT id FROM q p WHERE NOT EXISTS (SELECT 1 FROM q WHERE k = p.k AND v > p.v)",
                "SELECT v FROM q WHERE id < 4 UNION ALL SELECT v FROM q WHERE id > 8",
            ]
        return f"WITH q AS MATERIALIZED ({body}) {self.random.choice(uses)}"

    def _set_operation(self):
        kinds = self.random.sample(list(COLUMNS), self.random.choice([1, 2]))
        query = ""
        for number in range(self.random.choice([2, 2, 3])):
            table, terms = self._table()
            items = self._items(terms.draw(kind, 1) for kind in kinds)
            operator = self.random.choice(["UNION", "UNION ALL", "INTERSECT", "EXCEPT"])
            query += f" {operator * bool(number)} SELECT {items} FROM {table} {self._where(terms)}"
        return query

    def _windows(self):
        table, terms = self._table()
        items = ["id"]
        for _ in range(2):
            partition = self._maybe(
                f"PARTITION BY {terms.column(self.random.choice(['int', 'bool']))}"
            )
            order = f"ORDER BY {terms.column('int')} {self._maybe('DESC')}"
            unique = f"{self.random.choice([f'{order},', 'ORDER BY'])} id + 0 {self._maybe('DESC')}"
            aggregate = self.random.choice([it for it in AGGREGATES if "DISTINCT" not in it])
            function, window = self.random.choice(
                [
                    (self.random.choice(RANKINGS), unique),
                    (self.random.choice(OFFSETS), f"{unique} {self.random.choice(FRAMES)}"),
                    (self.random.choice(OFFSETS), unique),
                    (aggregate, f"{unique} {self.random.choice(FRAMES)}"),
                    (aggregate, f"{order} {self.random.choice(RANGES)}"),
                ]
            )
            items.append(f"{terms.fill(function, 0)} OVER ({partition} {window})")
        items += ["row_number() OVER (ORDER BY k, id) - row_number() OVER (ORDER BY id)"] * bool(
            self._maybe(1, 0.2)
        )
        query = f"SELECT {self._items(items)} FROM {table} {self._where(terms, 0.3)}"
        return self._maybe(f"/**/ {query} ORDER BY c0 LIMIT 3", 0.3) or query

    def _page(self):
        table, terms = self._table()
        distinct = self._maybe("DISTINCT", 0.3)
        kinds = self.random.sample(list(COLUMNS) if distinct else VALUES, 2)
        items = self._items([*(terms.draw(kind, 1) for kind in kinds), "id % 4"])
        order = ", ".join(
            f"{n} {self.random.choice(['', 'DESC', 'NULLS FIRST'])}" for n in (1, 2, 3)
        )
        query = f"SELECT {distinct} {items} FROM {table} {self._where(terms)} ORDER BY {order}"
        query += f" LIMIT 6 OFFSET {self.random.randrange(4)}"
        return self.random.choice(
            [
                f"/**/ {query}",
                f"/**/ SELECT c2 FROM ({query}) p ORDER BY c2",
                f"SELECT c2 FROM ({query}) p WHERE c2 > 0",
            ]
        )
