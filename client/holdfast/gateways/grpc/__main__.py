"""The gateway of a local cluster. Operators run `holdfast gateway grpc` instead."""

import sys
from pathlib import Path

from holdfast.gateways._server.config import GatewayConfig, Listener, Upstream
from holdfast.gateways._server.key_lookup import token_from_secret
from holdfast.gateways.grpc.daemon import serve
from holdfast_kvstore.config_file import read_toml

if __name__ == "__main__":
    path = Path(sys.argv[sys.argv.index("--config") + 1])
    settings = read_toml(path, "configuration file")
    token = token_from_secret(settings["secret"])
    upstream = Upstream(settings["members"], metadata_s=settings["metadata_s"], token=token)
    serve(GatewayConfig(upstream, Listener(settings["listen"])), path.with_name("ready"))
