"""The gateway of a local cluster. Operators run `holdfast gateway vectors` instead."""

from holdfast_gateways.runtime.local import local_settings
from holdfast_gateways.vectors.daemon import serve

if __name__ == "__main__":
    local = local_settings()
    serve(local.config, local.ready_path)
