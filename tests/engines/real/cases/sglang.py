"""SGLang: its cache controller, threads and host pools, on the CPU, have their storage in Holdfast.

Two driver processes: one stores, the other starts with nothing and loads.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from holdfast.local_cluster.waiting import wait_for
from tests.engines.real.bed import Bed, Driven
from tests.engines.real.row import Case, Row
from tests.engines.real.tiny_model import make_model
from tests.engines.real.verdict import Verdict

ENGINE = "sglang"
DRIVER = "sglang_cache"
PAGE_TOKENS = 16
PAGES = 20
WINDOW_PAGES = 2
LAYOUTS = ("layer_first", "page_first", "page_first_direct")
NODES_S = 60.0
DEADLINES = {"lookup_deadline_ms": 2_000, "load_deadline_ms": 2_000, "save_deadline_ms": 2_000}
SLACK_S = 2.0


class Side:
    """One driver process, asked one thing after the other."""

    def __init__(self, bed: Bed, model: str) -> None:
        self._driven: Driven | None = None
        self._bed = bed
        self._model = model

    def open(
        self, name: str, kind: str, layout: str, rank: int = 0, ranks: int = 1, **arguments: Any
    ) -> Any:
        """Caches of one rank; see the driver."""
        asked = {
            "do": "open",
            "name": name,
            "kind": kind,
            "layout": layout,
            "rank": rank,
            "ranks": ranks,
            "model": self._model,
            "arguments": arguments,
            "config": _config(self._bed),
        }
        if self._driven is None:
            self._driven = self._bed.start(ENGINE, DRIVER, asked)
            return self._driven.next_result()
        return self._asked(asked)

    def ask(self, do: str, name: str, **more: Any) -> Any:
        """One request to caches that are open."""
        return self._asked({"do": do, "name": name, **more})

    def times_logged(self, pattern: str) -> int:
        """How often the driver's log matches a regular expression."""
        assert self._driven is not None
        return self._driven.times_said(pattern)

    def _asked(self, request: dict[str, Any]) -> Any:
        assert self._driven is not None
        self._driven.say(request)
        return self._driven.next_result()


def _config(bed: Bed) -> dict[str, Any]:
    backend = {"module_path": "holdfast.engines.sglang", "class_name": "HoldfastStorage"}
    config = {"backend_name": "holdfast", **backend, "interface_v1": 1, "space": "sglang"}
    return {**config, **DEADLINES, "start_wait_ms": 20_000, **bed.reach}


def updates(bed: Bed) -> Iterator[Row]:
    """Weights that are updated in a running engine."""
    model = make_model(bed.directory / "sglang-updated", seed=1, layers=1, hidden=128)
    asked = {"kind": "mha", "layout": "page_first", "model": str(model), "config": _config(bed)}
    verdict = Verdict("sglang_weight_updates")
    verdict.all_equal(bed.drive(ENGINE, "sglang_updates", asked))
    yield verdict.row()


def run(bed: Bed) -> Iterator[Row]:
    """All rows."""
    model = bed.directory / "sglang-model"
    make_model(model, layers=1, hidden=128)
    storing, loading = Side(bed, str(model)), Side(bed, str(model))
    yield _store_fresh_load(storing, loading)
    yield _several_pools(storing, loading)
    yield _hints(storing)
    yield _latents_once(storing, loading)
    yield _drafter_heads(storing, loading)
    yield _settings(storing, loading)
    yield _node_killed(bed, storing, loading)


def _store_fresh_load(storing: Side, loading: Side) -> Row:
    verdict = Verdict("sglang_store_fresh_load_identical")
    kinds = [(kind, layout) for kind in ("mha", "mla") for layout in LAYOUTS]
    hits = 0
    for prompt, (kind, layout) in enumerate(kinds, 100):
        name = f"{kind} {layout}"
        storing.open(name, kind, layout)
        stored = storing.ask("store", name, prompt=prompt, pages=PAGES, seed=name)
        verdict.equal(f"tokens stored, {name}", stored["tokens"], PAGES * PAGE_TOKENS)
        loading.open(name, kind, layout)
        found = loading.ask("fetch", name, prompt=prompt, pages=PAGES + 3)
        verdict.equal(f"pages, {name}", found["pages"], stored["pages"])
        verdict.holds(f"pages differ from one another, {name}", len(set(found["pages"])) == PAGES)
        missing = loading.ask("fetch", name, prompt=prompt + 50, pages=PAGES)
        verdict.equal(f"hits of what nobody stored, {name}", missing["hit"], 0)
        hits += found["hit"]
        told = loading.ask("counters", name)
        verdict.equal(f"pages in SGLang's own metrics, {name}", told["prefetched"], PAGES)
    verdict.hits(hits, len(kinds) * PAGES * PAGE_TOKENS)
    return verdict.row()


