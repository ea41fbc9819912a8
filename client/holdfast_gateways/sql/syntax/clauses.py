"""Refuses the clauses that DataFusion parses, and then ignores or gets wrong."""

from __future__ import annotations

from functools import cache
from itertools import islice

from datafusion import SessionContext

from holdfast.errors import Unsupported
from holdfast_gateways.sql.syntax.tokens import NAME, Tokens

_LEAVE_OUT = "leave it out"
_SAMPLE = "filter with WHERE random() < 0.1"
_RECURSIVE = "use WITH RECURSIVE"
_CLAUSES = [
    # The clause, the words that must follow it, and what to do instead.
    ("TABLESAMPLE|SAMPLE", r"[(0$]|SYSTEM|BERNOULLI|ROW|BLOCK", _SAMPLE),
    ("FOR (UPDATE|SHARE)", "", "there are no locks, and each statement is atomic"),
    ("FOR (XML|JSON|BROWSE)", "", _LEAVE_OUT),
    ("FORMAT", rf"{NAME}(?= \)| $)", _LEAVE_OUT),
    ("SETTINGS", rf"{NAME} =", _LEAVE_OUT),
    ("PREWHERE", "", "use WHERE"),
    ("CONNECT BY|START WITH", "", _RECURSIVE),
    ("WITH ORDINALITY", "", "use row_number() OVER ()"),
    ("WITH (ROLLUP|CUBE|TOTALS)", "", "use GROUP BY ROLLUP (...) or CUBE (...)"),
    ("(USE|IGNORE|FORCE) (INDEX|KEY)", "", _LEAVE_OUT),
    (r"\* ILIKE", "", "name the columns"),
    ("(EXCEPT|MINUS|INTERSECT) ALL", "", "leave out ALL, or number the duplicates first"),
    ("SIMILAR TO", "", "use LIKE, or ~ with a regular expression"),
    ("OUTPUT", r"(INSERTED|DELETED) \.", _LEAVE_OUT),
]
_CANDIDATES_MAX = 20


def refuse_ignored_clauses(tokens: Tokens) -> None:
    """Raises Unsupported for a query that has one."""
    for clause, following, advice in _CLAUSES:
        pattern = f"(?:{clause}) (?:{following})" if following else clause
        for at in islice(tokens.find(pattern), _CANDIDATES_MAX):
            last = at + (" " in clause)
            if not _is_name(tokens, last) and _parses(tokens.sql):
                raise Unsupported(f"{tokens.text(at, last + 1).upper()} is not supported: {advice}")
    for at in tokens.find(r"(?:WITH|PARTITION) \("):  # In quotes, either would be an alias.
        if tokens.word(at - 1) not in ("AS", "INTO", "WITH", "RECURSIVE", ".", ",", ""):
            raise Unsupported(f"{tokens.words[at]} (...) after a table is not supported: use WHERE")
    for at in tokens.find(r"\w+ \("):
        _check_call(tokens, at)


def _is_name(tokens: Tokens, at: int) -> bool:
    """Most keywords can also be names. Only a name still parses in double quotes."""
    is_reserved = tokens.words[at] in ("ALL", "BY", "TO")
    return not is_reserved and _parses(tokens.edited({at: f'"{tokens.texts[at]}"'}))


def _parses(sql: str) -> bool:
    try:
        _empty_session().sql(f"{sql}; SELECT 1")  # Two statements are parsed, but never planned.
    except Exception as error:
        return "ParserError" not in str(error)
    return True


@cache
def _empty_session() -> SessionContext:
    return SessionContext()


@cache
def _scalar_functions() -> frozenset[str]:
    return frozenset(name.upper() for name in _empty_session().udfs())


@cache
def _aggregate_functions() -> frozenset[str]:
    return frozenset(name.upper() for name in _empty_session().udafs())


def _check_call(tokens: Tokens, at: int) -> None:
    """Refuses the clauses of aggregates in a call of another function."""
    name, end = tokens.words[at], tokens.partner[at + 1]
    is_scalar = name in _scalar_functions()
    if not is_scalar and name not in _aggregate_functions():
        return
    words = [tokens.words[it] for it in tokens.outermost(at + 2, end)]
    after = "FILTER (" if tokens.words[end + 1 : end + 3] == ["FILTER", "("] else ""
    outline = f" ( {' '.join(words)} ) {after or tokens.word(end + 1)} "
    ignored = [") ("]
    if is_scalar and words[:1] not in (["SELECT"], ["WITH"]):
        ignored += ["( DISTINCT", "ORDER BY", ") FILTER (", "LIMIT 0", "IGNORE NULLS"]
    for clause in ignored:
        if f" {clause} " in outline:
            what = clause.strip("()0 ") or "a second list of arguments"
            raise Unsupported(f"{name.lower()}() does not take {what}")


def refuse_miscounted_exists(tokens: Tokens) -> None:
    """For a query with outer references. Its EXISTS becomes a join, which loses both clauses."""
    for at in tokens.find(r"EXISTS \("):
        inner = list(tokens.outermost(at + 2, tokens.partner[at + 1]))
        words = {tokens.words[it] for it in inner}
        calls = {tokens.words[it] for it in inner if tokens.word(it + 1) == "("}
        has_one_row = calls & _aggregate_functions() and not words & {"GROUP", "HAVING", "OVER"}
        if has_one_row or "OFFSET" in words:
            raise Unsupported(
                "a correlated EXISTS with OFFSET or an ungrouped aggregate is not supported: "
                "compare (SELECT count(*) ...) with a number"
            )
