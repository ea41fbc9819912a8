"""vLLM's real scheduler and both sides of the connector, around the stand-in model."""

import inspect
import itertools
import time
from collections import deque
from dataclasses import replace
from threading import Event
from types import SimpleNamespace
from unittest import mock

from vllm.distributed.kv_transfer.kv_connector.utils import KVOutputAggregator
from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorRole
from vllm.multimodal.inputs import MultiModalFeatureSpec, PlaceholderRange
from vllm.renderers.base import BaseRenderer
from vllm.sampling_params import SamplingParams
from vllm.utils.hashing import sha256
from vllm.v1.core import kv_cache_utils
from vllm.v1.core.encoder_cache_manager import EncoderCacheManager
from vllm.v1.core.sched.async_scheduler import AsyncScheduler
from vllm.v1.core.sched.scheduler import Scheduler
from vllm.v1.outputs import KVConnectorOutput, ModelRunnerOutput
from vllm.v1.request import Request, RequestStatus

from holdfast.engines.vllm import HoldfastConnector
from holdfast.engines.vllm.worker import worker_setup
from holdfast.engines.vllm.worker.shards import Rank
from tests.engines.vllm.contents.configs import Partial, cache_config, engine_config, for_scheduler
from tests.engines.vllm.contents.model import IMAGE_TOKENS, WRONG, RankCaches, Truth, Work
from tests.engines.vllm.contents.scenario import DRAFT_TOKENS, PREFILL

END_S = 120.0
_TAKES_INDEX = "req_id_to_index" in inspect.signature(ModelRunnerOutput).parameters


