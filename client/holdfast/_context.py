"""Default connection settings, from the environment and the context file."""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass, fields
from pathlib import Path

from holdfast.errors import ConfigInvalid
from holdfast_kvstore.settings.config_file import expand_home, read_toml, resolve_path

_VARIABLES = {
    "address": "HOLDFAST_ADDRESS",
    "tenant": "HOLDFAST_TENANT",
    "key": "HOLDFAST_KEY",
    "secret": "HOLDFAST_SECRET",
    "ca_file": "HOLDFAST_CA_CERT",
}


@dataclass(frozen=True, slots=True)
class Context:
    """The defaults of `connect` and of the CLI. A setting that is not configured is empty."""

    address: str = ""
    """The metadata nodes as `host:port`, separated by commas."""
    tenant: str = ""
    """The tenant's name."""
    key: str = ""
    """A reference to the tenant's API key: "file:PATH" or "env:NAME"."""
    secret: str = ""
    """A reference to the cluster secret: "file:PATH" or "env:NAME"."""
    ca_file: str = ""
    """The PEM certificate of the CA that signed the metadata nodes' certificates."""

    @staticmethod
    def default_path() -> Path:
        """Returns `holdfast/context.toml` in `$XDG_CONFIG_HOME`, or else in `~/.config`."""
        base = os.environ.get("XDG_CONFIG_HOME") or str(Path.home() / ".config")
        return Path(base) / "holdfast" / "context.toml"

    @classmethod
    def load(cls, path: Path, *, required: bool = False) -> Context:
        """Reads a context file. Raises ConfigInvalid.

        Args:
            path: The file. Relative paths in it start at its directory.
            required: Whether a missing file is an error instead of an empty context.
        """
        with contextlib.suppress(PermissionError):  # `read_toml` reports this error.
            if not path.exists():
                if not required:
                    return cls()
                raise ConfigInvalid(
                    f"context file {path} does not exist: correct --context or HOLDFAST_CONTEXT, "
                    "or leave both out"
                )
        values = read_toml(path, "context file")
        if path.stat().st_mode & 0o077:
            raise ConfigInvalid(
                f"context file {path} can be read by others: run `chmod 600 {path}`"
            )
        if authority := values.pop("authority", ""):  # `holdfast up` wrote this name until 0.4.0.
            values.setdefault("ca_file", authority)
        known = {field.name for field in fields(cls)}
        for name, value in values.items():
            if name not in known or not isinstance(value, str):
                raise ConfigInvalid(
                    f"context file {path}: {name} is not one of {', '.join(sorted(known))} as text"
                )
        for name, scheme in (("key", "file:"), ("secret", "file:"), ("ca_file", "")):
            text = values.get(name, "")
            if text.startswith(scheme) and text != scheme:
                values[name] = f"{scheme}{resolve_path(path, text.removeprefix(scheme))}"
        return cls(**values)

    @classmethod
    def from_environment(cls) -> Context:
        """Reads HOLDFAST_ADDRESS, HOLDFAST_TENANT and so on, and the rest from the context file.

        HOLDFAST_CONTEXT names a file to use instead of `default_path()`. Raises ConfigInvalid.
        """
        named = os.environ.get("HOLDFAST_CONTEXT")
        path = expand_home(named) if named else cls.default_path()
        stored = cls.load(path, required=bool(named))
        return cls(
            **{
                name: os.environ.get(variable) or getattr(stored, name)
                for name, variable in _VARIABLES.items()
            }
        )
