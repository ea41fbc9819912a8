"""A decoder computes only the last token of a prompt that another engine has prefilled."""

from dataclasses import replace

import numpy as np
import pytest

from holdfast.engines.vllm.scheduler import handovers
from holdfast.local_cluster.waiting import wait_for
from tests.engines.vllm.contents.configs import RELEASE
from tests.engines.vllm.contents.model import Truth
from tests.engines.vllm.contents.scenario import (
    DECODE,
    DEEPSEEK_V4,
    DEEPSEEK_V41,
    LATENT,
    PREFILL,
    Deployment,
    Group,
    Model,
    Prompt,
)
from tests.support.rounds import full_only

FULL = Model()
HYBRID = Model((Group(), Group("state")))
MODELS = {
    "full": FULL,
    "window": Model((Group(block_tokens=32), Group("window", 17))),
    "chunk": Model((Group(), Group("chunk", 32))),
    "hybrid": HYBRID,
    "compressed": DEEPSEEK_V4,
}
LENGTHS = (2, 9, 32, 33, 49, 64, 100)
WAIT_S = 30.0


def prompts(**named):
    return tuple(Prompt(length, salt=str(length), **named) for length in LENGTHS)


def hand_over(engine, model, asked, edit=lambda *_: None, **named):
    """Does what a proxy does, and returns the decoder."""
    first = Deployment(tuple(replace(it, parameters=PREFILL) for it in asked), **named)
    prefill = engine(model, first, edit=edit)
    prefill.serve()
    decodes = [
        replace(it, outputs=20, parameters=prefill.responses[f"request-{number}"])
        for number, it in enumerate(asked)
    ]
    decoder = engine(model, replace(first, prompts=tuple(decodes)), edit=edit)
    decoder.serve()
    return decoder


def retained(client):
    return sum(it.blocks for name in client.spaces() for it in client.space(name).retentions())


@pytest.mark.parametrize(
    "options", [full_only({}), {"overlaps_steps": True, "ranks": 2, "step_tokens": 40}]
)
@pytest.mark.parametrize("model", MODELS.values(), ids=list(MODELS))
def test_the_whole_prompt_arrives(engine, model, options):
    decoder = hand_over(engine, model, prompts(), **options)
    assert decoder.computed == [1] * len(LENGTHS)
    assert decoder.total("handover_tokens_missed") == 0


def test_a_prefill_that_generates_more_tokens(engine):
    assert hand_over(engine, FULL, prompts(outputs=3)).computed == [1] * len(LENGTHS)


def test_decode_context_parallelism(engine):
    model = Model((Group(heads=(LATENT,)),))
    assert hand_over(engine, model, prompts(), ranks=2, context_ranks=2).computed == [1] * 7


def test_prefills_that_preempt_each_other(engine):
    decoder = hand_over(engine, FULL, prompts(), is_tight=True, step_tokens=32)
    assert decoder.total("handover_tokens_missed") == 0


@pytest.mark.parametrize("lookahead", [1, 3])
def test_a_drafter_leaves_its_lookahead_to_the_decoder(engine, lookahead):
    from tests.engines.vllm.contents.check_refusals import drafting

    model = Model((Group(), Group(heads=(2,))), lookahead)
    if RELEASE >= (0, 35):
        assert hand_over(engine, model, prompts()[1:]).computed == [lookahead] * 6
    else:  # The hashes have no lookahead, so nothing may be handed over.
        without = replace(model, lookahead=0)
        assert hand_over(engine, without, [Prompt(100)], edit=drafting("mtp")).computed == [100]


def test_a_model_without_partial_blocks_hands_over_its_full_ones(engine):
    decoder = hand_over(engine, DEEPSEEK_V41, [Prompt(110)])
    assert decoder.computed == [110 - 96 + 32]  # vLLM computes the last window of a hit again.


def test_a_hybrid_model_that_speculates_hands_over_its_full_blocks(engine):
    from tests.engines.vllm.contents.check_refusals import drafting

    assert hand_over(engine, HYBRID, [Prompt(70)], edit=drafting("ngram")).computed == [6]


