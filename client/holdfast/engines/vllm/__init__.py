"""A KV connector for vLLM, which stores KV blocks in a Holdfast cluster.

    vllm serve MODEL --kv-transfer-config '{"kv_connector": "HoldfastConnector",
      "kv_connector_module_path": "holdfast.engines.vllm", "kv_role": "kv_both",
      "kv_connector_extra_config": {
        "address": "10.0.0.1:7300", "tenant": "team-a", "key": "file:/etc/holdfast/key"}}'

`kv_connector_extra_config` has the fields of `VllmSettings`; see docs/reference/engines.md.
"""

from typing import TYPE_CHECKING

from holdfast.engines._core.versions import VLLM

if TYPE_CHECKING:
    from holdfast.engines.vllm.connector import HoldfastConnector

__all__ = ["HoldfastConnector"]

__getattr__ = VLLM.on_request(__name__, "HoldfastConnector", "holdfast.engines.vllm.connector")