def _several_pools(storing: Side, loading: Side) -> Row:
    """A model with a sliding window: a pool whose last pages must be there as well."""
    verdict = Verdict("sglang_hybrid_pools_identical")
    storing.open("hybrid", "hybrid", "page_first")
    stored = storing.ask("store", "hybrid", prompt=200, pages=PAGES, seed="hybrid")
    verdict.equal("tokens stored", stored["tokens"], PAGES * PAGE_TOKENS)
    loading.open("hybrid", "hybrid", "page_first")
    found = loading.ask("fetch", "hybrid", prompt=200, pages=PAGES)
    verdict.hits(found["hit"], PAGES * PAGE_TOKENS)
    verdict.equal("pages", found["pages"], stored["pages"])
    verdict.equal("window", found["window"], stored["window"])
    verdict.equal("pages of the window", found["window_hits"], WINDOW_PAGES)
    shorter = loading.ask("fetch", "hybrid", prompt=200, pages=PAGES - 1)
    verdict.equal("hits where the window is not stored", shorter["hit"], 0)
    return verdict.row()


def _hints(side: Side) -> Row:
    """The hints arrive with the lookup, before any page of the prompt is stored."""
    verdict = Verdict("sglang_retains_and_releases_by_kv_hints")

    def fetch(action: str) -> None:
        named = {"action_id": "a", "action_type": action, "action_version": "1"}
        actions = [{**named, "payload": {"lease_id": "agent"}}]
        envelope = {"protocol_version": "0.1", "message_id": "m", "actions": actions}
        side.ask("fetch", "hybrid", prompt=210, pages=PAGES, hints=envelope)

    def reaches(counter: str, blocks: int) -> None:
        wait_for(counter, lambda: side.ask("counters", "hybrid").get(counter) == blocks, NODES_S)
        verdict.saw(f"{counter} {blocks}")

    fetch("holdfast.retain")
    reaches("retain_blocks_bad", 2 * PAGES)
    side.ask("store", "hybrid", prompt=210, pages=PAGES + 1, seed="with a generated page")
    reaches("retain_blocks_good", PAGES + 1 + WINDOW_PAGES)
    fetch("holdfast.release")
    reaches("release_blocks_good", PAGES + 1 + WINDOW_PAGES)
    return verdict.row()


def _latents_once(storing: Side, loading: Side) -> Row:
    """Two ranks of a model whose KV every rank holds: one stores, both load."""
    verdict = Verdict("sglang_mla_stored_once")
    first = storing.open("latents", "mla", "page_first", rank=0, ranks=2)
    second = loading.open("latents", "mla", "page_first", rank=1, ranks=2)
    verdict.equal("ranks that skip backups", (first["skips_backup"], second["skips_backup"]),
                  (False, True))  # fmt: skip
    loading.ask("store", "latents", prompt=300, pages=PAGES, seed="latents")
    nothing = loading.ask("fetch", "latents", prompt=300, pages=PAGES)
    verdict.equal("hits after the second rank's backup", nothing["hit"], 0)
    stored = storing.ask("store", "latents", prompt=300, pages=PAGES, seed="latents")
    found = loading.ask("fetch", "latents", prompt=300, pages=PAGES)
    verdict.hits(found["hit"], PAGES * PAGE_TOKENS)
    verdict.equal("pages", found["pages"], stored["pages"])
    saves = [
        side.ask("counters", "latents").get("save_blocks_good", 0) for side in (storing, loading)
    ]
    verdict.equal("blocks that each rank stored", saves, [PAGES, 0])
    return verdict.row()


