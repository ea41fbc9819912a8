"""The settings in the tier's entry of `secondary_tiers`."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from holdfast.engines._core.settings import HostCacheSettings, Milliseconds

Bytes = Annotated[int, Field(ge=1 << 20, le=1 << 40)]


class TierSettings(HostCacheSettings):
    """The tier's settings, in addition to the common ones."""

    lookup_keys_max: Annotated[int, Field(ge=1_024, le=1 << 24)] = 131_072
    """The number of cached lookup results, which take about 200 bytes each."""
    lookup_life_ms: Milliseconds = 5_000
    """How long a lookup result is reused for later requests."""
    save_bytes_max: Bytes = 1 << 30
    """The most bytes being saved at a time, up to half the primary tier. The rest is dropped."""
    load_bytes_max: Bytes = 1 << 30
    """The most bytes being loaded at a time. Further loads wait."""
    keep_on_reset: bool = False
    """Whether a reset of the engine's caches skips the check of the weights. Set it only if they
    never change in place.
    """
    locality: Literal["LOCAL", "REMOTE"] = "REMOTE"
    """The locality that is reported to the engine, for requests that select tiers."""
