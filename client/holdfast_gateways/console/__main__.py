"""The console of a local cluster. Operators run `holdfast gateway console` instead."""

from holdfast_gateways.console.daemon import serve
from holdfast_gateways.runtime.local import local_settings

if __name__ == "__main__":
    local = local_settings()
    serve(local.config, ready_path=local.ready_path)
