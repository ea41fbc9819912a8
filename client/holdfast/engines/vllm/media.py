"""Names images, audio and video by their contents, whatever `uuid` a caller gives them.

vLLM hashes a block with the name of its media, and takes a caller's `uuid` for that name. A `uuid`
that is used again for another image would thus find the first one's KV, in every engine.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable

from holdfast_kvstore.runtime.lru import LruCache

_UUIDS_MAX = 65_536
_OF_CONTENTS = re.compile(r"([0-9a-f]+:)?(content:|(uuid:)?content-)?[0-9a-f]{64,}")
"""A hash by vLLM or by `MediaNames`, after the prefix of a LoRA adapter if there is one."""


def names_contents(identifier: str) -> bool:
    """Returns whether vLLM's name for an item has the form of a hash of its contents. A front end
    that runs without Holdfast can also send a `uuid` or a counter."""
    return _OF_CONTENTS.fullmatch(identifier) is not None


class MediaNames:
    """Replaces callers' `uuid`s in one front end. It is thread-safe."""

    def __init__(self, digest: Callable[[str, object], str]) -> None:
        """`digest` returns the hexadecimal hash of an item, given its modality and its data."""
        self._digest = digest
        self._names: LruCache[bytes, str] = LruCache(_UUIDS_MAX)

    def name(self, modality: str, uuid: str | None, data: object | None) -> str | None:
        """Returns what vLLM is to take for the item's `uuid`. An item without data is the one that
        came with its `uuid` before. If none or several did, vLLM will not find it in its cache."""
        if uuid is None:
            return None
        key = hashlib.sha256(repr((modality, uuid)).encode()).digest()  # A uuid may be long.
        if data is None:
            return self._names.get(key) or f"unknown-{uuid}"
        name = f"content-{self._digest(modality, data)}"
        self._names.put(key, name if self._names.get(key) in (None, name) else "")
        return name
