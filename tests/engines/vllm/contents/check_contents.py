"""Whatever is loaded, every request generates the tokens that it would have computed."""

import uuid
from dataclasses import replace
from unittest import mock

import pytest
from hypothesis import event, given, settings

from holdfast.engines.vllm.worker import block_parts
from tests.engines.vllm.contents.check_refusals import drafting
from tests.engines.vllm.contents.configs import RELEASE
from tests.engines.vllm.contents.engine import Engine
from tests.engines.vllm.contents.scenario import (
    DEEPSEEK_V4,
    DEEPSEEK_V41,
    LATENT,
    Deployment,
    Group,
    Model,
    Prompt,
)
from tests.engines.vllm.contents.strategies import scenarios
from tests.support.rounds import rounds


def asking(*lengths, **named):
    return Deployment(tuple(Prompt(length) for length in lengths), **named)


@settings(max_examples=rounds(60, 1500))
@given(scenarios())
def test_any_scenario(serve, scenario):
    model, deployments = scenario
    loaded = serve(model, *deployments)
    event(f"loads: {any(map(any, loaded))}")


@pytest.mark.parametrize(("processor_cache", "loaded"), [(False, [32, 32]), (True, [32, 80])])
def test_another_image_at_the_same_place_is_computed(serve, processor_cache, loaded):
    first = Deployment(prefix_caching=False, processor_cache=processor_cache)
    deployments = [replace(first, prompts=(Prompt(90, image=(40, it)),)) for it in (1, 2, 1)]
    assert serve(Model(), *deployments) == [[0], *([each] for each in loaded)]


def test_an_engine_without_an_encoder_tells_embeddings_of_other_images_apart(serve):
    def only_embeddings(config, cache):
        media = config.model_config.multimodal_config
        media.language_model_only = media.enable_mm_embeds = True

    first = Deployment(prefix_caching=False, processor_cache=False)
    deployments = [replace(first, prompts=(Prompt(90, image=(40, it)),)) for it in (1, 2)]
    assert serve(Model(), *deployments, edit=only_embeddings) == [[0], [32]]


def test_other_options_of_the_image_processor_share_nothing(serve):
    first = Deployment((Prompt(90, image=(4, 1)),))
    other = replace(first, image_pixels=100)
    assert serve(Model(), first, other, other) == [[0], [0], [80]]


@pytest.mark.parametrize("shows_replicas", [True, False])
@pytest.mark.parametrize(
    "groups", [(Group(heads=(2,)), Group("window", 32, (4,))), (Group(heads=(2, 4)),)]
)
def test_layers_with_more_heads_get_their_own(serve, groups, shows_replicas):
    deployment = asking(70, ranks=4, shows_replicas=shows_replicas)
    assert serve(Model(groups), deployment, deployment) == [[0], [64]]


@pytest.mark.parametrize(
    ("group", "loaded"), [(Group("chunk", 64), 48), (Group("window", 17), 48), (Group(), 64)]
)
def test_a_prompt_that_ends_on_a_boundary(serve, group, loaded):
    assert serve(Model((Group(), group)), asking(64), asking(64)) == [[0], [loaded]]


@pytest.mark.parametrize("group", [Group("window", 33), Group("chunk", 64)])
@pytest.mark.parametrize("load", ["async", "sync"])
def test_a_failed_load_of_local_attention_is_computed_from_the_start(serve, group, load):
    failing = asking(100, lost=frozenset({4}), settings={"load": load})
    assert serve(Model((group,)), asking(100), failing)[1] > [0]


@pytest.mark.parametrize("is_tight", [False, True])
def test_a_failed_load_is_repeated_only_if_there_is_room(serve, is_tight):
    """`serve` returns the last load's tokens. From 0.36 on, vLLM never asks for a second load."""
    model = Model((Group(), Group("chunk", 128)))
    failing = asking(100, lost=frozenset({4}), is_tight=is_tight)
    is_repeated = not is_tight and RELEASE < (0, 36)
    assert serve(model, asking(100), failing) == [[0], [64 if is_repeated else 96]]


def test_no_request_reuses_the_blocks_of_a_failed_synchronous_load(serve):
    prompts = (Prompt(100, aborted=0), Prompt(100, arrives=1000))
    failing = Deployment(prompts, lost=frozenset({1}), settings={"load": "sync"})
    assert serve(Model(), asking(100), failing)[1][0] == 96


