"""The gateway of a local cluster. Operators run `holdfast gateway grpc` instead."""

from holdfast_gateways.grpc.daemon import serve
from holdfast_gateways.runtime.local import local_settings

if __name__ == "__main__":
    local = local_settings()
    serve(local.config, local.ready_path)
