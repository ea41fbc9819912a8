"""The tier has no test pattern to find the layout of its pages, so its fingerprint must name it."""

import dataclasses

import pytest
import torch

from holdfast.engines._identity.fingerprint import Fingerprint
from holdfast.engines.vllm_tier.adapter import _slow_fields
from holdfast.engines.vllm_tier.settings import TierSettings
from holdfast.errors import Unsupported
from tests.engines.vllm.contents.check_refusals import TWO_RANKS, drafting, setting, with_field
from tests.engines.vllm.contents.configs import (
    HAS_MANAGERS,
    RELEASE,
    cache_config,
    engine_config,
    for_scheduler,
)
from tests.engines.vllm.contents.scenario import LATENT, Deployment, Group, Model

HYBRID = Model((Group(heads=(LATENT,)), Group("state")))
SPREAD = Deployment(ranks=2, context_ranks=2)


def fields(edit=lambda config, cache: None, model=HYBRID, deployment=TWO_RANKS):
    config, cache = engine_config(model, deployment, {}), cache_config(model, deployment, 8)
    edit(config, cache)
    return _slow_fields(config, for_scheduler(cache), TierSettings.of({}), lambda: "weights")


def states_with(**changes):
    def edit(config, cache):
        group = cache.kv_cache_groups[1]
        if HAS_MANAGERS:
            ((layer, spec),) = group.kv_cache_specs.items()
            group.kv_cache_specs[layer] = dataclasses.replace(spec, **changes)
        else:
            group.kv_cache_spec = dataclasses.replace(group.kv_cache_spec, **changes)

    return edit


@pytest.mark.parametrize(
    "edit",
    [
        setting("cache_config.sliding_window_cache_dtype", "fp8"),
        setting("attention_config.backend_per_kind", {"sliding_window": "TRITON_ATTN"}),
        states_with(shapes=((2, 8),)),
        states_with(dtypes=(torch.float64,)),
    ],
)
def test_pages_of_equal_size_with_other_contents_are_another_space(edit):
    assert Fingerprint(fields()).digest == Fingerprint(fields()).digest
    assert Fingerprint(fields(edit)).digest != Fingerprint(fields()).digest


def test_context_parallelism_shares_only_at_equal_interleaving():
    if RELEASE < (0, 33):
        with pytest.raises(Unsupported, match="interleaves"):
            fields(deployment=SPREAD)
    else:
        by_block = dataclasses.replace(SPREAD, interleave=16)
        assert fields(deployment=SPREAD) != fields(deployment=by_block)


def test_a_plain_text_model_has_no_further_fields():
    text_only = setting("model_config.multimodal_config", None)
    assert fields(text_only, Model()) == {"weights": "weights"}


@pytest.mark.parametrize("method", ["dflash", *(["eagle"] if RELEASE < (0, 35) else [])])
def test_a_drafter_whose_kv_the_keys_do_not_identify_is_refused(method):
    with pytest.raises(Unsupported, match=method):
        fields(drafting(method))


def test_an_unknown_hit_policy_is_refused():
    def edit(config, cache):
        group = cache.kv_cache_groups[0]
        if HAS_MANAGERS:
            manager = type("RingManager", (group.manager_cls,), {})
            group.manager_config = dataclasses.replace(group.manager_config, manager_cls=manager)
        else:  # The class of a spec is its hit policy.
            with_field(group.kv_cache_spec, "RingSpec", "unused", 0)

    with pytest.raises(Unsupported, match="RingManager" if HAS_MANAGERS else "RingSpec"):
        fields(edit)
