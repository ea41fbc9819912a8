"""The settings in `--hicache-storage-backend-extra-config`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

from holdfast.engines._core.hints import RETAIN_S_MAX
from holdfast.engines._core.settings import HostCacheSettings, RetainSeconds

_ENGINE_OWN = frozenset(
    {
        *("backend_name", "module_path", "class_name", "allocator", "tp_lcm_size"),
        *("prefetch_threshold", "prefetch_timeout_base", "prefetch_timeout_per_ki_token"),
        "hicache_storage_pass_prefix_keys",
    }
)
"""Entries that SGLang reads itself."""


class SglangSettings(HostCacheSettings):
    """The backend's settings, in addition to the common ones."""

    interface_v1: Literal[1, True]
    """Makes SGLang pass locations in its host memory instead of copies of the pages."""
    retain_s_max: RetainSeconds = RETAIN_S_MAX
    """The longest retention that a request gets, in seconds; 0 retains nothing."""

    @classmethod
    def of_extra_config(cls, extra_config: Mapping[str, Any] | None) -> SglangSettings:
        """Validates the entries that are not SGLang's own. Raises ConfigInvalid."""
        given = {
            key: value for key, value in (extra_config or {}).items() if key not in _ENGINE_OWN
        }
        settings = cls.of(given)
        assert isinstance(settings, cls)
        return settings
