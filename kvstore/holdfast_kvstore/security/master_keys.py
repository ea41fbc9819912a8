"""The `[encryption]` section of both daemons, and the master keys that it refers to."""

from __future__ import annotations

import base64
import contextlib
import subprocess
from pathlib import Path
from typing import Any

from pydantic import Field, model_validator

import holdfast_native
from holdfast_kvstore.errors import ConfigInvalid, FailedPrecondition
from holdfast_kvstore.security.secret import value_lines
from holdfast_kvstore.settings.config_file import resolve_path
from holdfast_kvstore.settings.config_section import ConfigSection

KEY_BYTES = 32
_TEXT_BYTES_MAX = 64 << 10


class EncryptionSection(ConfigSection):
    """Encryption at rest. Each line of the file, or of the command's output, is one master key."""

    key_file: Path | None = None
    """With `[encryption]`: file with the master keys, one on each line, the current one first. A
    key is 32 random bytes in base64 or hexadecimal."""
    key_command: tuple[str, ...] = ()
    """With `[encryption]`, instead of `key_file`: a program and its arguments, which print the
    master keys. It runs at start-up, without a shell."""
    key_command_deadline_s: int = Field(default=30, ge=1, le=3_600)
    """Time after which `key_command` is killed."""

    @model_validator(mode="after")
    def _check(self) -> EncryptionSection:
        if (self.key_file is None) == (not self.key_command):
            raise ValueError("set either encryption.key_file or encryption.key_command")
        if any("\0" in word for word in self.key_command):
            raise ValueError("encryption.key_command contains a NUL character")
        return self


def resolve_key_paths(config_path: Path, values: dict[str, Any]) -> None:
    """Makes the relative paths of a file's `[encryption]` start at that file's directory."""
    section = values.get("encryption")
    if not isinstance(section, dict):
        return
    if isinstance(text := section.get("key_file"), str):
        section["key_file"] = resolve_path(config_path, text)
    match section.get("key_command"):
        case [str(program), *arguments] if "/" in program:
            section["key_command"] = [str(resolve_path(config_path, program)), *arguments]


def load_master_keys(section: EncryptionSection | None) -> list[holdfast_native.EncryptionKey]:
    """Returns the master keys, the current one first, or none without encryption.

    Raises ConfigInvalid, or FailedPrecondition if the command fails, which a restart may cure.
    """
    if section is None:
        return []
    if section.key_file is None:
        origin, text = "the output of encryption.key_command", _run(section)
    else:
        origin = f"encryption.key_file {section.key_file}"
        try:
            with section.key_file.open("rb") as file:
                text = file.read(_TEXT_BYTES_MAX + 1)
        except OSError as error:
            raise ConfigInvalid(f"{origin} cannot be read: {error.strerror}") from None
    if len(text) > _TEXT_BYTES_MAX:
        raise ConfigInvalid(f"{origin} is larger than {_TEXT_BYTES_MAX} bytes")
    keys = [_decode(line, f"line {number} of {origin}") for number, line in value_lines(text)]
    if not keys:
        raise ConfigInvalid(f"{origin} holds no key")
    return keys


def _run(section: EncryptionSection) -> bytes:
    name = f"encryption.key_command {section.key_command[0]}"
    try:
        # Its error output is not logged, because it may repeat a key or a credential.
        done = subprocess.run(
            section.key_command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            timeout=section.key_command_deadline_s,
            check=False,
        )
    except OSError as error:
        raise ConfigInvalid(f"{name} cannot be run: {error.strerror}") from None
    except subprocess.TimeoutExpired:
        raise FailedPrecondition(
            f"{name} did not finish within {section.key_command_deadline_s} s"
        ) from None
    if done.returncode:
        raise FailedPrecondition(
            f"{name} exited with status {done.returncode}: run it as the daemon's user to see why"
        )
    return done.stdout


def _decode(line: bytes, where: str) -> holdfast_native.EncryptionKey:
    secret = b""
    with contextlib.suppress(ValueError):
        is_hex = len(line) == 2 * KEY_BYTES
        secret = bytes.fromhex(line.decode()) if is_hex else base64.b64decode(line, validate=True)
    if len(secret) != KEY_BYTES:
        raise ConfigInvalid(
            f"{where} is not {KEY_BYTES} bytes in base64 or hexadecimal: create a key with "
            f"`head -c {KEY_BYTES} /dev/urandom | base64`"
        )
    return holdfast_native.EncryptionKey(secret)
