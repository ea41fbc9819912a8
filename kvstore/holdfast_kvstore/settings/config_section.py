"""The base of configuration models, with units in values, and the types that they share."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    ValidationInfo,
    field_validator,
)

from holdfast_kvstore.settings.units import parse_size, parse_whole_duration
from holdfast_native import rdma_devices


def _level_name(value: object) -> object:
    if not isinstance(value, str):
        return value
    return "warning" if value.lower() == "warn" else value.lower()


LogLevel = Annotated[Literal["debug", "info", "warning", "error"], BeforeValidator(_level_name)]


class ConfigSection(BaseModel):
    """A frozen table of a configuration file that refuses unknown fields.

    A field whose name contains a unit also takes text with a unit: `arena_mib = "64GiB"`.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    @field_validator("*", mode="before")
    @classmethod
    def _convert_units(cls, value: object, info: ValidationInfo) -> object:
        if not isinstance(value, str):
            return value
        words = (info.field_name or "").split("_")
        if "mib" in words:
            return parse_size(value.removesuffix("/s") if "per" in words else value, "MiB")
        if "bytes" in words:
            return parse_size(value)
        if words[-1] in ("us", "ms", "s"):
            return parse_whole_duration(value, words[-1])
        return value


def _well_formed(text: str) -> str:
    rdma_devices(text)
    return text


PortChoice = Annotated[str, AfterValidator(_well_formed)]
"""RDMA ports as a comma-separated list of `DEVICE[:PORT[:GID_INDEX]]`. Empty: chosen by route."""
