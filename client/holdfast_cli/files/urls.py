"""URLs of the form `holdfast://volume[@snapshot]/path`. The path is literal."""

from __future__ import annotations

import re
from typing import NamedTuple

from holdfast.errors import InvalidArgument
from holdfast_kvstore.objects.names import encode_path, shortened, split_volume_name

SCHEME = "holdfast://"
_LIKE_URL = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://|holdfast:")


class Url(NamedTuple):
    """A volume or snapshot, and a path within it."""

    volume: str
    path: str


def is_url(text: str) -> bool:
    """Returns whether an argument is meant as a URL. A mistyped one must not name a local file."""
    return _LIKE_URL.match(text) is not None


def parse_url(text: str) -> Url:
    """Raises InvalidArgument unless `text` is a valid URL."""
    if not text.startswith(SCHEME):
        raise InvalidArgument(f"{shortened(text)} is not a URL of the form {SCHEME}VOLUME/PATH")
    volume, _, path = text.removeprefix(SCHEME).partition("/")
    split_volume_name(volume)
    encode_path(path)
    return Url(volume, path)


def url_of(volume: str, path: str) -> str:
    """Returns the URL of a path."""
    return f"{SCHEME}{volume}/{path}"
