"""Identifies a checkpoint by its contents, independent of its path and name."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from holdfast.engines._core.settings import CheckpointSettings
from holdfast.engines._identity.file_watch import FileWatch
from holdfast.engines._identity.weights import WEIGHT_SUFFIXES, weights_digest
from holdfast.errors import ConfigInvalid

_CONFIGS = ("config.json", "params.json", "hf_quant_config.json", "adapter_config.json")
_UNTOLD = frozenset(
    {"_name_or_path", "_attn_implementation_autoset", "base_model_name_or_path", "peft_version",
     "transformers_version"}
)  # fmt: skip
"""The configuration keys that only record a checkpoint's origin, which digests leave out."""
_COMMIT = re.compile(r"[0-9a-f]{40}")
_FROM_FOLDER = frozenset(
    {"auto", "bitsandbytes", "fastsafetensors", "flash_rl", "gguf", "hf", "holdfast",
     "instanttensor", "layered", "mistral", "npcache", "pt", "runai_streamer",
     "runai_streamer_sharded", "safetensors", "sharded_state"}
)  # fmt: skip
"""The load formats of vLLM and SGLang that are known to read the weights from the model's own
files. Any other format might take them from a peer, a cache or a store."""
_NAMES = {"torch_dtype": "dtype"}
"""Maps older configuration keys to their current names."""
_BY_LENGTH = ("dynamic", "longrope", "su")
"""The RoPE scaling types with which attention keys depend on the maximum sequence length."""


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """A model as an engine names it."""

    name: str
    """A folder, a file, or the name of a Hugging Face model that is cached on this machine."""
    revision: str | None = None
    cache: str | None = None
    """The folder of the Hub's cache, or None for the default."""
    version: str | None = None
    """Identifies the files of a model in a volume, which therefore need no digest."""
    load_format: str | None = None
    """How a draft model is read, if that differs from the engine's load format."""

    def place(self) -> Path:
        """Returns the model's folder or file. Raises ConfigInvalid if it is not on this machine."""
        if Path(self.name).exists():
            return Path(self.name)
        try:
            # Imported here, because only engines that use the Hub install it.
            from huggingface_hub import snapshot_download

            # Ask for no files, only the folder, because an engine downloads only some of them.
            found = snapshot_download(
                self.name,
                revision=self.revision,
                cache_dir=self.cache,
                local_files_only=True,
                ignore_patterns=["*"],
            )
            return Path(found)
        except Exception as error:  # The Hub's errors have no common base class.
            raise ConfigInvalid(
                f"the weights of {self.name} were not found on this machine ({error}): set "
                "weights to their folder, or identify them with weights_id"
            ) from error

    def source(self, since_ns: int | None) -> str | tuple[Path, FileWatch]:
        """Returns an id of the weights if one is known without hashing, or else
        `watch(since_ns)`."""
        return self.watch(since_ns) if self.version is None else f"volume:{self.version}"

    def watch(self, since_ns: int | None) -> tuple[Path, FileWatch]:
        """Returns `place()` and a watch for changes since the engine began to start."""
        place = self.place()
        if place == Path(self.name):
            return place, FileWatch(place, since_ns)
        # Do not watch the files from `since_ns` on: the engine may have downloaded them while it
        # started, and a commit's files never change. Watch the branch instead, if it may have moved
        # to another commit since the engine loaded the weights.
        revision = str(getattr(self.revision, "resolved", None) or self.revision or "main")
        rivals = (
            file.suffix in WEIGHT_SUFFIXES and file.parent != place
            for file in place.parent.glob("*/*")
        )
        if not _COMMIT.fullmatch(revision) and any(rivals):
            return place, FileWatch(place.parent.parent / "refs" / revision, since_ns)
        return place, FileWatch(place)


