"""Draws models, deployments and prompts, with lengths near every kind of boundary."""

import math
from dataclasses import replace

from hypothesis import strategies as st

from tests.engines.vllm.contents.configs import RELEASE
from tests.engines.vllm.contents.model import IMAGE_TOKENS
from tests.engines.vllm.contents.scenario import (
    BLOCK,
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

one_of = st.sampled_from


@st.composite
def models(draw):
    kinds = draw(one_of([
        ["full"], ["full", "window"], ["full", "chunk"], ["full", "state"], ["window"], ["chunk"],
        ["full", "window", "chunk"], ["full", "state", "full"], DEEPSEEK_V4, DEEPSEEK_V41,
    ]))  # fmt: skip
    if isinstance(kinds, Model):
        return kinds
    groups = []
    for kind in kinds:
        counts = [1, 2, 4, 8] + [LATENT] * (kind == "full")
        heads = draw(st.lists(one_of(counts), min_size=1, max_size=1 if kind == "state" else 2))
        spans = {"window": [17, 32, 33, 40], "chunk": [32, 64]}.get(kind, [0])
        sizes = [BLOCK, BLOCK, 2 * BLOCK] if groups and "state" not in kinds else [BLOCK]
        if kind == "chunk":  # vLLM refuses a model in which another group has larger blocks.
            sizes = [size for size in sizes if all(size >= it.block_tokens for it in groups)]
        groups.append(Group(kind, draw(one_of(spans)), tuple(heads), draw(one_of(sizes))))
    can_draft = RELEASE >= (0, 35) and kinds[-1] in ("full", "window")
    return Model(tuple(groups), draw(one_of([0, 1, 3])) if can_draft else 0)


def breaks_vllm(model):
    """Returns whether vLLM's own prefix cache fails with this model, although nothing is loaded."""
    last, extra = model.groups[-1], model.lookahead - 1
    if last.kind != "window" or extra < 1:
        return False
    # Without full attention, its lookup runs past the request's last hash. And a hit has only the
    # window's blocks, although the drafter may need one more.
    blocks = {math.ceil((last.span - 1 + it) / last.block_tokens) for it in (0, extra)}
    return len(model.groups) == 1 or len(blocks) > 1


def lengths():
    return st.builds(
        lambda n, off: 16 * n + off, one_of([4, 2, 3, 6, 8]), one_of([0, 1, -1, 2, 3, 9])
    )


@st.composite
def prompts(draw, length, image):
    length_before, length = length, draw(st.just(length) | lengths())
    has_image = image is not None and image + IMAGE_TOKENS < length
    return Prompt(
        length,
        branch=draw(st.just(Prompt.branch) | lengths()),
        image=(image, draw(st.integers(0, 1))) if has_image else None,
        outputs=draw(one_of([1, 1, 2, 20, 40])),
        arrives=draw(one_of([0, 1, 3, 1000])),
        aborted=draw(one_of([None, None, None, 0, 1, 5])),
        answered=draw(one_of([Prompt.answered, Prompt.answered, length_before])),
        parameters=draw(one_of([None, None, PREFILL, DECODE])),
    )


@st.composite
def scenarios(draw):
    """Returns a model and the deployments that serve it one after the other."""
    model = draw(models())
    kinds = {group.kind for group in model.groups}
    ranks = draw(one_of([1, 2, 4, 8]))
    # vLLM spreads a block's tokens only over ranks that have the same heads.
    replicas = ranks // min(ranks, max(max(group.heads) or 1 for group in model.groups))
    shared = Deployment(
        ranks=ranks,
        context_ranks=math.gcd(replicas, draw(one_of([1, 2, 4]))) if kinds == {"full"} else 1,
        interleave=draw(one_of([1, 4])),
        shows_replicas=draw(st.booleans()),
        heads_outermost=draw(st.booleans()),
        prefix_caching="state" in kinds or (draw(st.booleans()) and not breaks_vllm(model)),
        processor_cache=draw(st.booleans()),
    )
    asked = st.lists(
        prompts(draw(lengths()), draw(one_of([None, 4, 16, 33]))), min_size=1, max_size=3
    )
    deployments = []
    for _ in range(draw(st.integers(2, 3))):
        deployment = replace(
            shared,
            prompts=tuple(draw(asked)),
            image_pixels=draw(one_of([None, None, None, None, 100])),
            overlaps_steps=draw(st.booleans()),
            polls=draw(st.booleans()),
            loads_max=draw(one_of([None, None, 1])),
            step_tokens=draw(one_of([512, 32, 40])),
            is_tight=draw(st.booleans()),
            lost=draw(st.frozensets(st.integers(0, 5), max_size=1)),
            role=draw(one_of(["kv_both", "kv_both", "kv_producer", "kv_consumer"])),
            settings={
                "load": draw(one_of(["async", "sync"])),
                "store_tp_size": ranks,
                "handover_wait_ms": 10,
            },
        )
        if shared.context_ranks == 1:
            fewer = max(1, ranks // draw(one_of([1, 1, 2, 4])))
            deployment = replace(deployment, ranks=fewer)
        else:
            deployment = replace(deployment, interleave=draw(one_of([shared.interleave] * 3 + [2])))
        deployments.append(deployment)
    return model, tuple(deployments)
