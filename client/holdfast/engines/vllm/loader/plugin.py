"""Lets vLLM take `holdfast://` wherever it takes the URL of an object store as a model."""

from __future__ import annotations

from functools import cache
from typing import Any

from vllm.model_executor.model_loader import register_model_loader

from holdfast.engines.vllm.loader.model_loader import HoldfastModelLoader, fetch, resolve
from holdfast.engines.vllm.loader.settings import WORKERS_MAX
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
    if config.load_format == LOAD_FORMAT and (workers := _workers_of_host(arguments)) > 1:
        config.model_loader_extra_config = {"workers": workers, **config.model_loader_extra_config}


def _workers_of_host(arguments: Any) -> int:
    """Reads the engine's arguments, because a dense model's workers do not learn that there are
    other data-parallel ranks. A number that is too high costs one wait."""
    replica = arguments.tensor_parallel_size * arguments.pipeline_parallel_size
    replicas = arguments.data_parallel_size
    local = arguments.data_parallel_size_local or replicas
    if arguments.data_parallel_rank is not None:  # Each rank is a server of its own.
        local = 1
    return int(min(replica * local, replica * replicas // arguments.nnodes, WORKERS_MAX))
