"""The settings of a gateway that a local cluster starts as `python -m PACKAGE --config FILE`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from holdfast_gateways.runtime.key_lookup import token_from_secret
from holdfast_kvstore.settings.config_file import read_toml


@dataclass(frozen=True, slots=True)
class LocalSettings:
    """What the local cluster tells a gateway."""

    config: GatewayConfig
    token: Callable[[], str]
    """Returns the gateway token, as `config.upstream.token` does."""
    ready_path: Path
    """The file that the cluster waits for. Its directory belongs to this gateway."""
    urls: Mapping[str, str]
    """The gateways that this one needs, by name."""
    secret: str = ""
    """Where the cluster secret is."""


def local_settings() -> LocalSettings:
    """Reads the file that the command line names."""
    path = Path(sys.argv[sys.argv.index("--config") + 1])
    settings = read_toml(path, "configuration file")
    token = token_from_secret(settings["secret"])
    upstream = Upstream(settings["members"], metadata_s=settings["metadata_s"], token=token)
    config = GatewayConfig(upstream, Listener(settings["listen"]))
    return LocalSettings(
        config, token, path.with_name("ready"), settings["urls"], settings["secret"]
    )
