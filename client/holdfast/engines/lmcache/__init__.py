"""An L2 adapter for LMCache's multi-process server, which stores its objects in Holdfast.

    lmcache server --l2-adapter '{"type": "plugin", "module_path": "holdfast.engines.lmcache",
      "class_name": "HoldfastAdapter", "adapter_params": {
        "address": "10.0.0.1:7300", "tenant": "team-a", "key": "file:/etc/holdfast/team-a.key",
        "kv_dtype": "bfloat16", "model_revision": "2026-01", "weights_vary": false}}'

`adapter_params` has the fields of `LmcacheSettings`. A plugin sees only names and bytes, so it
requires `kv_dtype`, `weights_vary`, and `weights` or `model_revision`.

LMCache's default `--hash-algorithm blake3` is stable between processes. `builtin` is unstable and
can collide, so it is refused. So are the other algorithms if vLLM cannot be imported, because
LMCache then falls back to `builtin`. With an older vLLM, the server needs PYTHONHASHSEED=0.

`HoldfastPlugin` also works as a `native_plugin`, but without RDMA, because LMCache does not pass
the address of its memory pool to those.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from holdfast.engines._core.versions import LMCACHE
from holdfast.engines.lmcache.plugin import HoldfastPlugin
from holdfast.engines.lmcache.settings import LmcacheSettings

if TYPE_CHECKING:
    from holdfast.engines.lmcache.adapter import HoldfastAdapter

__all__ = ["HoldfastAdapter", "HoldfastPlugin", "LmcacheSettings"]

__getattr__ = LMCACHE.on_request(__name__, "HoldfastAdapter", "holdfast.engines.lmcache.adapter")
