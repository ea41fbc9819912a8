"""What is read from the models of a worker that also runs a drafter."""

from types import SimpleNamespace

import pytest

from holdfast.engines._identity import tensor_digest
from holdfast.engines.vllm.model import worker_models
from holdfast.engines.vllm.worker import worker_setup
from tests.engines.vllm.contents.configs import Partial


def module(weights):
    return SimpleNamespace(weights=weights, modules=list)


def worker(drafter):
    config = Partial(parallel_config=Partial(data_parallel_size=1))
    return Partial(
        vllm_config=config, get_model=lambda: module("target"), get_draft_model=lambda: drafter
    )


def test_replicas_with_other_draft_weights_share_nothing_after_a_reset(monkeypatch):
    for owner in (tensor_digest, worker_models):
        monkeypatch.setattr(owner, "model_digest", lambda model: model.weights)
    drafters = (None, module("old"), module("new"), module("new"))
    alone, old, new, same = (worker_models.models_digest(worker(it)) for it in drafters)
    assert alone == tensor_digest.worker_digest(worker(None))
    assert len({alone, old, new}) == 3 and new == same


@pytest.mark.parametrize("drafter", [None, "a path that a custom proposer keeps"])
def test_a_drafter_that_is_no_module_does_not_stop_the_engine(monkeypatch, drafter):
    monkeypatch.setattr(worker_setup, "get_tensor_model_parallel_rank", lambda: 1)
    config = Partial(
        compilation_config=Partial(static_forward_context={}),
        parallel_config=Partial(tensor_parallel_size=2),
        model_config=Partial(),
    )
    _, rank = worker_setup.caches_of(config, 8, {}, worker(drafter))
    assert (rank.number, rank.replicas) == (1, {})
