"""The site gateway of a local cluster. Operators run `holdfast gateway site` instead."""

from holdfast_gateways.runtime.local import local_settings
from holdfast_gateways.site.daemon import serve
from holdfast_kvstore.security.secret import load_secret

if __name__ == "__main__":
    local = local_settings()
    address, listen = local.config.upstream.address, local.config.listener.address
    serve(address, load_secret(local.secret), listen, ready_path=local.ready_path)
