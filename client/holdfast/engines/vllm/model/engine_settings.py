"""Checks that an engine's KV depends on nothing that its keys and its fingerprint leave out."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator
from typing import Any

from pydantic.fields import FieldInfo

from holdfast.engines._core.settings import CheckpointSettings
from holdfast.engines._identity.checkpoint import Checkpoint, settings_digest
from holdfast.engines._identity.fingerprint import Fields, FieldValue
from holdfast.engines.vllm.model.known_settings import ACCOUNTED_FOR, FINGERPRINTED, REFUSED
from holdfast.errors import ConfigInvalid, Unsupported

NOT_CAUSAL = (
    "HrmTextForCausalLM",
    "NemotronForDecision",
    "Qwen3_5ForSlotDecision",
    "UnlimitedOCRForCausalLM",
)
"""Architectures for which vLLM turns off its own prefix cache, without telling connectors why."""
DRAFTS_FROM_HIDDEN_STATES = ("eagle", "eagle3", "mtp")
"""Speculative methods whose KV at a position depends on the tokens that follow it."""
_PROCESSOR_FILES = (
    "preprocessor_config.json",
    "processor_config.json",
    "video_preprocessor_config.json",
)


def check_settings(vllm_config: Any, settings: CheckpointSettings) -> None:
    """Raises Unsupported, naming the cause, unless KV depends on the prompt's prefix alone."""
    model = vllm_config.model_config
    for architecture in getattr(model, "architectures", None) or ():
        if architecture in NOT_CAUSAL:
            raise Unsupported(f"the KV of {architecture} does not depend on the prefix alone")
    if getattr(model, "pooler_config", None) and not model.is_prefix_caching_supported:
        raise Unsupported("this pooling model needs every token of a prompt to be computed")
    unknown = []
    for name, _ in _changed_settings(vllm_config):
        if name in REFUSED:
            raise Unsupported(f"{name} is set, so {REFUSED[name]}")
        if name not in FINGERPRINTED and name not in settings.harmless_settings:
            unknown.append(name)
    if unknown:
        raise Unsupported(
            f"Holdfast does not know whether {', '.join(unknown)} changes the KV cache; "
            "if it does not, add it to the setting harmless_settings"
        )


def settings_fields(vllm_config: Any) -> Fields:
    """Returns the settings' fingerprint fields (none for a default text model). It reads files."""
    fields: dict[str, FieldValue] = {
        name: settings_digest(value)[:32]
        for name, value in _changed_settings(vllm_config)
        if name in FINGERPRINTED
    }
    if takes_media(vllm_config):
        fields["media_processor"] = _processor_digest(vllm_config.model_config)
    method = getattr(vllm_config.speculative_config, "method", None)
    if method in DRAFTS_FROM_HIDDEN_STATES:
        fields["drafter"] = f"{method}/{lookahead_tokens(vllm_config)}"
    return fields


def lookahead_tokens(vllm_config: Any) -> int:
    """The number of tokens after a block that its hash covers."""
    return int(getattr(vllm_config, "num_hash_lookahead_tokens", 0))


def takes_media(vllm_config: Any) -> bool:
    """Whether prompts can have images, audio or video, or their embeddings."""
    media = getattr(vllm_config.model_config, "multimodal_config", None)
    return media is not None and (media.enable_mm_embeds or not media.language_model_only)


def misnames_media(vllm_config: Any) -> bool:
    """Whether the names of media may not identify their contents. vLLM names them by a counter if
    it caches nothing, and separate encoders need the `uuid`s that callers give."""
    if not takes_media(vllm_config):
        return False
    return getattr(vllm_config, "ec_transfer_config", None) is not None or (
        vllm_config.model_config.multimodal_config.mm_processor_cache_gb == 0
        and not vllm_config.cache_config.enable_prefix_caching
    )


def _changed_settings(vllm_config: Any) -> Iterator[tuple[str, Any]]:
    """Yields the name and value of each setting outside ACCOUNTED_FOR that is not at its
    default."""
    for section in ACCOUNTED_FOR:
        owner = vllm_config.model_config if section == "multimodal_config" else vllm_config
        config = owner if section == "vllm_config" else getattr(owner, section, None)
        for field in dataclasses.fields(config) if dataclasses.is_dataclass(config) else ():
            if field.name.startswith("_") or field.name in ACCOUNTED_FOR[section]:
                continue
            default = default_of(field)
            value = getattr(config, field.name, default)
            if value != default:
                yield f"{section}.{field.name}", value


def default_of(field: dataclasses.Field[Any]) -> Any:
    """Returns the default of a field of a plain or a pydantic dataclass."""
    if isinstance(field.default, FieldInfo):
        return field.default.get_default(call_default_factory=True)
    return (
        field.default if field.default_factory is dataclasses.MISSING else field.default_factory()
    )


def _processor_digest(model: Any) -> str:
    """Returns a digest of the media processor's configuration. vLLM's hash of an image covers the
    model's name, but not how the image is cropped, scaled and normalized."""
    try:
        place = Checkpoint(str(model.model), model.revision).place()
    except ConfigInvalid:
        return settings_digest(getattr(model, "hf_image_processor_config", None))[:32]
    files = (place / name for name in _PROCESSOR_FILES)
    contents = {file.name: json.loads(file.read_bytes()) for file in files if file.is_file()}
    return settings_digest(contents)[:32]
