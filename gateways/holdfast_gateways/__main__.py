"""The gateway of a local cluster. Operators run `holdfast gateway NAME` instead."""

import sys
from functools import partial
from importlib import import_module
from pathlib import Path

from holdfast.local_cluster.gateway_kinds import GATEWAYS
from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream, default_workers
from holdfast_gateways.runtime.key_lookup import token_from_secret
from holdfast_gateways.runtime.workers import serve
from holdfast_kvstore.settings.config_file import read_toml

if __name__ == "__main__":
    path = Path(sys.argv[sys.argv.index("--config") + 1])
    settings = read_toml(path, "configuration file")
    kind, secret = GATEWAYS[settings["gateway"]], settings["secret"]
    token = token_from_secret(secret)
    config = GatewayConfig(
        Upstream(settings["members"], metadata_s=settings["metadata_s"], token=token),
        Listener(settings["listen"], has_own_tls=kind.token == "unused"),
        workers=default_workers() if kind.is_stateless else 1,
        secret=secret,
    )
    create = import_module(f"holdfast_gateways.{kind.name}.command").create
    serve(partial(create, **settings["options"]), config, path.with_name("ready"))
