"""vLLM's load format `holdfast`.

The process that configures an engine decides which version of a model is served: `resolve` writes
it into the ModelConfig, which the scheduler and the workers receive. A worker loads that version or
fails, so the scheduler can name the weights by it without asking the workers.

`Any` stands for vLLM's own classes.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from time import perf_counter
from typing import Any

from tqdm import tqdm
from vllm import envs
from vllm.distributed import get_world_group
from vllm.model_executor.model_loader.default_loader import DefaultModelLoader
from vllm.model_executor.model_loader.ep_weight_filter import should_skip_weight
from vllm.model_executor.model_loader.weight_utils import enable_tqdm

import holdfast
from holdfast.engines.vllm.loader.settings import LoaderSettings
from holdfast.engines.vllm.loader.stored_model import StoredModel
from holdfast.engines.vllm.loader.tensor_reader import TensorReader, as_torch
from holdfast.engines.vllm.loader.url import ModelUrl, is_model_url, version_in
from holdfast.errors import ConditionFailed, ConfigInvalid, Unsupported

Weights = Iterator[tuple[str, Any]]

_BAR_FORMAT = "{desc}: {percentage:3.0f}% | {n_fmt}B/{total_fmt}B [{elapsed}, {rate_fmt}]\n"
"""A progress bar with one line per update, because vLLM prefixes its processes' output lines."""


def resolve(model_config: Any, url: str) -> None:
    """Points a ModelConfig at the current version of a model, and at a copy of its small files."""
    with holdfast.connect() as cluster, _open(cluster, url) as stored:
        stored.check_complete()
        model_config.model = str(stored.local_copy(_cache_root()))
        model_config.model_weights = str(stored.url)


def fetch(url: str) -> Path:
    """Returns a local copy of the small files of a directory, such as a tokenizer's."""
    with holdfast.connect() as cluster, _open(cluster, url) as stored:
        return stored.local_copy(_cache_root())


class HoldfastModelLoader(DefaultModelLoader):
    """Reads tensors from a volume, and inherits everything else from vLLM's default loader.

    The default loader chooses among the files of the local copy, checks that every parameter was
    loaded, and reads the models that are not in a volume, such as a draft model from the hub.
    """

    counter_before_loading_weights: float

    def __init__(self, load_config: Any) -> None:
        self._settings = LoaderSettings.of(load_config.model_loader_extra_config)
        self._model_folder = ""
        self._stored: StoredModel | None = None
        default = copy.copy(load_config)
        default.load_format, default.model_loader_extra_config = "auto", {}
        super().__init__(default)

    def load_model(self, vllm_config: Any, model_config: Any, prefix: str = "") -> Any:
        if model_config.runner_type != "draft":
            _check_workers_agree(vllm_config)
        return super().load_model(vllm_config=vllm_config, model_config=model_config, prefix=prefix)

    def get_all_weights(self, model_config: Any, model: Any) -> Weights:
        """Returns the tensors by name. A missing or changed file raises before the iteration."""
        if is_model_url(model_config.model):  # `reload_weights` was given a `weights_path`.
            _check_reload_url(ModelUrl.parse(model_config.model))
            resolve(model_config, model_config.model)
        url = model_config.model_weights
        weights: Weights = super().get_all_weights(model_config, model)
        if not is_model_url(url):
            return weights
        if ModelUrl.parse(url).version is None:
            raise ConfigInvalid(f"pass {url} as the model, not as model_weights")
        if model_config.quantization == "torchao":
            raise Unsupported("the load format holdfast does not read torchao checkpoints")
        with ExitStack() as stack:
            cluster = stack.enter_context(self._settings.connect())
            self._stored = stack.enter_context(_open(cluster, url))
            self._model_folder = model_config.model
            return _closing(weights, stack.pop_all())

    def _get_weights_iterator(self, source: Any) -> Weights:
        stored = self._stored
        if stored is None or source.model_or_path != self._model_folder:
            yield from super()._get_weights_iterator(source)
            return
        folder = stored.local_copy(_cache_root())  # This worker may be on another host.
        _, paths, is_safetensors, *_ = self._prepare_weights(
            str(folder),
            source.subfolder,
            None,
            source.fall_back_to_pt,
            source.allow_patterns_overrides,
        )
        if not is_safetensors:  # A small extra file, which the local copy has.
            yield from super()._get_weights_iterator(source)
            return
        files = sorted(str(Path(path).relative_to(folder)) for path in paths)
        if is_unused := source.is_unused_weight:  # An MTP module needs only a few of the files.
            files = [
                file
                for file in files
                if not all(is_unused(tensor.name) for tensor in stored.header(file).tensors)
            ]
        reader = TensorReader(
            stored,
            files,
            self._settings.read_ahead_bytes,
            lambda name: not should_skip_weight(name, self.local_expert_ids),
            workers=self._settings.workers,
            is_common=lambda name: (
                self.local_expert_ids is None or not should_skip_weight(name, set())
            ),
        )
        self.counter_before_loading_weights = self.counter_before_loading_weights or perf_counter()
        with tqdm(
            desc=f"Loading {stored.url.directory}",
            total=reader.nbytes,
            unit="B",
            unit_scale=True,
            mininterval=1.0,
            bar_format=_BAR_FORMAT,
            disable=not enable_tqdm(self.load_config.use_tqdm_on_load),
        ) as bar:
            for tensor, data in reader:
                yield source.prefix + tensor.name, as_torch(tensor, data)
                bar.update(tensor.nbytes)


def _open(cluster: holdfast.Cluster, url: str) -> StoredModel:
    return StoredModel(cluster, ModelUrl.parse(url))


def _cache_root() -> Path:
    return Path(envs.VLLM_ASSETS_CACHE, "holdfast").absolute()


def _closing(weights: Weights, stack: ExitStack) -> Weights:
    with stack:
        yield from weights


def _check_workers_agree(vllm_config: Any) -> None:
    """Raises if the hosts of a multi-node engine have resolved a URL to different versions."""
    draft = getattr(vllm_config.speculative_config, "draft_model_config", None)
    urls = [getattr(config, "model_weights", "") for config in (vllm_config.model_config, draft)]
    if vllm_config.parallel_config.enable_elastic_ep:
        # A worker that joins later would wait forever for the broadcast.
        if any("@" not in ModelUrl.parse(url).volume for url in filter(is_model_url, urls)):
            raise ConfigInvalid(
                "with elastic expert parallelism, workers could find different files: take a "
                "snapshot, and serve holdfast://VOLUME@SNAPSHOT/DIRECTORY"
            )
        return
    versions = [version_in(url) for url in urls]
    if get_world_group().broadcast_object(versions) != versions:
        raise ConditionFailed(
            f"the hosts of this engine found different files in {next(filter(is_model_url, urls))}:"
            " start it again, and serve a snapshot (VOLUME@SNAPSHOT) if they keep changing"
        )


def _check_reload_url(url: ModelUrl) -> None:
    """Raises if several workers would each resolve a `url` without a snapshot or version."""
    is_fixed = url.version is not None or "@" in url.volume
    if not is_fixed and get_world_group().world_size > 1:
        raise ConfigInvalid(
            f"the workers of this engine could find different files in {url}: take a snapshot, "
            "and reload from holdfast://VOLUME@SNAPSHOT/DIRECTORY"
        )
