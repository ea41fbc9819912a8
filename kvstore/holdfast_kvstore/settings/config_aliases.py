"""Settings with two names: the standard term, and the name in earlier releases."""

from __future__ import annotations

from collections.abc import Mapping

from pydantic import AliasChoices, BaseModel, model_validator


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


def both_names_given(name: str, old_name: str) -> str:
    """Returns the error message for a setting that was given under both of its names."""
    return f"{name} and {old_name} are two names for the same setting: use only {name}"
