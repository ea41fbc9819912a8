"""Remembers the schemas that were inferred from files. A worker serves only one tenant."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_kvstore.runtime.lru import LruCache

T = TypeVar("T")
_REMEMBERED_MAX = 4096
_inferred: LruCache[bytes, tuple[Any]] = LruCache(_REMEMBERED_MAX)


def once_for(files: Sequence[OpenFile], how: object, infer: Callable[[], T]) -> T:
    """Returns `infer()`, which runs once for these versions of the files and each `how`."""
    versions = [file.version for file in files]
    key = hashlib.sha256(repr((how, versions)).encode()).digest()
    if (found := _inferred.get(key)) is None:
        _inferred.put(key, found := (infer(),))
    result: T = found[0]
    return result


def remembered(
    infer: Callable[[OpenFile, Mapping[str, str]], T], file: OpenFile, options: Mapping[str, str]
) -> T:
    """Returns `infer(file, options)` for a text file, which that reads whole."""
    return once_for([file], (infer.__module__, options), lambda: infer(file, options))
