"""Lets vLLM take `holdfast://` wherever it takes the URL of an object store as a model.

vLLM has no registry of URL schemes, so three of its functions are wrapped. Each wrapper passes on
every other name unchanged.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any

from vllm.config import ModelConfig
from vllm.engine import arg_utils
from vllm.model_executor.model_loader import register_model_loader

from holdfast.engines.vllm.loader.model_loader import HoldfastModelLoader, fetch, resolve
from holdfast.engines.vllm.loader.url import LOAD_FORMAT, is_model_url
from holdfast.errors import ConfigInvalid

_FORMATS_WITHOUT_FILES = ("dummy", "ipc_cache", "model_share", "modelexpress")


def install() -> None:
    """Registers the loader and wraps the functions. It changes nothing if one is missing."""
    is_remote = arg_utils.is_cloud_storage
    if getattr(is_remote, "knows_holdfast", False):
        return
    pull = _pulling(ModelConfig.maybe_pull_model_tokenizer_for_runai)
    create_load_config = _choosing_format(arg_utils.EngineArgs.create_load_config)
    register_model_loader(LOAD_FORMAT)(HoldfastModelLoader)

    def is_cloud_storage(name: str) -> bool:
        return is_model_url(name) or bool(is_remote(name))

    vars(is_cloud_storage)["knows_holdfast"] = True
    arg_utils.is_cloud_storage = is_cloud_storage
    ModelConfig.maybe_pull_model_tokenizer_for_runai = pull
    arg_utils.EngineArgs.create_load_config = create_load_config


def _pulling(pull: Callable[[Any, str, str], None]) -> Callable[[Any, str, str], None]:
    urls: dict[str, str] = {}
    """By local copy. vLLM may name a draft by its target's copy, which has no weights."""

    @wraps(pull)
    def pull_from_volume(config: Any, model: str, tokenizer: str) -> None:
        if is_model_url(model):
            resolve(config, model)
            urls[config.model] = config.model_weights
        elif model in urls and not config.model_weights:
            config.model_weights = urls[model]
        if is_model_url(tokenizer):
            config.tokenizer = config.model if tokenizer == model else str(fetch(tokenizer))
        pull(config, config.model, config.tokenizer)

    return pull_from_volume


def _choosing_format(create: Callable[[Any], Any]) -> Callable[[Any], Any]:
    @wraps(create)
    def create_load_config(arguments: Any) -> Any:
        config = create(arguments)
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
        return config

    return create_load_config
