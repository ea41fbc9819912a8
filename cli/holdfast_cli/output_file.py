"""Writes results and new keys to files atomically. Overwriting a file needs --force."""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Annotated, BinaryIO, NamedTuple

from holdfast.errors import InvalidArgument
from holdfast_cli.options import path_option
from holdfast_cli.output.console import inform, say

KeyFile = Annotated[
    Path | None,
    path_option("Write the key to this file, readable only by you, instead of printing it."),
]


@contextlib.contextmanager
def output_file(path: Path, *, overwrite: bool, private: bool = False) -> Iterator[BinaryIO]:
    """Yields a file that takes the place of `path` if the block ends without an exception.

    Devices and pipes are written directly. With `private`, only the owner may read the file. Raises
    InvalidArgument if `path` has content and `overwrite` is false, and OSError.
    """
    if path.exists() and not path.is_file():
        with path.open("wb") as file:
            yield file
        return
    _check_overwrite(path, overwrite)
    target = path.resolve()
    partial = target.with_name(f".{target.name[:50]}.{os.urandom(4).hex()}.part")
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
    try:
        descriptor = os.open(partial, flags, 0o600 if private else 0o666)
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
        _check_overwrite(path, overwrite)  # Another command may have created it meanwhile.
        if target.exists() and not private:
            shutil.copymode(target, partial)
        partial.replace(target)
    finally:
        partial.unlink(missing_ok=True)


def _check_overwrite(path: Path, overwrite: bool) -> None:
    """Refuses to overwrite a file unless it is empty, such as one from `mktemp`."""
    if not overwrite and path.exists() and path.stat().st_size:
        raise InvalidArgument(
            f"{path} already exists: choose another file, or pass --force to overwrite it"
        )


class IssuedKey(NamedTuple):
    """A secret, and how messages refer to it."""

    title: str
    secret: str


def issue_key(issue: Callable[[], IssuedKey], path: Path | None, force: bool) -> None:
    """Prints the key that `issue` creates, or writes it to `path`.

    The cluster keeps only a hash of the key, so a lost key cannot be shown again. The file is
    therefore opened before the key is issued. If the write still fails, the key is printed.
    """
    if path is None:
        _print_key(issue())
        return
    key = None
    try:
        with output_file(path, overwrite=force, private=True) as file:
            key = issue()
            file.write(f"{key.secret}\n".encode())
    except (OSError, InvalidArgument):
        if key is not None:
            _print_key(key)
        raise
    say(f"wrote the {key.title} to {path}")


def _print_key(key: IssuedKey) -> None:
    inform(f"{key.title} (it cannot be shown again):")
    print(key.secret)