class Engine:
    """A context manager. `edit` may change vLLM's two configurations before anything is built."""

    def __init__(self, model, deployment, settings, edit=lambda config, cache: None):
        self._model, self._deployment = model, deployment
        self.config = config = engine_config(model, deployment, settings)
        blocks = config.cache_config.num_gpu_blocks = self._blocks()
        cache = cache_config(model, deployment, blocks)
        edit(config, cache)
        sizes = kv_cache_utils.resolve_kv_cache_block_sizes(for_scheduler(cache), config)
        self._hash_tokens = sizes[1]
        kind = AsyncScheduler if deployment.overlaps_steps else Scheduler
        grammar = Partial(
            accept_tokens=lambda *_, **__: True, should_advance=lambda *_, **__: False
        )
        self.scheduler = kind(config, for_scheduler(cache), grammar, *sizes)
        self.scheduler.max_num_encoder_input_tokens = 4096
        self.scheduler.encoder_cache_manager = EncoderCacheManager(4096)
        self.ranks = [RankCaches(model, deployment, it, blocks) for it in range(deployment.ranks)]
        self.workers = [self._worker(rank, cache) for rank in range(deployment.ranks)]
        handshakes = {
            (0, rank): it.get_handshake_metadata() for rank, it in enumerate(self.workers)
        }
        self.scheduler.connector.set_xfer_handshake_metadata_pp_aware(handshakes)
        self._aggregator = KVOutputAggregator(deployment.ranks)
        self._media_counter = itertools.count(1)
        self._served = {}
        self._passes = 0
        self._held = [[] for _ in self.workers]
        """Of each worker, the results that no output has taken, with the steps that they are of."""
        self.responses = {}
        """The `kv_transfer_params` of each finished request's response."""
        self.wrong = []
        """What forward passes found wrong. vLLM may have discarded their results."""

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for connector in (*self.workers, self.scheduler.connector):
            connector.shutdown()

    def total(self, counter):
        """The sum of one of the connector's counters over both sides."""
        return sum(it._counters.total(counter) for it in (*self.workers, self.scheduler.connector))

    @property
    def preemptions(self):
        return sum(it.request.num_preemptions for it in self._served.values())

    @property
    def computed(self):
        """For each request, the tokens of its prompt that forward passes have computed."""
        return [self._served[name].computed for name in sorted(self._served)]

    def serve(self, after_step=lambda: None):
        """Serves the prompts and checks every output. Returns the tokens that each one loaded."""
        waiting = deque(sorted(enumerate(self._deployment.prompts), key=lambda it: it[1].arrives))
        pending, until = deque(), time.monotonic() + END_S
        while waiting or pending or self.scheduler.has_requests():
            assert time.monotonic() < until, "the engine did not finish its requests"
            is_idle = not (pending or self.scheduler.has_requests())
            if waiting and (is_idle or waiting[0][1].arrives <= self._passes):
                self._add(*waiting.popleft())
                continue
            if busy := self.scheduler.has_requests():
                scheduled = self.scheduler.schedule()
                pending.append((scheduled, self._execute(scheduled)))
                if not scheduled.num_scheduled_tokens:
                    Event().wait(0.0005)  # As vLLM does, so that other threads get the GIL.
            if len(pending) > self._deployment.overlaps_steps or not busy:
                self._deliver(*pending.popleft())
                self._abort_due()
                after_step()
        for each in self._served.values():
            outputs = list(each.request.output_token_ids)
            count = each.prompt.outputs if each.prompt.aborted is None else len(outputs)
            # Only a prefill with recurrent states may leave out its prompt's last token.
            length = each.request.num_prompt_tokens
            assert length == each.prompt.length or each.prompt.parameters == PREFILL
            assert outputs == each.truth.tokens[length:][:count], self.wrong
        return [self._served[name].loaded for name in sorted(self._served)]

    def serve_next(self, *prompts, **changes):
        """Serves other prompts with the cache that the earlier ones have left."""
        self._served.clear()
        self._deployment = replace(self._deployment, prompts=prompts, **changes)
        return self.serve()

    def _blocks(self):
        if not self._deployment.is_tight:
            return 400
        longest = max(it.length + it.outputs for it in self._deployment.prompts) + 2 * DRAFT_TOKENS
        ranks = self._deployment.context_ranks
        groups = self._model.groups
        drafts = sum(DRAFT_TOKENS for it in groups if it.kind == "state" and self._model.lookahead)
        return 2 + drafts + sum(longest // (it.block_tokens * ranks) + 2 for it in groups)

    def _worker(self, rank, cache):
        worker = HoldfastConnector(self.config, KVConnectorRole.WORKER, cache)
        caches = self.ranks[rank]
        found = (caches, Rank(rank, caches.replicas))
        with mock.patch.object(worker_setup, "caches_of", return_value=found):
            worker.register_kv_caches({})
        if self._deployment.lost and rank == self._deployment.ranks - 1:
            memory = worker._worker._memory
            memory.load = self._evicting(memory.load)
        return worker

    def _evicting(self, load):
        def evict_and_load(handle, blocks):
            places = enumerate(blocks.keys, blocks.first_position)
            if keys := [key for place, key in places if place in self._deployment.lost]:
                handle.delete(keys).outcome()
            return load(handle, blocks)

        return evict_and_load

    def _add(self, number, prompt):
        truth = Truth(prompt, self._deployment.image_pixels)
        lookahead = (self._model.lookahead,) if self._model.lookahead else ()
        kv_cache_utils.init_none_hash(sha256)
        hasher = kv_cache_utils.get_request_block_hasher(self._hash_tokens, sha256, *lookahead)
        parameters = {"kv_transfer_params": prompt.parameters}
        request = Request(
            f"request-{number}", truth.tokens[: prompt.length],
            SamplingParams(max_tokens=prompt.outputs, extra_args=parameters), None,
            mm_features=[self._image(*prompt.image)] if prompt.image else None,
            block_hasher=hasher, cache_salt=prompt.salt,
        )  # fmt: skip
        self._served[request.request_id] = SimpleNamespace(
            prompt=prompt, truth=truth, request=request, known=0, preemptions=-1, steps=0, loaded=0,
            has_drafted=False, computed=0,
        )  # fmt: skip
        self.scheduler.add_request(request)

    def _image(self, position, content):
        """vLLM's own renderer decides whether the image is named by a counter."""
        renderer = Partial(config=self.config, model_config=self.config.model_config)
        renderer._validate_mm_uuids = lambda *_: None
        items = Partial(get_all_counts=lambda: {"image": 1})
        prefix = f"renderer0-mm-{next(self._media_counter)}"
        names = BaseRenderer._process_mm_uuids(renderer, {}, items, {}, prefix)
        # With processor options in the request, vLLM hashes the counter's name as well.
        name = sha256(names["image"][0] if names else content).hex()
        place = PlaceholderRange(position, IMAGE_TOKENS)
        return MultiModalFeatureSpec(
            data=None, modality="image", identifier=name, mm_position=place
        )

    def _abort_due(self):
        for name, each in self._served.items():
            if each.prompt.aborted is not None and each.steps > each.prompt.aborted:
                self.scheduler.finish_requests(name, RequestStatus.FINISHED_ABORTED)

    def _execute(self, scheduled):
        """Calls the workers' hooks in the order of vLLM's GPU model runner."""
        metadata = scheduled.kv_connector_metadata
        for load in metadata.step.loads if metadata.step else ():
            each = self._served[load.request]
            count = scheduled.num_scheduled_tokens.get(load.request, 0)
            each.loaded, each.steps = each.request.num_computed_tokens - count, each.steps + 1
        waits = metadata.step is not None and metadata.step.wait
        for worker in self.workers:
            worker.handle_preemptions(metadata)
            worker.bind_connector_metadata(metadata)
            if waits:
                worker.start_load_kv(None)
        for copy, rank in itertools.product(scheduled.kv_cache_block_copies or (), self.ranks):
            rank.copy_block(*copy)
        works = {name: self._work(scheduled, name) for name in scheduled.num_scheduled_tokens}
        sampled = self._forward(works)
        for worker, held in zip(self.workers, self._held, strict=True):
            if not waits:
                worker.start_load_kv(None)
            if not self._model.lookahead:
                worker.wait_for_save()
            held.append((scheduled, _results(worker, scheduled.finished_req_ids)))
            if self._model.lookahead:
                worker.wait_for_save()
            worker.clear_connector_metadata()
        for work, rank in itertools.product(works.values(), self.ranks):
            rank.keep_boundary_states(work)
        return sampled

    def _deliver(self, scheduled, sampled):
        """Gives the scheduler a step's output. With polling, it also has what is known of the next
        step, unless that waits for loads. Only the first worker polls, so that workers differ."""
        outputs = []
        for worker, held in zip(self.workers, self._held, strict=True):
            _, results = held.pop(0) if held and held[0][0] is scheduled else (None, None)
            results = results or KVConnectorOutput()
            steps = [it.kv_connector_metadata.step for it, _ in held]
            polls = self._deployment.polls and worker.supports_transfer_polling
            if polls and worker is self.workers[0] and not any(it and it.wait for it in steps):
                for later in (*(it for _, it in held), _results(worker, set())):
                    _merge(results, later)
                held.clear()
            index = {"req_id_to_index": {name: place for place, name in enumerate(sampled)}}
            outputs.append(
                ModelRunnerOutput(
                    req_ids=list(sampled),
                    **(index if _TAKES_INDEX else {}),
                    sampled_token_ids=[list(tokens) for tokens in sampled.values()],
                    kv_connector_output=results,
                )
            )
        results = self.scheduler.update_from_output(scheduled, self._aggregator.aggregate(outputs))
        for output in (it for each in results.values() for it in each.outputs if it.finished):
            self.responses[output.request_id] = output.kv_transfer_params

    def _forward(self, works):
        """Returns the sampled tokens by request. As in a real layer, all KV is written first."""
        self._passes += bool(works)
        wrong = {name: self._differences(work, of_states=True) for name, work in works.items()}
        for work, rank in itertools.product(works.values(), self.ranks):
            rank.write(work, is_right=True)
        sampled = {}
        for name, work in works.items():
            each = self._served[name]
            wrong[name] += self._differences(work, of_states=False)
            for rank in self.ranks if wrong[name] else ():
                rank.write(work, is_right=False)
            self.wrong += [f"{name} at {work.start}: {where}" for where in wrong[name][:2]]
            tokens = each.truth.tokens[each.known : work.known_after]
            sampled[name] = [WRONG] * len(tokens) if wrong[name] else tokens
            each.known, each.steps = work.known_after, each.steps + 1
            if tokens and self._model.lookahead and not self._deployment.overlaps_steps:
                each.request.spec_token_ids = [WRONG] * DRAFT_TOKENS
        return sampled

    def _differences(self, work, *, of_states):
        return [it for rank in self.ranks for it in rank.differences(work, of_states=of_states)]

    def _work(self, scheduled, name):
        each, count = self._served[name], scheduled.num_scheduled_tokens[name]
        if each.preemptions != each.request.num_preemptions:
            each.preemptions, each.known = each.request.num_preemptions, each.request.num_tokens
            each.has_drafted = False
        # The scheduler counts the drafts of a step in flight as accepted.
        start = min(each.request.num_computed_tokens - count, each.known - 1)
        drafts = len(scheduled.scheduled_spec_decode_tokens.get(name, ()))
        each.computed += max(0, min(start + count, each.prompt.length) - start)
        accepted = start + count - start % (drafts + 1)
        tables = self.scheduler.kv_cache_manager.get_block_ids(name)
        follows_drafts, each.has_drafted = each.has_drafted, each.has_drafted or drafts > 0
        first = getattr(each.request, "replay_start", 0)
        span = max(it.span * (it.kind == "replay") for it in self._model.groups)
        return Work(
            each.truth, tables, start, start + count, accepted, max(each.known, accepted + 1),
            drafts, follows_drafts, range(first, first + span if first else 0),
        )  # fmt: skip


def _results(worker, finished):
    results = worker.get_transfer_results(finished)
    return KVConnectorOutput(
        finished_recving=results.finished_recving,
        failed_recving=results.failed_recving,
        invalid_block_ids=worker.get_block_ids_with_load_errors(),
        kv_connector_worker_meta=worker.build_connector_worker_meta(),
    )


def _merge(results, later):
    results.finished_recving = (results.finished_recving or set()) | later.finished_recving
    results.failed_recving |= later.failed_recving
    results.invalid_block_ids |= later.invalid_block_ids
    first, second = results.kv_connector_worker_meta, later.kv_connector_worker_meta
    results.kv_connector_worker_meta = first.aggregate(second) if first else second