@pytest.mark.parametrize("by_role", [False, True])
def test_the_decoder_waits_for_saves_under_way(engine, client, monkeypatch, by_role):
    """The prefill's worker starts its saves only after the decoder has looked three times."""
    legs = [(None, "kv_producer"), (None, "kv_consumer")]
    legs = legs if by_role else [(PREFILL, "kv_both"), (response := {}, "kv_both")]
    prefill, decoder = (
        engine(FULL, Deployment((Prompt(100, parameters=parameters),), role=role))
        for parameters, role in legs
    )
    worker, delayed = prefill.workers[0]._worker, []
    save, worker.save = worker.save, delayed.append

    def store_late():
        while delayed and decoder.total("lookup_blocks_bad") >= 3 * 7:
            save(delayed.pop())

    def decode():
        if prefill.responses and delayed:
            if not by_role:
                response.update(prefill.responses["request-0"])
            decoder.serve(store_late)

    monkeypatch.setattr(handovers, "_RELEASE_AGAIN_S", 3600)
    prefill.serve(decode)
    assert decoder.computed == [1]
    # The prefill has heard of its saves only after the decoder's first release.
    wait_for("the late lease", lambda: prefill.total("retain_blocks_good") >= 7 + 6, WAIT_S)
    monkeypatch.setattr(handovers, "_RELEASE_AGAIN_S", 0)
    decoder.scheduler.schedule()
    wait_for("the second release", lambda: retained(client) == 0, WAIT_S)


def test_the_decoder_computes_what_is_missing_after_its_deadline(engine):
    engine(FULL, Deployment((Prompt(50),))).serve()
    asked = Deployment((Prompt(100, parameters=DECODE),), settings={"handover_wait_ms": 50})
    decoder = engine(FULL, asked)
    decoder.serve()
    assert (decoder.computed, decoder.total("handover_tokens_missed")) == ([52], 51)


def test_a_consumer_does_not_wait_for_a_prompt_that_nobody_prefills(engine):
    engine(FULL, Deployment((Prompt(100),), role="kv_producer")).serve()
    decoder = engine(FULL, Deployment((Prompt(100, branch=40),), role="kv_consumer"))
    assert decoder.serve() == [32]
    assert decoder.total("handovers_received") == 0


def test_a_partial_block_that_is_lost_is_computed(engine):
    assert hand_over(engine, FULL, [Prompt(100)], lost=frozenset({6})).computed == [4]


def test_a_block_that_failed_to_load_is_tried_again_in_the_next_handover(engine):
    prefill = engine(FULL, Deployment((Prompt(100, branch=70, parameters=PREFILL),)))
    prefill.serve()
    asked = (Prompt(100, branch=70, parameters=DECODE),)
    losing = Deployment(asked, role="kv_consumer", lost=frozenset({3}), prefix_caching=False)
    decoder = engine(FULL, losing)
    decoder.serve()
    assert decoder.computed == [100 - 3 * 16]
    prefill.serve_next(Prompt(100, branch=80, parameters=PREFILL))
    decoder.serve_next(Prompt(100, branch=80, parameters=DECODE), lost=frozenset())
    assert decoder.computed == [1]


@pytest.mark.parametrize(("length", "role"), [(97, "kv_both"), (100, "kv_producer")])
def test_a_prefill_stores_an_evicted_state_from_its_own_cache(engine, client, length, role):
    by_role = role == "kv_producer"
    prompt = Prompt(length, parameters=None if by_role else PREFILL)
    prefill, keys = engine(HYBRID, Deployment((prompt,), role=role)), []
    worker = prefill.workers[0]._worker
    save = worker.save

    def noted(step):
        keys.extend(key for each in step.saves for part in each.blocks for key in part.keys)
        save(step)

    worker.save = noted
    prefill.serve()
    for name in client.spaces():
        client.space(name).delete(keys)
    prefill.serve_next(prompt)
    asked = (replace(prompt, parameters=prefill.responses["request-0"]),)
    decoder = engine(HYBRID, Deployment(asked, role="kv_consumer" if by_role else role))
    assert decoder.serve() == [96]


def test_the_cost_model_declines_no_handover(engine, monkeypatch):
    monkeypatch.setattr(
        "holdfast.engines.vllm.scheduler.cost_model.CostModel.offers", lambda *_: False
    )
    assert hand_over(engine, FULL, [Prompt(100)]).computed == [1]


def test_a_prefill_drops_no_block_for_lack_of_room(engine, monkeypatch):
    monkeypatch.setattr("holdfast.engines.vllm.scheduler.holds.Holds.capacity", lambda *_, **__: -1)
    assert hand_over(engine, HYBRID, [Prompt(100)]).computed == [1]


@pytest.mark.parametrize(
    "other", [{"salt": "other"}, {"image": (70, 2)}, {"image": (71, 1)}, {"branch": 95}]
)
def test_the_key_of_a_partial_block_covers_its_contents(engine, other):
    model, first = Model((Group(), Group(block_tokens=128))), Prompt(100, image=(70, 1))
    assert hand_over(engine, model, [first]).computed == [1]
    asked = (replace(first, parameters=DECODE, **other),)
    assert engine(model, Deployment(asked, settings={"handover_wait_ms": 1})).serve() == [0]


