"""Requests that arrive together load their common prefix once."""

from dataclasses import replace

import pytest

from tests.engines.vllm.contents.scenario import BLOCK, Deployment, Group, Model, Prompt
from tests.support.rounds import full_only

FULL = Model()
WINDOW = Model((Group(), Group("window", 17)))
STATE = Model((Group(), Group("state")))


def loading(engine, model, stored, asked, **named):
    """Returns an engine that has served `asked`, after another one has stored `stored`."""
    engine(model, Deployment(tuple(stored))).serve()
    second = engine(model, Deployment(tuple(asked), **named))
    second.serve()
    return second


@pytest.mark.parametrize(
    "options", [full_only({}), {"overlaps_steps": True, "polls": True, "loads_max": 4}]
)
@pytest.mark.parametrize(
    ("model", "blocks"), [(FULL, 7), (WINDOW, 8), (STATE, 8), (Model((Group("window", 17),)), 1)]
)
def test_agents_with_one_system_prompt(engine, model, blocks, options):
    agents = [Prompt(170, branch=114 + number, outputs=3) for number in range(8)]
    second = loading(engine, model, [Prompt(113)], agents, **options)
    assert max(second.computed) <= 170 - 7 * BLOCK
    assert second.total("load_blocks_good") == blocks


@pytest.mark.parametrize(("model", "own_blocks"), [(FULL, 3), (WINDOW, 4), (STATE, 4)])
def test_prompts_that_share_only_a_part(engine, model, own_blocks):
    agents = [Prompt(130, branch=80 + number) for number in range(4)]
    second = loading(engine, model, agents, agents)
    assert second.computed == [2] * 4
    assert second.total("load_blocks_good") == 5 + 4 * own_blocks


@pytest.mark.parametrize("model", [FULL, WINDOW, STATE])
def test_the_next_request_loads_if_the_first_is_aborted(engine, model):
    asked = [Prompt(114, aborted=0), *[Prompt(114)] * 4]
    second = loading(engine, model, [Prompt(114)], asked)
    assert second.computed[1:] == [2] * 4
    assert second.total("load_blocks_good") <= 2 * 8


@pytest.mark.parametrize("model", [FULL, WINDOW, STATE])
def test_a_load_that_fails_is_not_repeated_by_every_request(engine, model):
    second = loading(engine, model, [Prompt(114)], [Prompt(114)] * 5, lost=frozenset({3}))
    assert second.total("load_blocks_bad") == 1


@pytest.mark.parametrize("model", [FULL, WINDOW, STATE])
def test_requests_that_preempt_each_other(engine, model):
    second = loading(engine, model, [Prompt(114)], [Prompt(114, outputs=60)] * 4, is_tight=True)
    assert second.preemptions > 0


def test_a_request_does_not_wait_for_a_load_of_which_it_needs_little(engine):
    long = Prompt(40 * BLOCK + 1)
    second = loading(engine, FULL, [long], [long, replace(long, length=40, branch=20)])
    assert second.total("load_blocks_good") == 40 + 1
