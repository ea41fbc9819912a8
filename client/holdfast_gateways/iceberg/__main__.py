"""The gateway of a local cluster. Operators run `holdfast gateway iceberg` instead."""

from holdfast_gateways.iceberg.daemon import serve
from holdfast_gateways.runtime.local import local_settings

if __name__ == "__main__":
    local = local_settings()
    serve(local.config, local.urls["s3"], local.ready_path)
