"""Turns the exceptions of DuckDB, pyiceberg and Arrow into errors that name the user's mistake."""

from __future__ import annotations

import re

import duckdb
import pyarrow as pa
import structlog
from google.protobuf.message import DecodeError
from pyiceberg import exceptions as iceberg
from pyiceberg.io.pyarrow import UnsupportedPyArrowTypeException

from holdfast import errors
from holdfast_gateways.sql.engine.database import Database
from holdfast_gateways.sql.protocol import out_of_memory
from holdfast_gateways.sql.worker.results import as_written

_ERRORS: dict[type[Exception], type[errors.HoldfastError]] = {
    iceberg.NoSuchTableError: errors.NotFound,
    iceberg.NoSuchNamespaceError: errors.NotFound,
    iceberg.TableAlreadyExistsError: errors.AlreadyExists,
    iceberg.NamespaceAlreadyExistsError: errors.AlreadyExists,
    iceberg.NamespaceNotEmptyError: errors.NotEmpty,
    iceberg.CommitFailedException: errors.ConditionFailed,
    iceberg.CommitStateUnknownException: errors.OutcomeUnknown,
    iceberg.ResolveError: errors.InvalidArgument,
    iceberg.ValidationError: errors.InvalidArgument,
    UnsupportedPyArrowTypeException: errors.InvalidArgument,
    pa.ArrowException: errors.InvalidArgument,
    DecodeError: errors.InvalidArgument,
    ValueError: errors.InvalidArgument,
}
_MESSAGE_MAX = 1000
_REPLACEMENTS = {
    # What refers to DuckDB's settings, or to the SQL that Holdfast has put around the user's.
    r"\A([\w ]+ Error: )+": "",
    r"input://[0-9a-f]+/": "",
    r"\s*\nLINE \d+:[\s\S]*": "",
    r"\s*Candidate (functions|macros):[\s\S]*": "",
    r"(,? or |\s*Use )SET \w+ ?=[\s\S]*": "",
    r"\s*(Please try installing|To install the extension|Possible solutions:)[\s\S]*": "",
    r'column "#file" must appear in the GROUP BY[\s\S]*': (
        "SET, VALUES and WHEN take no aggregate: compute it in a subquery"
    ),
    r'(, )?"([^"]*\.)?#(file|row)"': "",
    r" when casting from source column (c\d+|\"?#\d+\"?)": "",
    r"Failure in decode: [\s\S]*": "the bytes are not UTF-8: use TRY_CAST, or hex(BYTES)",
    r"'//\(": "'/(",
    r'Values list (".*") does not have': r"Table \1 does not have",
    r"\s*\n\s*": " ",
}
_OVERFLOW = re.compile(r"^Overflow in|INT128.*out of range")
_LOG = structlog.get_logger("gateway")


def explained(error: Exception, database: Database) -> errors.HoldfastError:
    """Returns the error for the caller, and logs one that is not the caller's."""
    if isinstance(error, errors.HoldfastError):
        return error
    limits = database.limits
    if database.spill and database.spill.is_full:
        room = f"its room on disk (at most {limits.spill_bytes >> 20} MiB) is used up"
        return out_of_memory(limits, f", and {room}")
    if isinstance(error, MemoryError) or str(error).startswith("Out of Memory Error"):
        why = "a part of it" if database.spill else "this gateway"
        return out_of_memory(limits, f", and {why} cannot spill to disk")
    if isinstance(error, duckdb.Error) and not str(error).startswith(("INTERNAL", "FATAL")):
        return errors.InvalidArgument(_message_of(error))
    for theirs, ours in _ERRORS.items():
        if isinstance(error, theirs):
            return ours(str(error))
    _LOG.error("statement failed", exc_info=error)
    return errors.Internal("internal error in the gateway: see its log, and report the bug")


def _message_of(error: duckdb.Error) -> str:
    message = str(error)
    for pattern, replacement in _REPLACEMENTS.items():
        message = re.sub(pattern, replacement, message)
    message = as_written(message)[:_MESSAGE_MAX]
    if message.startswith("Malformed JSON"):
        return f"{message}: read JSON as text with COLUMN ->> '$', or make JSON with to_json(TEXT)"
    if _OVERFLOW.search(message):
        advice = "CAST an operand to a wider type, such as BIGINT, DECIMAL(38, 0) or DOUBLE"
        return f"{message.rstrip('.! ')}: {advice}"
    return message