def test_a_partial_block_carries_nothing_of_an_earlier_request(engine):
    secret = Prompt(150, salt="secret", parameters={"holdfast_save": False})
    asked = (secret, Prompt(20, parameters=PREFILL, arrives=1000))
    engine(FULL, Deployment(asked, prefix_caching=False, is_tight=True)).serve()
    decoder = engine(FULL, Deployment((Prompt(20, parameters=DECODE),)))
    assert decoder.serve() == [19]
    (layer,) = decoder.ranks[0].layers.values()
    assert not np.isin(Truth(secret, None).digests[:, None] ^ layer.salts, layer.array).any()


@pytest.mark.parametrize("role", ["kv_both", "kv_producer"])
def test_blocks_are_retained_until_the_decoder_has_come(engine, client, role):
    by_role = role == "kv_producer"
    first = Deployment((Prompt(100, parameters=None if by_role else PREFILL),), role=role)
    prefill = engine(FULL, first)
    prefill.serve()
    wait_for("the lease", lambda: retained(client) == 7, WAIT_S)
    asked = (Prompt(100, parameters=prefill.responses["request-0"]),)
    engine(FULL, Deployment(asked, role="kv_consumer" if by_role else role)).serve()
    wait_for("the release", lambda: retained(client) == 0, WAIT_S)


def test_an_aborted_prefill_ends_its_lease_and_announces_nothing(engine, client):
    asked = (Prompt(300, parameters=PREFILL, aborted=6),)
    prefill = engine(FULL, Deployment(asked, step_tokens=32))
    saving = prefill.workers[0]._worker._saving
    prefill.serve(lambda: wait_for("the saves", lambda: all(it.done() for it in saving), WAIT_S))
    wait_for("the release", lambda: prefill.total("release_blocks_good") > 0, WAIT_S)
    assert (retained(client), prefill.total("handovers_sent")) == (0, 0)


@pytest.mark.parametrize("model", MODELS.values(), ids=list(MODELS))
def test_samples_of_one_prompt_share_its_full_blocks(engine, model):
    engine(model, Deployment((Prompt(340, parameters=PREFILL),))).serve()
    one, four = (engine(model, Deployment((Prompt(340, parameters=DECODE),) * n)) for n in (1, 4))
    assert one.serve() + four.serve() == [339] * 5
    full = 340 // 32 * 32 // model.groups[0].block_tokens
    assert four.total("load_blocks_good") <= full + 4 * (one.total("load_blocks_good") - full)


@pytest.mark.parametrize("value", [1 << 62, "agent", ["x"]])
def test_any_parameters_give_the_right_tokens(engine, value):
    parameters = {**DECODE, "holdfast_ticket": value, "holdfast_tokens": value}
    engine(FULL, Deployment((Prompt(40, parameters=PREFILL),))).serve()
    assert engine(FULL, Deployment((Prompt(40, parameters=parameters),))).serve() == [39]


@pytest.mark.parametrize("overlaps_steps", [full_only(False), True])
@pytest.mark.parametrize("outputs", [5, 11, 30])
def test_the_next_turn_of_a_hybrid_model_begins_where_the_last_ended(
    serve, outputs, overlaps_steps
):
    first = Deployment((Prompt(70, outputs=outputs),), overlaps_steps=overlaps_steps)
    second = replace(first, prompts=(Prompt(140, answered=70, outputs=20),))
    third = replace(first, prompts=(Prompt(170, answered=70),))
    assert serve(HYBRID, first, second, third) == [[0], [70 + outputs - 1], [159]]


def test_a_next_turn_without_the_answer_begins_at_the_state_that_vllm_keeps(serve):
    def finer_hashes(config, cache):
        config.cache_config.prefix_match_unit = 4

    first, second = Deployment((Prompt(75, outputs=30),)), Deployment((Prompt(120),))
    assert serve(HYBRID, first, second, edit=finer_hashes) == [[0], [72]]


@pytest.mark.parametrize("is_sent", [False, True])
def test_the_save_of_a_tail_does_not_make_a_reset_fail(engine, is_sent):
    def zeroing(_config, cache):
        if RELEASE >= (0, 35) and not cache.needs_kv_cache_zeroing:
            cache.needs_kv_cache_zeroing = True

    hybrid, resets = engine(HYBRID, Deployment((Prompt(70, outputs=5),)), edit=zeroing), []
    pool = hybrid.scheduler.kv_cache_manager.block_pool
    free, worker = pool.get_num_free_blocks(), hybrid.workers[0]._worker
    save, delayed = worker.save, []

    def save_after_the_reset(step):
        (delayed.append if hybrid.responses and not resets else save)(step)

    def reset():
        if hybrid.responses and not resets and bool(delayed) == is_sent:
            resets.append((hybrid.scheduler.reset_prefix_cache(), pool.get_num_free_blocks()))
            for step in delayed:
                save(step)

    worker.save = save_after_the_reset
    hybrid.serve(reset)
    ((is_empty, free_then),) = resets
    assert is_empty and pool.get_num_free_blocks() == free
    assert not is_sent or free_then < free
