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
"""Of a checkpoint's configuration: where it came from and what wrote it."""
_COMMIT = re.compile(r"[0-9a-f]{40}")
_FROM_FOLDER = frozenset(
    {"auto", "bitsandbytes", "fastsafetensors", "flash_rl", "gguf", "hf", "holdfast",
     "instanttensor", "layered", "mistral", "npcache", "pt", "runai_streamer",
     "runai_streamer_sharded", "safetensors", "sharded_state"}
)  # fmt: skip
"""The load formats of vLLM and SGLang that are known to read the files which name the model. Any
other one may take its weights from a peer, a cache or a store."""
_NAMES = {"torch_dtype": "dtype"}
"""Older names of what is told."""
_BY_LENGTH = ("dynamic", "longrope", "su")
"""Forms of rotary embedding under which keys depend on the longest sequence."""


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """A model as an engine names it."""

    name: str
    """A folder, a file, or a name at the hub, whose files a cache on this machine holds."""
    revision: str | None = None
    """Of the hub's."""
    cache: str | None = None
    """Folder of the hub's cache; None: the usual one."""
    version: str | None = None
    """Identifies the files of a model in a volume, which therefore need no digest."""
    load_format: str | None = None
    """How a draft model is read, if that differs from the engine's load format."""

    def place(self) -> Path:
        """Its folder or file. Raises ConfigInvalid if it is not on this machine."""
        if Path(self.name).exists():
            return Path(self.name)
        try:
            # Installed where an engine is that knows the hub.
            from huggingface_hub import snapshot_download

            # Only the folder is asked for: engines download some of a repository's files.
            found = snapshot_download(
                self.name,
                revision=self.revision,
                cache_dir=self.cache,
                local_files_only=True,
                ignore_patterns=["*"],
            )
            return Path(found)
        except Exception as error:  # trees of errors of its own; whatever it is: it is not here
            raise ConfigInvalid(
                f"the weights of {self.name} were not found on this machine ({error}): set "
                "weights to their folder, or identify them with weights_id"
            ) from error

    def source(self, since_ns: int | None) -> str | tuple[Path, FileWatch]:
        """Returns the name of the weights if it is known without a digest, and else `watch`."""
        return self.watch(since_ns) if self.version is None else f"volume:{self.version}"

    def watch(self, since_ns: int | None) -> tuple[Path, FileWatch]:
        """Returns `place()` and a watch for changes since the engine began to start."""
        place = self.place()
        if place == Path(self.name):
            return place, FileWatch(place, since_ns)
        # The engine may have downloaded the snapshot while it started. A commit's files never
        # change, but a branch may have moved on from the commit that the engine loaded.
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
    """Answers a function that names the weights. It may take long, and raise OSError, ValueError
    and HoldfastError.

    drafts: of speculative decoding. load_format: the engine's name of how it reads weights.
    tokens_max: see `config_digest`. since_ns: a wall-clock time before the engine read the
    weights; the function raises ConfigInvalid if their files changed after it.

    Raises ConfigInvalid if they are in no file here and the operator gave no name.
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
    if own is None:  # The model's digest also covers a draft that is read from the same files.
        drafts = [draft for draft in drafts if replace(draft, load_format=None) != model]
    else:
        load_format = None  # The operator says which files have the weights.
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
    """SHA-256 over the weights in `place` and what it says of its model, hexadecimal.

    See `weights_digest` for its errors and how long it takes; ValueError for a configuration that
    cannot be read.
    """
    both = f"{weights_digest(place)} {config_digest(place, tokens_max)}"
    return hashlib.sha256(both.encode()).hexdigest()


def config_digest(place: Path, tokens_max: int | None = None) -> str:
    """SHA-256 of what a checkpoint says of its model: equal weights give other keys and values
    with other rotary embeddings, say. "none" where it says nothing.

    tokens_max: longest sequence, as the operator set it; counts where keys depend on it.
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
    """SHA-256 of a configuration, without what it tells of where it came from."""
    text = json.dumps(_essence(settings), sort_keys=True, default=str)
    return hashlib.sha256(text.encode()).hexdigest()


def rotates_by_length(settings: Any) -> bool:
    """Whether keys depend on the longest sequence, by a configuration as JSON has it."""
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
