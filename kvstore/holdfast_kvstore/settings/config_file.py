"""The reader of every TOML file: the daemons' configurations and the client's context file."""

from __future__ import annotations

import os
import tomllib
from pathlib import Path
from typing import Any

from holdfast_kvstore.errors import ConfigInvalid
from holdfast_kvstore.text import as_utf8

CONFIG_BYTES_MAX = 1 << 20


def check_config_size(path: Path) -> None:
    """Raises ConfigInvalid unless `path` is a regular file of at most `CONFIG_BYTES_MAX` bytes.
    Reading a device or a pipe might never end. Raises OSError if there is no such file."""
    size = path.stat().st_size
    if not path.is_file():
        raise ConfigInvalid(f"configuration {path} is not a regular file")
    if size > CONFIG_BYTES_MAX:
        raise ConfigInvalid(
            f"configuration {path} is too large: it has {size} bytes, and the limit is "
            f"{CONFIG_BYTES_MAX}"
        )


def read_toml(path: Path, what: str = "configuration") -> dict[str, Any]:
    """Reads a TOML file in any locale, with or without a byte order mark.

    Raises ConfigInvalid, whose message calls the file `what`.
    """
    try:
        check_config_size(path)
        data = as_utf8(path.read_bytes())
        return tomllib.loads(data.decode())
    except OSError as error:
        raise ConfigInvalid(f"{what} {path} cannot be read: {error.strerror}") from None
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ConfigInvalid(
            f"{what} {path} is not UTF-8 (at line {line}): save it as UTF-8"
        ) from None
    except tomllib.TOMLDecodeError as error:
        raise ConfigInvalid(f"{what} {path} is not TOML: {error}") from None


def expand_home(path: str | Path) -> Path:
    """Expands a leading `~` or `~user`; as in a shell, an unknown user's name stays as it is."""
    try:
        return Path(path).expanduser()
    except RuntimeError:
        return Path(path)


def resolve_path(config_path: Path, text: str) -> Path:
    """Returns the path that `text` names in a file: `~` is the home directory, and a relative path
    starts at the file's directory. Raises ConfigInvalid."""
    if "\0" in text:
        raise ConfigInvalid(f"{config_path}: path {text!r} contains a NUL character")
    return config_path.resolve().parent / expand_home(_file_name(text))


def resolve_moved_path(
    config_path: Path, field: str, text: str, former_base: Path, marker: str = ""
) -> Path:
    """Like `resolve_path`, for a path that holds data. Raises ConfigInvalid if there is data where
    0.1.0 put it, so that a daemon never starts empty beside it.

    That release did not expand `~`, and started a relative path at `former_base`. For a directory,
    `marker` is the file that shows that it is in use.
    """
    path = resolve_path(config_path, text)
    former = (former_base / _file_name(text)).absolute()
    # Unlike pathlib, os.path treats a path that may not be inspected as missing.
    exists, real = os.path.exists, os.path.realpath
    if real(former) != real(path) and exists(former / marker) and (marker or not exists(path)):
        raise ConfigInvalid(
            f"configuration {config_path}: {field} means {path}, but there is data at {former}, "
            "where release 0.1.0 looked: write the absolute path of the one to use"
        )
    return path


def _file_name(text: str) -> str:
    """Returns a file name that is UTF-8 on disk, even if the locale cannot encode it."""
    try:
        os.fsencode(text)
    except UnicodeEncodeError:
        return os.fsdecode(text.encode())
    return text
