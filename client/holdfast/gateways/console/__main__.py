"""The console of a local cluster. Operators run `holdfast gateway console` instead."""

import sys
from pathlib import Path

from holdfast.gateways._server.config import GatewayConfig, Listener, Upstream
from holdfast.gateways.console.daemon import serve
from holdfast_kvstore.config_file import read_toml

if __name__ == "__main__":
    path = Path(sys.argv[sys.argv.index("--config") + 1])
    settings = read_toml(path, "configuration file")
    upstream = Upstream(settings["members"], metadata_s=settings["metadata_s"])
    serve(GatewayConfig(upstream, Listener(settings["listen"])), ready_path=path.with_name("ready"))
