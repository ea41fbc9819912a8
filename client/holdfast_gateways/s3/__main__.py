"""The gateway of a local cluster. Operators run `holdfast gateway s3` instead."""

from holdfast_gateways.runtime.local import local_settings
from holdfast_gateways.s3.config import S3Config
from holdfast_gateways.s3.daemon import serve

if __name__ == "__main__":
    local = local_settings()
    serve(S3Config(local.config, local.token), local.ready_path)
