"""Files as a table: `'holdfast://volume/path/*.parquet'`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial
from itertools import islice

import pyarrow as pa

from holdfast import Volume
from holdfast.errors import InvalidArgument, NotFound
from holdfast_gateways.sql.sources.csv_files import CSV_OPTIONS, csv_table
from holdfast_gateways.sql.sources.hive import Partitions, directory_values
from holdfast_gateways.sql.sources.json_files import json_table
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.parquet_files import parquet_source
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import Share, Source

SCHEME = "holdfast://"
_FILES_MAX = 100_000
_FORMATS = {"parquet": "parquet", "csv": "csv", "tsv": "csv"} | dict.fromkeys(
    ("jsonl", "ndjson", "json"), "jsonl"
)
_OPTIONS = {"parquet": (), "csv": ("encoding", *CSV_OPTIONS), "jsonl": ("encoding",)}
_URL = re.compile(r"([^/]+)/(.+?)(?:\?([a-z]+=.*))?", re.DOTALL)
_WILDCARDS = {"**/": "(?:.*/)?", "**": ".*", "*": "[^/]*"}
_WORK_DIRECTORY = re.compile(
    r"_(temporary|delta_log|spark_metadata|impala_insert_staging|(task_)?tmp(\..*)?)"
)


def file_source(scope: Scope, url: str, share: Share | None) -> Source:
    """Returns the source for the files that a URL names, or only for those in `share`."""
    if not (found := _URL.fullmatch(url.removeprefix(SCHEME))) or found[2].endswith("/"):
        raise InvalidArgument(f"{url} names no files: write '{SCHEME}VOLUME/PATH/*.parquet'")
    volume = scope.volume(found[1])
    options = dict(each.partition("=")[::2] for each in (found[3] or "").split("&") if each)
    paths = [path for path, _ in share.files] if share else _matching(volume, found[2])
    kind = _format(paths, options.pop("format", ""))
    texts = directory_values(paths, found[2], options.pop("partitions", ""))
    if unknown := options.keys() - _OPTIONS[kind]:
        known = ", ".join(("format", "partitions", *_OPTIONS[kind]))
        raise InvalidArgument(f"{kind} files have no option {min(unknown)!r}, only {known}")
    files = scope.in_threads(lambda path: OpenFile(scope, volume, path), paths)
    if kind == "parquet":
        return parquet_source(scope, files, texts, share)
    table = (csv_table if kind == "csv" else json_table)(files, options)
    partitions = Partitions.inferred(files, texts, table.schema)
    schema = pa.schema([*table.schema, *partitions.schema])
    return Source(schema, partial(partitions.streamed, scope, table))


def _compiled(pattern: str) -> re.Pattern[str]:
    pieces = re.split(r"(\*\*/|\*\*|\*)", pattern)
    return re.compile("".join(_WILDCARDS.get(it, re.escape(it)) for it in pieces), re.DOTALL)


def _hidden_names(path: str) -> list[str]:
    """Returns the parts of a path that hold no data: unfinished output, markers and checksums."""
    *directories, name = parts = path.split("/")
    is_marker = name.endswith("_$folder$") or (name[0] == "_" and "." not in name)
    hidden = [it for it in parts if it.startswith(".")]
    return hidden + list(filter(_WORK_DIRECTORY.fullmatch, directories)) + [name] * is_marker


def _matching(volume: Volume, pattern: str) -> list[str]:
    prefix, star, rest = pattern.partition("*")
    if not star:
        return [pattern]
    matcher = _compiled(pattern)
    spelled = [_compiled(part) for part in pattern.split("/") if not part.startswith("*")]

    def matches(path: str) -> bool:
        return bool(matcher.fullmatch(path)) and all(
            any(part.fullmatch(name) for part in spelled) for name in _hidden_names(path)
        )

    entries = volume.list(prefix, recursive="/" in rest or "**" in pattern)
    matching = (it.path for it in entries if not it.is_dir and matches(it.path))
    paths = list(islice(matching, _FILES_MAX + 1))
    if not paths:
        raise NotFound(f"no file in volume {volume.name} matches {pattern}")
    if len(paths) > _FILES_MAX:
        raise InvalidArgument(f"more than {_FILES_MAX} files match {pattern}: use a table")
    return paths


def _ending(path: str) -> str:
    return re.sub(r"\.(gz|zstd?)$", "", path.lower()).rpartition(".")[2]


def _format(paths: Sequence[str], stated: str) -> str:
    """Returns the format that was stated, or else the one that all the names end with."""
    endings = {stated or _ending(path): path for path in paths}
    kinds = {_FORMATS.get(ending, ""): path for ending, path in endings.items()}
    if "" in kinds or len(kinds) > 1:
        raise InvalidArgument(
            f"cannot tell the format of {' and '.join(kinds.values())}: narrow the pattern, or "
            "add ?format=parquet, csv or jsonl"
        )
    return next(iter(kinds))
