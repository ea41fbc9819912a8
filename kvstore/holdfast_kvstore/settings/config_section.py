"""The bases of configuration models: settings with two names, units in values, and log levels."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Literal

from pydantic import (
    AfterValidator,
    AliasChoices,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    ValidationInfo,
    field_validator,
    model_validator,
)

from holdfast_kvstore.settings.config_file import both_names_given
from holdfast_kvstore.settings.units import parse_size, parse_whole_duration
from holdfast_native import rdma_devices


class AliasedModel(BaseModel):
    """A model whose fields may have `AliasChoices`. Giving more than one of them is an error."""

    @model_validator(mode="before")
    @classmethod
    def _refuse_both_names(cls, values: object) -> object:
        for field in cls.model_fields.values():
            if isinstance(values, Mapping) and isinstance(field.validation_alias, AliasChoices):
                given = [str(name) for name in field.validation_alias.choices if name in values]
                if len(given) > 1:
                    raise ValueError(both_names_given(*given))
        return values


def _level_name(value: object) -> object:
    if not isinstance(value, str):
        return value
    return "warning" if value.lower() == "warn" else value.lower()


LogLevel = Annotated[Literal["debug", "info", "warning", "error"], BeforeValidator(_level_name)]


class ConfigSection(AliasedModel):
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
