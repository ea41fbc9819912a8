"""The one search of the call stack for an object of LMCache."""

from __future__ import annotations

import sys

from holdfast.engines._core.callers import local_of_caller
from holdfast.engines._identity.checkpoint import settings_digest


def calling_serde() -> str | None:
    """Returns a digest of the `serde` of the adapter that LMCache is creating, or None if it has
    none. LMCache encodes objects with it before the adapter sees them, and does not say so."""
    configs = sys.modules.get("lmcache.v1.distributed.l2_adapters.config")
    if configs is None:
        return None
    config = local_of_caller(lambda value: isinstance(value, configs.L2AdapterConfigBase))
    serde = None if config is None else config.serde_config
    return None if serde is None else settings_digest([serde.type, serde.kwargs])[:32]