def _drafter_heads(storing: Side, loading: Side) -> Row:
    """The target's KV is replicated, but each rank holds other heads of the drafter's."""
    verdict = Verdict("sglang_each_rank_loads_its_own_drafter_heads")
    stored = []
    for rank in range(2):
        name = f"drafter {rank}"
        for side in (storing, loading):
            side.open(name, "mla with a drafter", "page_first", rank=rank, ranks=2)
        stored.append(storing.ask("store", name, prompt=310, pages=PAGES, seed=name))
    for rank in range(2):
        found = loading.ask("fetch", f"drafter {rank}", prompt=310, pages=PAGES)
        verdict.equal(f"the target's pages on rank {rank}", found["pages"], stored[0]["pages"])
        verdict.equal(
            f"the drafter's pages on rank {rank}", found["window"], stored[rank]["window"]
        )
    return verdict.row()


def _settings(storing: Side, loading: Side) -> Row:
    """Engines share pages only if their settings are known to give the same KV."""
    verdict = Verdict("sglang_offloads_only_what_is_proven")
    looped = {"training_free_loop": '{"start": 0, "end": 1}'}
    storing.open("looped", "mha", "page_first", **looped)
    plain = storing.ask("store", "mha page_first", prompt=320, pages=PAGES, seed="plain")
    other = storing.ask("store", "looped", prompt=320, pages=PAGES, seed="looped")
    engines: list[tuple[str, str, dict[str, Any], list[str]]] = [
        ("tuned", "mha", {"max_running_requests": 7, "log_level": "debug"}, plain["pages"]),
        ("looped", "mha", looped, other["pages"]),
        ("--rotate-keys", "mha", {"rotate_keys": True}, []),
        ("NewerPoolHost", "unknown pool", {}, []),
    ]
    for name, kind, arguments, pages in engines:
        loading.open(name, kind, "page_first", **arguments)
        found = loading.ask("fetch", name, prompt=320, pages=PAGES)
        verdict.equal(f"pages, {name}", found["pages"], pages)
        if not pages:
            stored = loading.ask("store", name, prompt=321, pages=PAGES, seed=name)
            verdict.equal(f"tokens stored, {name}", stored["tokens"], 0)
            warnings = loading.times_logged(f"without the cluster: .*{name}")
            verdict.equal(f"warnings that name {name}", warnings, 1)
    return verdict.row()


def _node_killed(bed: Bed, storing: Side, loading: Side) -> Row:
    verdict = Verdict("sglang_node_killed")
    name, prompts = "mha page_first", range(400, 408)
    stored = {
        prompt: storing.ask("store", name, prompt=prompt, pages=PAGES, seed=str(prompt))
        for prompt in prompts
    }
    victim = bed.cluster.data_nodes[0]
    victim.kill()
    try:
        slowest, hits = 0.0, 0
        for prompt in prompts:
            found = loading.ask("fetch", name, prompt=prompt, pages=PAGES)
            hits += len(found["pages"])
            slowest = max(slowest, found["seconds"])
            wanted = stored[prompt]["pages"][: len(found["pages"])]
            verdict.equal(f"pages of prompt {prompt}", found["pages"], wanted)
        again = storing.ask("store", name, prompt=450, pages=PAGES, seed="450")
        limit_s = sum(DEADLINES.values()) / 1000 + SLACK_S
        verdict.holds(f"no fetch above {limit_s} s", slowest <= limit_s)
        verdict.holds(f"no backup above {limit_s} s", again["seconds"] <= limit_s)
        verdict.holds("some pages are misses", hits < len(prompts) * PAGES)
        verdict.saw(f"{hits} of {len(prompts) * PAGES} pages, slowest fetch {slowest:.2f} s, "
                    f"backup {again['seconds']:.2f} s")  # fmt: skip
    finally:
        victim.start()
        bed.cluster.wait_for_nodes(len(bed.cluster.data_nodes), NODES_S)
    wait_for("a backup that is whole again", lambda: _whole(storing, name), NODES_S)
    found = loading.ask("fetch", name, prompt=460, pages=PAGES)
    verdict.equal("hits once the node is back", found["hit"], PAGES * PAGE_TOKENS)
    for side in (storing, loading):
        verdict.holds("SGLang's threads are alive", side.ask("close", name)["threads_alive"])
    return verdict.row()


def _whole(storing: Side, name: str) -> bool:
    told = storing.ask("store", name, prompt=460, pages=PAGES, seed="460")
    return bool(told["tokens"] == PAGES * PAGE_TOKENS)


CASES = [
    Case("sglang", ENGINE, run),
    Case("sglang-updates", ENGINE, updates),
]
