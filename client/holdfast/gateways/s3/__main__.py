"""The gateway of a local cluster. Operators run `holdfast gateway s3` instead."""

import sys
from pathlib import Path

from holdfast.gateways._server.config import GatewayConfig, Listener, Upstream
from holdfast.gateways._server.key_lookup import token_from_secret
from holdfast.gateways.s3.config import S3Config
from holdfast.gateways.s3.daemon import serve
from holdfast_kvstore.config_file import read_toml

if __name__ == "__main__":
    path = Path(sys.argv[sys.argv.index("--config") + 1])
    settings = read_toml(path, "configuration file")
    upstream = Upstream(settings["members"], metadata_s=settings["metadata_s"])
    gateway = GatewayConfig(upstream, Listener(settings["listen"]))
    serve(S3Config(gateway, token_from_secret(settings["secret"])), path.with_name("ready"))
