"""Recognizes the statements that change something. DuckDB parses queries and expressions."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Literal

from holdfast.errors import InvalidArgument, Unsupported
from holdfast_gateways.sql.sources.catalog import DEFAULT, Name
from holdfast_gateways.sql.sources.files import SCHEME
from holdfast_gateways.sql.sources.scope import refusal
from holdfast_gateways.sql.syntax.tokens import NAME, PARAMETER, Tokens, tokens_of
from holdfast_gateways.sql.syntax.versions import Version, expression_end, without_versions

_TEXT_BYTES_MAX = 1 << 20
_PARAMETERS_MAX = 10_000
_FORBIDDEN = "SET|RESET|CREATE (UNBOUNDED )?EXTERNAL|ATTACH|INSTALL|LOAD|PRAGMA|EXPORT|IMPORT"
_NOT_OF_COLUMNS = (
    "(?:ADD|DROP) (?:CONSTRAINT|PRIMARY|FOREIGN|UNIQUE|CHECK|PARTITION|INDEX)|RENAME TO"
)
_TRANSACTIONS = ("BEGIN", "START", "COMMIT", "ROLLBACK", "SAVEPOINT", "END")
Kind = Literal[
    "query",
    "insert",
    "overwrite",
    "delete",
    "update",
    "merge",
    "copy",
    "create",
    "create_as",
    "drop",
    "set_properties",
    "add_columns",
    "drop_columns",
    "rename_column",
    "widen_column",
    "optimize",
    "restore",
    "create_schema",
    "drop_schema",
]
ROW_CHANGES = ("delete", "update", "merge")
COLUMN_CHANGES = ("add_columns", "drop_columns", "rename_column", "widen_column")


@dataclass(frozen=True, slots=True)
class Statement:
    """A parsed statement: its kind, its target, and its SQL."""

    kind: Kind
    """Either "query", or the kind of change that `changes.run_change` makes."""
    sql: str = ""
    """The query, or what follows the changed table. Parameters are numbered, as in `$1`."""
    target: Name = Name("", "", "")  # noqa: RUF009
    alias: str = ""
    """The name by which a DELETE, UPDATE or MERGE refers to its target."""
    clauses: frozenset[str] = frozenset()
    """The statement's flags: "optional" (IF EXISTS or IF NOT EXISTS), "replace" and "purge"."""
    partitioning: tuple[str, ...] | None = None
    options: Mapping[str, str] = field(default_factory=dict)
    """A table's properties, the "url" and "format" of COPY, or the name "to" which to rename."""
    columns: tuple[tuple[str, ...], ...] = ()
    """The paths of the columns to drop, rename or widen."""
    versions: tuple[Version, ...] = ()
    parameter_count: int = 0


@lru_cache(2)
def parse(text: str) -> Statement:
    """Parses a statement. Unrecognized ones count as queries, which may only read."""
    if len(text) > _TEXT_BYTES_MAX:
        raise InvalidArgument("the statement is longer than 1 MiB: use parameters or bulk ingest")
    sql, parameter_count = _normalized(tokens_of(text.removeprefix("\ufeff")))
    statement = _Parser(tokens_of(sql)).statement()
    if statement.sql and statement.kind not in ("create", *COLUMN_CHANGES):
        sql, versions = without_versions(tokens_of(statement.sql))
        statement = replace(statement, sql=sql, versions=versions)
    return replace(statement, parameter_count=parameter_count)


def _normalized(tokens: Tokens) -> tuple[str, int]:
    """Blanks out comments and numbers each `?`. Also returns the number of parameters."""
    end = len(tokens)
    while tokens.word(end - 1) == ";":
        end -= 1
    if ";" in tokens.words[:end]:
        raise InvalidArgument("the text holds several statements: send one at a time")
    places = [at for at, word in enumerate(tokens.words) if word == PARAMETER]
    unnumbered = [at for at in places if tokens.texts[at] == "?"]
    edits = {at: f"${number}" for number, at in enumerate(unnumbered, 1)}
    highest = max((int(edits.get(at, tokens.texts[at])[1:9]) for at in places), default=0)
    if highest > _PARAMETERS_MAX:
        raise InvalidArgument(f"a statement can have at most {_PARAMETERS_MAX} parameters")
    return tokens.text(0, end, edits), highest


