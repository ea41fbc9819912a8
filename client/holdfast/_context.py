"""Default connection settings, from the environment and the context file."""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass, fields, replace
from pathlib import Path

from holdfast.errors import ConfigInvalid
from holdfast_kvstore.settings.config_file import (
    both_names_given,
    expand_home,
    read_toml,
    resolve_moved_path,
)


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
    authority: str = ""
    """The name of `ca_file` in earlier releases."""

    @property
    def ca_file(self) -> str:
        """The PEM certificate of the CA that signed the metadata nodes' certificates."""
        return self.authority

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
        known = {field.name for field in fields(cls)} | {"ca_file"}
        for name, value in values.items():
            if name not in known or not isinstance(value, str):
                raise ConfigInvalid(
                    f"context file {path}: {name} is not one of {', '.join(sorted(known))} as text"
                )
        if "ca_file" in values:
            if values.get("authority"):  # Earlier releases of `holdfast up` write an empty one.
                raise ConfigInvalid(
                    f"context file {path}: {both_names_given('ca_file', 'authority')}"
                )
            values["authority"] = values.pop("ca_file")
        # Earlier releases resolved these relative paths against the working directory.
        for name, scheme in (("key", "file:"), ("secret", "file:"), ("authority", "")):
            text = values.get(name, "")
            if text.startswith(scheme) and text != scheme:
                found = resolve_moved_path(path, name, text.removeprefix(scheme), Path())
                values[name] = f"{scheme}{found}"
        return cls(**values)

    @classmethod
    def from_environment(cls) -> Context:
        """Reads HOLDFAST_ADDRESS, HOLDFAST_TENANT and so on, and the rest from the context file.

        HOLDFAST_CONTEXT names a file to use instead of `default_path()`. Raises ConfigInvalid.
        """
        named = os.environ.get("HOLDFAST_CONTEXT")
        path = expand_home(named) if named else cls.default_path()
        stored = cls.load(path, required=bool(named))
        stored = replace(stored, authority=os.environ.get("HOLDFAST_CA_CERT") or stored.authority)
        return cls(
            **{
                field.name: os.environ.get(f"HOLDFAST_{field.name.upper()}")
                or getattr(stored, field.name)
                for field in fields(cls)
            }
        )
