"""Settings that identify the model, for engines that know their checkpoint."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from pydantic import Field

from holdfast.engines._core.settings import EngineSettings


class CheckpointSettings(EngineSettings):
    """The common settings, and those that identify the model's weights."""

    weights: Path | None = None
    """The checkpoint folder to hash. The default is the folder that the engine loaded."""
    weights_id: Annotated[str, Field(min_length=1, max_length=256)] | None = None
    """Identifies the weights, including a draft model's, instead of a hash. The operator guarantees
    that equal ids mean equal weights. Use it for checkpoints that are not in a folder.
    """
    share_after_reset: bool = True
    """Whether workers hash the weights in memory after a reset or a weight update, so that replicas
    share blocks again. If False, the engine shares nothing from then until it restarts.
    """
    harmless_settings: tuple[str, ...] = ()
    """Engine settings that Holdfast does not know and that the operator guarantees not to change
    the KV cache. Name them as the warning at start-up does.
    """