@pytest.mark.parametrize("heads_outermost", [True, False])
@pytest.mark.parametrize("heads", [(8,), (4, 16), (LATENT,)])
def test_prefill_at_8_shares_with_decode_at_2(serve, heads, heads_outermost):
    model = Model((Group(heads=heads), Group("window", 32)))
    prefill = asking(70, ranks=8, heads_outermost=heads_outermost)
    decode = replace(prefill, ranks=2, settings={"store_tp_size": 8})
    longer = (Prompt(100),)
    deployments = (prefill, replace(decode, prompts=longer), replace(prefill, prompts=longer))
    assert serve(model, *deployments) == [[0], [64], [96]]


@pytest.mark.parametrize("heads", [LATENT, 2])
def test_decode_context_parallelism(serve, heads):
    first = asking(100, ranks=4, context_ranks=2)
    others = (replace(first, interleave=4), replace(first, context_ranks=1))
    assert serve(Model((Group(heads=(heads,)),)), first, first, *others) == [[0], [96], [0], [0]]


@pytest.mark.parametrize("overlaps_steps", [False, True])
@pytest.mark.parametrize("lookahead", [1, 3])
def test_a_drafters_blocks_need_the_tokens_after_them(serve, lookahead, overlaps_steps):
    model = Model((Group(), Group("window", 33, (4, 2))), lookahead)
    first = Deployment((Prompt(80, outputs=20),), ranks=2, overlaps_steps=overlaps_steps)
    branches = [(Prompt(80, branch=63 + lookahead + off),) for off in (0, 1)]
    deployments = [replace(first, prompts=prompts) for prompts in branches]
    if RELEASE >= (0, 35):
        assert serve(model, first, *deployments) == [[0], [48], [64]]
    else:  # The hashes have no lookahead, so nothing may be loaded.
        without = replace(model, lookahead=0)
        assert serve(without, first, *deployments, edit=drafting("mtp")) == [[0]] * 3


def test_recurrent_states(serve):
    first = asking(70, ranks=2, step_tokens=32)
    assert serve(Model((Group(), Group("state"))), first, first) == [[0], [64]]


@pytest.mark.parametrize("overlaps_steps", [False, True])
def test_recurrent_states_with_a_drafter(serve, overlaps_steps):
    model = Model((Group(), Group("state"), Group(heads=(2,))), lookahead=1)
    first = Deployment((Prompt(70, outputs=40),), ranks=2, overlaps_steps=overlaps_steps)
    if RELEASE >= (0, 35):
        assert serve(model, first, first) == [[0], [64]]
    without = replace(model, lookahead=0)
    assert serve(without, first, first, edit=drafting("ngram")) == [[0], [64]]


@pytest.mark.parametrize("model", [DEEPSEEK_V4, DEEPSEEK_V41], ids=["V4", "V4.1"])
def test_compressed_kv_with_windows_and_groups_that_vllm_does_not_cache(serve, model):
    first = Deployment((Prompt(110, outputs=9),), ranks=2, step_tokens=40)
    branch = replace(first, prompts=(Prompt(110, branch=70, outputs=9),))
    assert serve(model, first, first, branch) == [[0], [96], [64]]


@pytest.mark.parametrize("part_bytes", [256, 768])
def test_blocks_that_are_cut_into_parts(serve, monkeypatch, part_bytes):
    monkeypatch.setattr(block_parts, "PART_BYTES_MAX", part_bytes)
    model = Model((Group(heads=(8, 8, 4, LATENT)), Group("window", 32), Group("state")))
    failing = asking(70, ranks=2, lost=frozenset({2}))
    assert serve(model, asking(70, ranks=2), asking(70, ranks=2), failing)[:2] == [[0], [64]]


def test_a_request_waits_for_the_blocks_of_saves_instead_of_being_preempted(reach):
    """The first request's blocks are still being saved when the second one needs them."""
    prompts = (Prompt(96, branch=1), Prompt(15, outputs=80))
    settings = {**reach, "weights_id": uuid.uuid4().hex}
    with Engine(Model(), Deployment(prompts, is_tight=True), settings) as engine:
        worker, delayed = engine.workers[0]._worker, []

        def save_much_later(step, save=worker.save):
            delayed.append(step)
            while delayed and step.number > 60:
                save(delayed.pop(0))

        worker.save = save_much_later
        with mock.patch("holdfast.engines.vllm.scheduler.holds._SLOW_SAVE_S", 60):
            engine.serve()
        assert engine.preemptions == 0


def test_local_hits_that_end_inside_a_block(serve):
    def finer_hashes(config, cache):
        config.cache_config.prefix_match_unit = 4

    deployments = [
        Deployment(tuple(Prompt(it, arrives=1000) for it in lengths), step_tokens=32)
        for lengths in ((70, 45, 107), (29, 107), (70, 107))
    ]
    loaded = serve(Model((Group(), Group("state"))), *deployments, edit=finer_hashes)
    assert loaded[1][1] == loaded[2][1] == 104
