"""Lets vLLM take `holdfast://` wherever it takes the URL of an object store as a model."""

from __future__ import annotations

from functools import cache
from typing import Any

from vllm.model_executor.model_loader import register_model_loader

from holdfast.engines.vllm.loader.model_loader import HoldfastModelLoader, fetch, resolve
from holdfast.engines.vllm.loader.url import LOAD_FORMAT, is_model_url
from holdfast.engines.vllm.patches import accept_format_for_sparse_disk, accept_model_urls
from holdfast.errors import ConfigInvalid

_FORMATS_WITHOUT_FILES = ("dummy", "ipc_cache", "model_share", "modelexpress")
_urls: dict[str, str] = {}
"""Maps each local copy to its URL. vLLM may give a draft model the path of the target's copy, and
the URL is then needed because the copy has no weights."""


@cache
def install() -> None:
    """Registers the loader, once in a process. Raises Unsupported if vLLM cannot be patched."""
    accept_model_urls(is_model_url, _pull_model, _choose_format)
    register_model_loader(LOAD_FORMAT)(HoldfastModelLoader)
    accept_format_for_sparse_disk(LOAD_FORMAT)


def _pull_model(config: Any, model: str, tokenizer: str) -> None:
    if is_model_url(model):
        resolve(config, model)
        _urls[config.model] = config.model_weights
    elif model in _urls and not config.model_weights:
        config.model_weights = _urls[model]
    if is_model_url(tokenizer):
        config.tokenizer = config.model if tokenizer == model else str(fetch(tokenizer))


def _choose_format(arguments: Any, config: Any) -> None:
    speculative = arguments.speculative_config
    draft = speculative.get("model") if isinstance(speculative, dict) else None
    url = next(filter(is_model_url, (arguments.model_weights, draft)), None)
    if url is None:
        if config.load_format == LOAD_FORMAT:
            raise ConfigInvalid(
                f"the load format holdfast reads a model from a volume, but the model is "
                f"{arguments.model}: name it as holdfast://VOLUME/DIRECTORY"
            )
    elif config.load_format == "auto":
        config.load_format = LOAD_FORMAT
    elif config.load_format not in (LOAD_FORMAT, *_FORMATS_WITHOUT_FILES):
        raise ConfigInvalid(
            f"the load format {config.load_format} cannot read {url}: use --load-format "
            f"{LOAD_FORMAT}"
        )
