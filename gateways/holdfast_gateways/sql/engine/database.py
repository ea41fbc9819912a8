"""Sets up DuckDB in a worker process. Decision 60 explains the settings."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import duckdb
import structlog

from holdfast_gateways.sql.engine import spill_files
from holdfast_gateways.sql.engine.file_systems import Input, InputFiles
from holdfast_gateways.sql.engine.spill_files import SpillFiles
from holdfast_gateways.sql.protocol import QueryLimits
from holdfast_gateways.sql.syntax.tokens import literal
from holdfast_kvstore.runtime.lru import LruCache

_SETTINGS = {
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
    "allow_persistent_secrets": False,
    "python_enable_replacements": False,
    "enable_external_file_cache": False,
    "integer_division": True,
    "default_null_order": "nulls_last_on_asc_first_on_desc",
    "preserve_identifier_case": "lowercase",
    "max_expression_depth": 10_000,
}
_DECODERS = {"CAST": "decode", "TRY_CAST": '"#valid"'}
_FROM_BYTES = "".join(
    f"""CREATE MACRO "#{cast} {kind}"(x) AS CASE WHEN typeof(x) = 'BLOB'
    THEN {cast}({decoder}(TRY_CAST(x AS BLOB)) AS {kind}) ELSE {cast}(x AS {kind}) END;"""
    for cast, decoder in _DECODERS.items()
    for kind in ("TEXT", "JSON")
)
"""A macro such as "#CAST TEXT" reads bytes as UTF-8. DuckDB's cast would escape some of them."""
_PREAMBLE = rf"""
    SET GLOBAL TimeZone = 'UTC';
    SET GLOBAL Calendar = 'gregorian';
    SET GLOBAL async_threads = 0;
    SET GLOBAL parquet_metadata_cache = true;
    SET GLOBAL parquet_can_have_nan = true;
    SET GLOBAL enable_geoparquet_conversion = false;
    CREATE MACRO "#valid"(x) AS
        CASE WHEN decode(x, 'ignore') = decode(x, 'replace') THEN decode(x, 'ignore') END;
    {_FROM_BYTES}
    CREATE MACRO "#CAST BLOB"(x) AS CASE WHEN typeof(x) IN ('VARCHAR', 'JSON')
        THEN encode(CAST(x AS TEXT)) ELSE CAST(x AS BLOB) END;
    CREATE MACRO "#pointer"(path) AS
        '/' || replace(replace(replace(path, '~', '~0'), '/', '~1'), '.', '/');
    CREATE MACRO json_get(document, path) AS json_extract_string("#TRY_CAST JSON"(document), CASE
        WHEN regexp_matches(path, '^\$([.\[]|$)') THEN path
        WHEN regexp_matches(path, '\[\d+\]|^"|\."') THEN '$.' || path
        ELSE "#pointer"(path) END);
    SET allowed_directories = ['input://', 'spill://'];
    SET allowed_configs = ['disabled_optimizers'];
    SET enable_external_access = false;
    SET lock_configuration = true;
"""
_ENGINE_PART, _CACHE_PART = 0.5, 0.2
"""The shares of a worker's memory for DuckDB's operators, and for chunks of files. The rest is for
what DuckDB does not count, and for the rows that are being sent or stored."""
_THREAD_BYTES = 128 << 20
"""The memory that DuckDB's manual asks for each thread."""
_SEARCH_S = 20
_LOG = structlog.get_logger("gateway")


class Database:
    """A DuckDB that can open only the files of the running call. A process has one."""

    def __init__(self, limits: QueryLimits) -> None:
        self.limits, self.inputs, self.spill = limits, InputFiles(), _spill_files(limits)
        self.chunks: LruCache[object, bytes] = LruCache(int(limits.memory_bytes * _CACHE_PART))
        # A tenant's text index could otherwise make Lance load a dictionary of this host.
        os.environ["LANCE_LANGUAGE_MODEL_HOME"] = os.devnull
        self.connection = self._connect()

    def _connect(self) -> duckdb.DuckDBPyConnection:
        memory_bytes = int(self.limits.memory_bytes * _ENGINE_PART)
        threads = min(len(os.sched_getaffinity(0)), max(1, memory_bytes // _THREAD_BYTES))
        sizes = {"memory_limit": f"{memory_bytes}B", "threads": threads, "temp_directory": ""}
        connection = duckdb.connect(config=_SETTINGS | sizes)  # type: ignore[arg-type]
        connection.register_filesystem(self.inputs)
        if self.spill:
            connection.register_filesystem(self.spill)
            connection.execute(f"SET max_temp_directory_size = '{2 * self.limits.spill_bytes}B'")
            connection.execute(f"SET temp_directory = '{spill_files.DIRECTORY}'")
        return connection.execute(_PREAMBLE)

    def reopen(self) -> None:
        """Starts again after an internal error, upon which DuckDB may refuse all statements."""
        self.connection.close()
        self.connection = self._connect()

    def rows_apart(self, file: Input, query: Callable[[str], str]) -> list[Any] | None:
        """Runs the query for a file's path outside the call's transaction. None means an error."""
        with self.connection.cursor() as cursor, suppress(duckdb.Error):
            return cursor.execute(query(literal(self.inputs.add(file)))).fetchall()
        return None

    def damaged_file(self) -> Input | None:
        """Reads the files that were opened last one by one, and returns the first that fails."""
        due_s = time.monotonic() + _SEARCH_S
        query = "SELECT max(hash(COLUMNS(*))) FROM read_parquet({})".format
        for file in sorted(set(self.inputs.recent), key=lambda it: it.size):
            if time.monotonic() < due_s and self.rows_apart(file, query) is None:
                return file
        return None

    def end_call(self) -> None:
        self.inputs.files.clear()
        self.inputs.recent.clear()
        if self.spill:
            self.spill.clear()


def _spill_files(limits: QueryLimits) -> SpillFiles | None:
    # /tmp is not the default, because it is often in memory.
    directory = limits.spill_directory or os.environ.get("TMPDIR") or "/var/tmp"
    try:
        return SpillFiles(directory, limits.spill_bytes) if limits.spill_bytes else None
    except OSError as error:
        _LOG.warning("statements cannot spill to disk: check --spill-dir", reason=str(error))
        return None
