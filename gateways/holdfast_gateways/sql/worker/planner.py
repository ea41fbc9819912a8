"""Plans one statement with one row of parameters, after correcting it."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress

import pyarrow as pa
from datafusion import DataFrame, SessionContext, SQLOptions

from holdfast.errors import HoldfastError, Unsupported
from holdfast_gateways.sql.rewriting.context import Values
from holdfast_gateways.sql.rewriting.functions import READ_ONLY
from holdfast_gateways.sql.rewriting.scopes import GENERATED
from holdfast_gateways.sql.rewriting.statement import Rewritten
from holdfast_gateways.sql.syntax.statements import Statement
from holdfast_gateways.sql.syntax.tokens import PARAMETER, Edits, Tokens
from holdfast_gateways.sql.syntax.tree import string_literal

_STORING = SQLOptions().with_allow_ddl(False).with_allow_statements(False)


class Planner:
    """Has DataFusion plan the SQL of one statement, with the statement's parameters."""

    def __init__(self, context: SessionContext, statement: Statement, values: Values) -> None:
        self._context, self._statement, self._values = context, statement, dict(values)

    def query(self, sql: str) -> DataFrame:
        return self._plan(sql, READ_ONLY)

    def statement(self, sql: str) -> DataFrame:
        """Plans the statement. An INSERT or UPDATE only yields the rows that it would store."""
        if self._statement.kind not in ("insert", "overwrite", "update"):
            return self.query(sql)
        (rows,) = self._plan(sql, _STORING).logical_plan().inputs()  # Already in the table's types.
        return self._context.create_dataframe_from_logical_plan(rows)

    def _plan(self, sql: str, options: SQLOptions) -> DataFrame:
        try:
            return self._context.sql(sql, options, self._values)
        except Exception:
            if not self._values:
                raise
        return self._context.sql(self._with_typed_parameters(Tokens(sql)), options, self._values)

    def _with_typed_parameters(self, tokens: Tokens) -> str:
        """Returns the SQL with an explicit type for each parameter. DataFusion cannot plan some
        function calls without one."""
        edits: Edits = {}
        for at in tokens.find(re.escape(PARAMETER)):
            value = self._values.get(tokens.texts[at][1:].lstrip("0"), pa.scalar(None))
            if pa.types.is_integer(value.type) and value.is_valid:
                edits[at] = f"({value})"
            elif value.type == pa.null():
                edits[at] = "NULL"
            else:
                frame = self._context.sql("SELECT arrow_typeof($1)", READ_ONLY, {"1": value})
                kind = string_literal(frame.collect()[0][0][0].as_py())
                edits[at] = f"arrow_cast({tokens.texts[at]}, {kind})"
        return tokens.edited(edits)

    def explained(
        self, correct: Callable[[], tuple[Rewritten, DataFrame]]
    ) -> tuple[Rewritten, DataFrame]:
        """Returns `correct()`. If that fails and the uncorrected statement fails too, it raises the
        latter's error, which refers to what the user wrote."""
        try:
            return correct()
        except Exception as error:
            if self._statement.kind == "merge":  # DataFusion cannot plan the original MERGE.
                raise
            self.statement(self._statement.sql)
            if isinstance(error, HoldfastError):
                raise
            raise Unsupported(
                "the statement needs corrections that DataFusion does not take in this form: "
                f"compute its expressions in a subquery, and name them with AS ({error})"
            ) from error

    def names(self, rewritten: Rewritten, frame: DataFrame) -> list[str]:
        """Returns the names of the result's columns, which no correction may change."""
        names = frame.schema().names
        if not rewritten.has_own_names or any(GENERATED in it for it in names):
            with suppress(Exception):  # The original statement may be invalid without corrections.
                if len(given := self.statement(self._statement.sql).schema().names) == len(names):
                    return list(given)
        return [it.partition(GENERATED)[0] for it in names]
