"""A prefill server and a decode server, behind the proxy that the guide prints."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

from holdfast.local_cluster.waiting import wait_for
from tests.engines.real.bed import Bed
from tests.engines.real.guide_proxy import complete, guide_proxy
from tests.engines.real.row import Case, Row
from tests.engines.real.tiny_conv_model import make_conv_model
from tests.engines.real.tiny_model import prompt
from tests.engines.real.verdict import Verdict
from tests.engines.real.vllm_engine import (
    OUTPUT_TOKENS,
    Counted,
    EngineSpec,
    Output,
    Prompt,
    VllmEngine,
)

LENGTHS = (2, 20, 100, 129, 1000)
WAIT_S = 60.0
PREFILL, DECODE = {"do_remote_decode": True}, {"do_remote_prefill": True}


def prompts(seed: int, lengths: Sequence[int] = LENGTHS) -> list[Prompt]:
    return [Prompt(prompt(seed + number, length)) for number, length in enumerate(lengths)]


def pair(bed: Bed) -> Iterator[Row]:
    """Both protocols, then the death of a data node, then that of the prefill server too."""
    fleet = bed.fleet
    rounds = [prompts(600), prompts(610), prompts(620), prompts(630, [1500, 700, 90] * 3)]
    references = [fleet.references(asked) for asked in rounds]
    settings = {**bed.reach, "space": "pair", "redundancy": "auto"}
    prefill, decoder = (
        fleet.start(role, EngineSpec(fleet.full, settings, role=role), driver="vllm_serve")
        for role in ("kv_producer", "kv_consumer")
    )
    victim = bed.cluster.data_nodes[0]

    def without_parameters(asked: Prompt) -> Output:
        prefill.generate([asked], 1)
        return decoder.generate([asked])[0]

    def whole(name: str, turn: int, ask) -> Row:
        verdict, counted = Verdict(f"vllm: prefill to decode {name}"), Counted(decoder)
        verdict.outputs([ask(each) for each in rounds[turn]], references[turn])
        _all_arrived(verdict, counted, rounds[turn])
        return verdict.row()

    with guide_proxy(bed.python("vllm"), bed.directory, prefill.url, decoder.url) as url:
        ask = partial(complete, url, max_tokens=OUTPUT_TOKENS)
        yield whole("through the guide's proxy", 0, ask)
        yield whole("without parameters", 1, without_parameters)
        victim.kill()
        try:
            yield whole("while a data node is dead", 2, ask)
            verdict = Verdict("vllm: prefill to decode while the prefill server is killed")
            with ThreadPoolExecutor(3) as pool:
                answers = [pool.submit(ask, each) for each in rounds[3]]
                answers[1].result()
                prefill.driven.kill()
            verdict.outputs([answer.result() for answer in answers], references[3])
            yield verdict.row()
        finally:
            victim.start()
            bed.cluster.wait_for_nodes(len(bed.cluster.data_nodes), WAIT_S)


def _all_arrived(verdict: Verdict, counted: Counted, asked: Sequence[Prompt]) -> None:
    received = "handovers_received"
    wait_for(received, lambda: counted.grown().get(received, 0) >= len(asked), WAIT_S)
    verdict.hits_of(counted, sum(len(each.tokens) - 1 for each in asked))
    verdict.equal("tokens missed", counted.grown().get("handover_tokens_missed", 0), 0)


def other_models(bed: Bed) -> Iterator[Row]:
    """One engine plays both parts, with a reset of its own cache between them.

    Even without Holdfast, vLLM on a CPU gives the model with states other tokens if a prompt is cut
    elsewhere. So each prompt ends with tokens that the reference has generated, and is cut alike.
    """
    fleet = bed.fleet
    models = {
        "sliding windows": fleet.model("window", layers=6, sliding_window=128),
        "recurrent states": fleet.model("conv", make_conv_model),
    }
    for name, model in models.items():
        plain = fleet.changing(EngineSpec(model))
        continued = [_continued(plain, it, 1) for it in prompts(640, (1, 19, 99, 129, 999))]
        asked, references = zip(*continued, strict=True)
        first_turn = Prompt(prompt(650, 300))
        next_turn, next_answer = _continued(plain, first_turn, OUTPUT_TOKENS)
        engine = fleet.changing(EngineSpec(model, fleet.kv()))
        wait_for("its spaces", partial(_stores, engine), WAIT_S)
        verdict = Verdict(f"vllm: prefill to decode with {name}")
        for each in asked:
            engine.generate([replace(each, parameters=PREFILL)], 1)
        _forget(engine)
        counted = Counted(engine)
        outputs = [engine.generate([replace(each, parameters=DECODE)])[0] for each in asked]
        verdict.outputs(outputs, references)
        _all_arrived(verdict, counted, asked)
        yield verdict.row()
        if name == "recurrent states":
            engine.generate([first_turn])
            _forget(engine)
            verdict, counted = Verdict("vllm: a hybrid model's next turn"), Counted(engine)
            verdict.outputs(engine.generate([next_turn]), [next_answer])
            verdict.hits_of(counted, len(next_turn.tokens) - 1)
            yield verdict.row()


def _continued(engine: VllmEngine, asked: Prompt, count: int) -> tuple[Prompt, Output]:
    """Returns `asked` with the first `count` tokens of its answer, and the answer's next tokens."""
    (answer,) = engine.generate([asked], count + OUTPUT_TOKENS)
    rest = Output(answer.tokens[count:], answer.logprobs[count:])
    return Prompt([*asked.tokens, *answer.tokens[:count]]), rest


def _stores(engine: VllmEngine) -> bool:
    counted = Counted(engine)
    engine.generate([Prompt(prompt(660, 8), parameters=PREFILL)], 1)
    return counted.grown().get("handovers_sent", 0) > 0


def _forget(engine: VllmEngine) -> None:
    """Empties the engine's own cache, once its saves have ended. A reset would cancel them."""

    def is_stored() -> bool:
        engine.generate([Prompt([5], parameters={"holdfast_save": False})], 1)
        put = sum(len(it["keys"]) for it in engine.puts())
        return engine.counters().get("save_blocks_good", 0) >= put

    wait_for("its saves", is_stored, WAIT_S)
    engine.reset()


CASES = [
    Case("vllm-prefill-decode", "vllm", pair),
    Case("vllm-prefill-decode-models", "vllm", other_models),
]
