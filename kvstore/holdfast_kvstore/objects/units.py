"""The names that merges treat specially: caches, and files that only make sense together."""

from __future__ import annotations

CACHES = (
    *("__pycache__", ".pytest_cache", ".mypy_cache", ".ruff_cache", ".hypothesis"),
    *(".coverage", ".eslintcache"),
)
"""What tools write beside code, and make again if it is missing. It is nobody's work."""
IGNORE_FILE = ".holdfastignore"
JOURNALS = (b"-wal", b"-journal")
"""The suffixes of the files in which SQLite keeps a part of a database's content."""
SIDECARS = (*JOURNALS, b"-shm")
INDEXES = b".vectors/"
_REPOSITORY = b"/.git/"


def repository_of(path: bytes) -> bytes | None:
    """Returns the `.git` directory that `path` is, or lies in."""
    at = (b"/" + path).find(_REPOSITORY)
    return None if at < 0 else path[: at + len(_REPOSITORY) - 1]


def index_of(path: bytes) -> bytes | None:
    """Returns the directory of the vector index that `path` is, or lies in."""
    end = path.find(b"/", len(INDEXES)) + 1 if path.startswith(INDEXES) else 0
    return path[:end] or None


def database_of(path: bytes) -> bytes:
    """Returns the database that a file with this name would belong to, or else `path`."""
    database = path.rpartition(b"-")[0] if path.endswith(SIDECARS) else path
    return database if database[-1:] not in (b"", b"/") else path
