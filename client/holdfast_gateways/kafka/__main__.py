"""The gateway of a local cluster. Operators run `holdfast gateway kafka` instead."""

from holdfast_gateways.kafka.config import KafkaConfig
from holdfast_gateways.kafka.daemon import serve
from holdfast_gateways.runtime.local import local_settings

if __name__ == "__main__":
    local = local_settings()
    serve(KafkaConfig(local.config), local.ready_path)