def weights_named(
    settings: CheckpointSettings,
    model: Checkpoint,
    drafts: Sequence[Checkpoint] = (),
    load_format: str | None = None,
    tokens_max: int | None = None,
    since_ns: int | None = None,
) -> Callable[[], str]:
    """Returns a function that computes the identity of the weights. That function may be slow, and
    may raise OSError, ValueError or HoldfastError.

    `drafts` are the models for speculative decoding. `load_format` is the engine's setting of that
    name. For `tokens_max`, see `config_digest`. If the files change after the wall-clock time
    `since_ns`, which precedes the engine's loading, the returned function raises ConfigInvalid.

    Raises ConfigInvalid if the weights are in no local file and `weights_id` is not set.
    """
    if settings.weights_id is not None:
        name = f"id:{settings.weights_id}"
        return lambda: name
    drafts = [draft for draft in drafts if draft != model]
    draft_formats = [draft.load_format or load_format for draft in drafts]
    if "dummy" in (load_format, *draft_formats):
        raise ConfigInvalid(
            "this engine has random weights (load format dummy), which are not in any file: "
            "identify them with the setting weights_id"
        )
    own = settings.weights
    if own is None:  # Skip a draft that is read from the model's own files.
        drafts = [draft for draft in drafts if replace(draft, load_format=None) != model]
    else:
        load_format = None  # The setting `weights` names the files explicitly.
    first = model.source(since_ns) if own is None else (own, FileWatch(own, since_ns))
    sources = [first, *(draft.source(since_ns) for draft in drafts)]

    def digest() -> str:
        _check_load_format(load_format, "set weights to a folder with the same weights, or set")
        for draft_format in draft_formats:
            _check_load_format(draft_format, "for a draft model, set")
        digests = [
            source if isinstance(source, str) else checkpoint_digest(source[0], tokens_max)
            for source in sources
        ]
        for source in sources:
            if not isinstance(source, str):
                source[1].check()
        return ",".join(digests)

    return digest


def _check_load_format(load_format: str | None, advice: str) -> None:
    if load_format is not None and load_format.lower() not in _FROM_FOLDER:
        raise ConfigInvalid(
            f"load format {load_format} does not read the weights from the model's folder, or is "
            f"not known to: {advice} weights_id"
        )


def checkpoint_digest(place: Path, tokens_max: int | None = None) -> str:
    """Returns the hexadecimal SHA-256 of the weights and the model configuration in `place`.

    It has the cost and errors of `weights_digest`, and raises ValueError for a malformed config.
    """
    both = f"{weights_digest(place)} {config_digest(place, tokens_max)}"
    return hashlib.sha256(both.encode()).hexdigest()


def config_digest(place: Path, tokens_max: int | None = None) -> str:
    """Returns the SHA-256 of a checkpoint's configuration, or "none" if it has none. Settings such
    as RoPE change the KV cache even with equal weights.

    `tokens_max`, the configured maximum sequence length, counts only if RoPE depends on it.
    """
    settings = {
        path.name: json.loads(path.read_text())
        for path in (place / name for name in _CONFIGS)
        if path.is_file()
    }
    if not settings:
        return "none"
    length = tokens_max if rotates_by_length(settings) else None
    return settings_digest({**settings, "tokens_max": length})


def settings_digest(settings: Any) -> str:
    """Returns the SHA-256 of a configuration, without the keys that only record its origin."""
    text = json.dumps(_essence(settings), sort_keys=True, default=str)
    return hashlib.sha256(text.encode()).hexdigest()


def rotates_by_length(settings: Any) -> bool:
    """Returns whether a parsed JSON configuration has RoPE that depends on the maximum length."""
    if isinstance(settings, Mapping):
        forms = (settings.get("type"), settings.get("rope_type"))
        return any(form in _BY_LENGTH for form in forms) or any(
            rotates_by_length(value) for value in settings.values()
        )
    return isinstance(settings, list) and any(rotates_by_length(value) for value in settings)


def _essence(settings: Any) -> Any:
    if isinstance(settings, Mapping):
        return {
            _NAMES.get(name, name): _essence(value)
            for name, value in settings.items()
            if name not in _UNTOLD
        }
    return [_essence(value) for value in settings] if isinstance(settings, list) else settings
