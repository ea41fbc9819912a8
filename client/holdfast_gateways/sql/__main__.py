"""The gateway of a local cluster. Operators run `holdfast gateway sql` instead."""

from holdfast_gateways.runtime.local import local_settings
from holdfast_gateways.sql.daemon import serve
from holdfast_gateways.sql.protocol import QueryLimits

if __name__ == "__main__":
    local = local_settings()
    serve(local.config, QueryLimits(), ready_path=local.ready_path)
