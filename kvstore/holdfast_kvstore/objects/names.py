"""Rules for the names of volumes and snapshots, and for paths and user metadata."""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import accumulate

from holdfast_kvstore.checks import check_text
from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects.limits import (
    METADATA_BYTES_MAX,
    PATH_BYTES_MAX,
    STORED_PATH_BYTES_MAX,
)
from holdfast_kvstore.reasons import Reason

VOLUME_HEADER = "x-holdfast-volume"
"""The header in the S3 gateway's HeadBucket response that holds the `Volume.global_id`."""
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}\Z")
_DOTS = re.compile(rb"(?:\A|/)\.\.?(?:/|\Z)")


def check_volume_name(what: str, name: object) -> None:
    """Raises InvalidArgument unless `name` may name a volume or a snapshot (`what`)."""
    if not isinstance(name, str) or not _NAME.match(name):
        raise InvalidArgument(
            f"{what} name {shortened(name)} is not valid: use 1 to 63 letters, digits, '.', '_' or "
            "'-', starting with a letter or digit"
        )


def split_volume_name(name: str) -> tuple[str, str]:
    """Splits `volume` or `volume@snapshot`. The snapshot is empty if there is none."""
    check_text("the name of a volume", name)
    volume, at, snapshot = name.partition("@")
    check_volume_name("volume", volume)
    if at:
        check_volume_name("snapshot", snapshot)
    return volume, snapshot


def encode_literal(path: str, bytes_max: int = STORED_PATH_BYTES_MAX) -> bytes:
    """Returns the UTF-8 bytes of any path that a volume can hold. Raises InvalidArgument.

    The path is taken literally, because S3 keys may start with "/", or have "." or ".." components.
    """
    try:
        data = path.encode()
    except AttributeError:
        raise InvalidArgument(f"a path must be a str, not {type(path).__name__}") from None
    except UnicodeEncodeError:
        raise InvalidArgument(f"path {shortened(path)} is not valid Unicode") from None
    if len(data) > bytes_max:
        raise InvalidArgument(
            f"path {shortened(path)} is too long: it has {len(data)} bytes, and the limit is "
            f"{bytes_max}",
            reason=Reason.TOO_LONG,
        )
    if 0 in data:
        raise InvalidArgument(f"path {shortened(path)} contains a NUL character")
    return data


def encode_prefix(prefix: str) -> bytes:
    """Returns the UTF-8 bytes of the beginning of a path. Raises InvalidArgument."""
    data = encode_literal(prefix, PATH_BYTES_MAX)
    if data[:1] == b"/":
        raise InvalidArgument(
            f"path {shortened(prefix)} starts with '/': paths are relative to the volume's root"
        )
    return data


def encode_path(path: str) -> bytes:
    """Returns the UTF-8 bytes of a path. The empty path is the root. Raises InvalidArgument."""
    data = encode_prefix(path)
    if (data[:1] == b"." or b"/." in data) and _DOTS.search(data):
        raise InvalidArgument(f"path {shortened(path)} has a component '.' or '..'")
    return data


def is_valid_path(path: str) -> bool:
    """Returns whether `encode_path` accepts a path. A key written through S3 may be refused."""
    try:
        encode_path(path)
    except InvalidArgument:
        return False
    return True


def encode_file_path(path: str) -> bytes:
    """Encodes a file's path like `encode_literal`, but refuses one that names a directory."""
    data = encode_literal(path)
    if not data or data[-1:] == b"/":
        raise InvalidArgument(
            f"path {shortened(path)} cannot name a file: it is empty or ends with '/'"
        )
    return data


def check_metadata(metadata: Mapping[str, str], what: str = "user metadata") -> None:
    """Raises InvalidArgument unless `metadata` is text within the size limit."""
    try:
        total = sum(len(name.encode()) + len(value.encode()) for name, value in metadata.items())
    except (AttributeError, UnicodeEncodeError):
        raise InvalidArgument(f"{what} must map str to str, in valid Unicode") from None
    if "" in metadata:
        raise InvalidArgument(f"{what} has an empty name")
    if total > METADATA_BYTES_MAX:
        raise InvalidArgument(f"{what} has {total} bytes, and the limit is {METADATA_BYTES_MAX}")


def version_id(number: int) -> str:
    """Returns the id by which callers know a version of an object."""
    return f"{number:016x}" if number else "null"


def shortened(text: object) -> str:
    """Quotes a user's text for an error message, without the middle of a long one."""
    quoted = repr(text)
    return quoted if len(quoted) <= 200 else f"{quoted[:120]}...{quoted[-60:]}"


def directories_above(path: bytes) -> list[bytes]:
    """Returns the paths of the directories that lead to `path`, outermost first."""
    return list(accumulate(name + b"/" for name in path.removesuffix(b"/").split(b"/")[:-1]))