class _Parser:
    def __init__(self, tokens: Tokens) -> None:
        self._tokens, self._at = tokens, 0
        self._clauses: set[str] = set()

    def statement(self) -> Statement:
        forms: dict[str, Callable[[], Statement]] = {
            "SHOW TABLES": lambda: Statement("query", "SELECT * FROM information_schema.tables"),
            "DESCRIBE": self._describe,
            "DESC": self._describe,
            "SUMMARIZE": lambda: Statement("query", f"SUMMARIZE {self._query_or_table()}"),
            "INSERT INTO": lambda: self._insert("insert"),
            "INSERT OVERWRITE": lambda: self._insert("overwrite"),
            "DELETE FROM": lambda: self._change_rows("delete", "WHERE"),
            "UPDATE": lambda: self._change_rows("update", "SET"),
            "MERGE INTO": lambda: self._change_rows("merge", "USING"),
            "COPY": self._copy,
            "CREATE TABLE": self._create,
            "CREATE OR REPLACE TABLE": lambda: self._create("replace"),
            "DROP TABLE": self._drop,
            "ALTER TABLE": self._alter,
            "OPTIMIZE": self._optimize,
            "RESTORE": self._restore,
            "CREATE SCHEMA": lambda: self._schema("create_schema", "IF NOT EXISTS"),
            "CREATE NAMESPACE": lambda: self._schema("create_schema", "IF NOT EXISTS"),
            "DROP SCHEMA": lambda: self._schema("drop_schema", "IF EXISTS"),
            "DROP NAMESPACE": lambda: self._schema("drop_schema", "IF EXISTS"),
        }
        for start, form in forms.items():
            if self._accept(start):
                statement = form()
                if self._at < len(self._tokens):
                    raise self._unexpected()
                return replace(statement, clauses=frozenset(self._clauses))
        first = self._tokens.word(0)
        if 0 in self._tokens.find(_FORBIDDEN):
            words = ["CREATE", "EXTERNAL"] if first == "CREATE" else [first]
            message = f"{' '.join(words)} is not allowed: write results with CREATE TABLE AS"
            raise refusal("".join(words).title(), message)
        if first == "SHOW":
            raise Unsupported("use SHOW TABLES, DESCRIBE TABLE_NAME or information_schema.columns")
        if first in _TRANSACTIONS:
            raise Unsupported(f"{first} is not supported: each statement is committed by itself")
        if first in ("ALTER", "CREATE", "DELETE", "DROP", "INSERT", "MERGE", "TRUNCATE"):
            self._at = min(1, len(self._tokens) - 1)
            raise self._unexpected()
        return Statement("query", self._tokens.sql)

    # ------------------------------------------------------------------------ statements

    def _insert(self, kind: Kind) -> Statement:
        if kind == "overwrite":
            _ = self._accept("TABLE") or self._accept("INTO")
        target = self._name()
        return Statement(kind, self._rest(), target)

    def _change_rows(self, kind: Kind, following: str) -> Statement:
        target = self._name()
        has_alias = self._accept("AS") or self._tokens.word(self._at) not in (following, "")
        alias = self._part() if has_alias else target.table
        is_whole = kind == "delete" and self._at == len(self._tokens)
        return Statement(kind, "" if is_whole else self._rest(), target, alias)

    def _describe(self) -> Statement:
        columns = 'column_name, column_type AS data_type, "null" AS is_nullable'
        return Statement("query", f"SELECT {columns} FROM (DESCRIBE {self._query_or_table()})")

    def _query_or_table(self) -> str:
        self._accept("TABLE")
        is_query = self._tokens.word(self._at) in ("SELECT", "WITH", "FROM", "VALUES", "(")
        return self._rest() if is_query else f"SELECT * FROM {self._rest()}"

    def _copy(self) -> Statement:
        start = self._at
        if self._tokens.word(start) == "(":
            sql = self._tokens.text(start + 1, self._brackets().stop)
        else:
            self._name()
            sql = f"SELECT * FROM {self._tokens.text(start, self._at)}"
        url = self._tokens.string(self._at + 1) or ""
        if not self._accept("TO '") or not url.startswith(SCHEME):
            raise refusal("Copy", f"COPY is allowed only TO '{SCHEME}VOLUME/PATH'")
        options = {"url": url}
        if self._accept("STORED AS"):
            options["format"] = self._part()
        elif self._accept("( FORMAT"):
            options["format"] = self._part()
            self._expect(")")
        return Statement("copy", sql, options=options)

    def _create(self, *clauses: str) -> Statement:
        self._clauses.update(clauses)
        self._note("IF NOT EXISTS", "optional")
        tokens, target = self._tokens, self._name()
        columns = self._brackets() if tokens.word(self._at) == "(" else None
        self._accept("USING ICEBERG")
        statement = Statement("create", "", target)
        if self._accept("PARTITIONED BY"):
            items = tokens.items((found := self._brackets()).start, found.stop)
            texts = tuple(tokens.text(it.start, it.stop) for it in items)
            statement = replace(statement, partitioning=texts)
        if self._accept("TBLPROPERTIES"):
            statement = replace(statement, options=self._properties())
        if columns is not None:
            return replace(statement, sql=tokens.text(columns.start, columns.stop))
        self._expect("AS")
        return replace(statement, kind="create_as", sql=self._rest())

    def _drop(self) -> Statement:
        self._note("IF EXISTS", "optional")
        target = self._name()
        self._note("PURGE", "purge")
        return Statement("drop", target=target)

    def _alter(self) -> Statement:
        target = self._name()
        if self._accept("SET TBLPROPERTIES"):
            return Statement("set_properties", target=target, options=self._properties())
        forms = {"ADD": self._add, "DROP": self._remove, "RENAME": self._rename}
        form = (forms | {"ALTER": self._widen}).get(self._tokens.word(self._at))
        if not form or self._at in self._tokens.find(_NOT_OF_COLUMNS):
            wanted = "ADD, DROP, RENAME or ALTER COLUMN, or SET TBLPROPERTIES"
            raise self._unexpected(f", where {wanted} should be")
        self._at += 1
        _ = self._accept("COLUMN") or self._accept("COLUMNS")
        return form(target)

    def _remove(self, target: Name) -> Statement:
        self._note("IF EXISTS", "optional")
        has_brackets, paths = self._accept("("), [self._path()]
        while self._accept(","):
            paths.append(self._path())
        if has_brackets:
            self._expect(")")
        return Statement("drop_columns", target=target, columns=tuple(paths))

    def _rename(self, target: Name) -> Statement:
        path = self._path()
        self._expect("TO")
        return Statement("rename_column", "", target, columns=(path,), options={"to": self._part()})

    def _widen(self, target: Name) -> Statement:
        path = self._path()
        self._accept("SET DATA")
        self._expect("TYPE")
        if found := next(self._tokens.find("USING|NOT NULL|COMMENT '"), None):
            self._at = found
            raise self._unexpected()
        return Statement("widen_column", f"c {self._rest()}", target, columns=(path,))

    def _add(self, target: Name) -> Statement:
        tokens = self._tokens
        self._note("IF NOT EXISTS", "optional")
        if tokens.word(self._at) == "(":
            columns = self._brackets()
            return Statement("add_columns", tokens.text(columns.start, columns.stop), target)
        if any(tokens.find(", ADD")):
            raise InvalidArgument("add several columns with ADD COLUMNS (NAME TYPE, ...)")
        return Statement("add_columns", self._rest(), target)

    def _optimize(self) -> Statement:
        self._accept("TABLE")
        return Statement("optimize", target=self._name())

    def _restore(self) -> Statement:
        self._accept("TABLE")
        target = self._name()
        self._expect("TO VERSION AS OF")
        start, self._at = self._at, expression_end(self._tokens, self._at)
        if self._at > len(self._tokens):
            raise self._unexpected()
        return Statement("restore", f"SELECT {self._tokens.text(start, self._at)}", target)

    def _schema(self, kind: Kind, condition: str) -> Statement:
        self._note(condition, "optional")
        name = self._name()
        if name.volume != DEFAULT:
            return Statement(kind, target=name)
        return Statement(kind, target=Name(name.namespace, name.table, ""))

    # ------------------------------------------------------------------------ parts of statements

    def _accept(self, words: str) -> bool:
        wanted = words.split()
        is_next = self._tokens.words[self._at : self._at + len(wanted)] == wanted
        self._at += is_next * len(wanted)
        return is_next

    def _expect(self, words: str) -> None:
        if not self._accept(words):
            raise self._unexpected(f", where {words} should be")

    def _note(self, words: str, clause: str) -> None:
        if self._accept(words):
            self._clauses.add(clause)

    def _unexpected(self, detail: str = "") -> Exception:
        tokens = self._tokens
        if self._at >= len(tokens):
            return InvalidArgument(f"the {tokens.words[0]} statement ends too early{detail}")
        return Unsupported(
            f"this form of {tokens.words[0]} is not supported (at {tokens.texts[self._at][:40]}"
            f"{detail}): see the SQL guide, or make the change with pyiceberg or Spark"
        )

    def _part(self) -> str:
        if not re.fullmatch(NAME, self._tokens.word(self._at)):
            raise self._unexpected(", where a name should be")
        self._at += 1
        return self._tokens.name(self._at - 1)

    def _path(self) -> tuple[str, ...]:
        parts = [self._part()]
        while self._accept("."):
            parts.append(self._part())
        return tuple(parts)

    def _name(self) -> Name:
        parts = [self._part()]
        while len(parts) < 3 and self._accept("."):
            parts.append(self._part())
        return Name(*[DEFAULT, DEFAULT, *parts][-3:])

    def _brackets(self) -> range:
        self._expect("(")
        inner = range(self._at, self._tokens.partner[self._at - 1])
        self._at = inner.stop + 1
        return inner

    def _properties(self) -> dict[str, str]:
        tokens, inner, properties = self._tokens, self._brackets(), {}
        for item in tokens.items(inner.start, inner.stop):
            name, value = tokens.string(item.start), tokens.string(item.stop - 1)
            if len(item) != 3 or tokens.words[item[1]] != "=" or not name or value is None:
                raise InvalidArgument("write TBLPROPERTIES ('NAME' = 'VALUE', ...)")
            properties[name] = value
        return properties

    def _rest(self) -> str:
        if self._at >= len(self._tokens):
            raise self._unexpected()
        start, self._at = self._at, len(self._tokens)
        return self._tokens.text(start, self._at)
