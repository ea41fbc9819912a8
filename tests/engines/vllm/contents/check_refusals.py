"""What Holdfast does not know to be right turns offloading off, with one warning that names it."""

import ast
import dataclasses
from pathlib import Path

import pytest
import vllm
from vllm import config as vllm_config

from holdfast.engines.vllm.model.cache_groups import layer_specs
from holdfast.engines.vllm.model.engine_settings import NOT_CAUSAL
from holdfast.engines.vllm.model.known_settings import ACCOUNTED_FOR, FINGERPRINTED, REFUSED
from holdfast.errors import ConfigInvalid
from tests.engines.vllm.contents.configs import HAS_MANAGERS, RELEASE, Partial, speculative_config
from tests.engines.vllm.contents.scenario import Deployment, Model, Prompt

TWO_RANKS = Deployment((Prompt(40),), ranks=2)


def with_field(instance, class_name, name, value):
    """Makes `instance` one of a subclass with one more field, as a later vLLM might have."""
    field = (name, int, dataclasses.field(default=0, kw_only=True))
    is_frozen = instance.__dataclass_params__.frozen
    kind = dataclasses.make_dataclass(
        class_name, [field], bases=(type(instance),), frozen=is_frozen
    )
    object.__setattr__(instance, "__class__", kind)
    object.__setattr__(instance, name, value)


def unknown_spec_field(value):
    def edit(config, cache):
        for spec in set(layer_specs(cache.kv_cache_groups[0]).values()):
            with_field(spec, type(spec).__name__, "skipped_tokens", value)

    return edit


def unknown_spec(config, cache):
    (spec,) = layer_specs(cache.kv_cache_groups[0]).values()
    with_field(spec, "RingSpec", "unused", 0)


def unknown_setting(value):
    return lambda config, cache: with_field(config.cache_config, "CacheConfig", "drop", value)


def setting(path, value):
    section, _, name = path.rpartition(".")
    return lambda config, _: setattr(getattr(config, section) if section else config, name, value)


def mean_pooling(config, cache):
    config.model_config.pooler_config = Partial(seq_pooling_type="MEAN")
    config.model_config.is_prefix_caching_supported = False


def drafting(method, **more):
    def edit(config, cache):
        config.speculative_config = speculative_config(method, **more)
        config.speculative_config.use_eagle = config.speculative_config.use_eagle_block_drop = bool

    return edit


def non_causal_spec(config, cache):
    object.__setattr__(cache.kv_cache_groups[0].kv_cache_spec, "non_causal", True)


REFUSALS = {
    "skipped_tokens=3": unknown_spec_field(3),
    "cache_config.drop": unknown_setting(1),
    "HrmTextForCausalLM": setting("model_config.architectures", ["HrmTextForCausalLM"]),
    "use_non_causal": setting("attention_config", vllm_config.AttentionConfig(use_non_causal=True)),
    "pooling model": mean_pooling,
    "method dflash": drafting("dflash"),
    "method plugin.Drafter": drafting(None, custom_method="plugin.Drafter"),
    "method plugin.Ngram": drafting("ngram", custom_method="plugin.Ngram"),
    **({"RingSpec": unknown_spec} if HAS_MANAGERS else {"non_causal=True": non_causal_spec}),
    **({} if RELEASE >= (0, 35) else {"eagle drafter": drafting("eagle")}),
}


def warnings_in(caplog):
    return [
        it.getMessage() for it in caplog.records if it.name == "vllm.holdfast" and it.levelno >= 30
    ]


@pytest.mark.parametrize("named", REFUSALS)
def test_the_engine_serves_without_offloading(serve, caplog, named):
    assert serve(Model(), TWO_RANKS, TWO_RANKS, edit=REFUSALS[named]) == [[0], [0]]
    assert [named in each for each in warnings_in(caplog)] == [True, True]


@pytest.mark.parametrize("edit", [unknown_spec_field(0), unknown_setting(0), drafting("ngram")])
def test_what_is_unknown_and_has_its_default_changes_nothing(serve, edit):
    assert serve(Model(), TWO_RANKS, TWO_RANKS, edit=edit) == [[0], [32]]


@pytest.mark.parametrize("name", ["quantization", "kv_cache_dtype"])
def test_a_drafter_with_another_precision_shares_nothing(serve, name):
    values = iter((None, "fp8", "fp8"))

    def edit(config, cache):
        drafting("draft_model", **{name: next(values)})(config, cache)

    assert serve(Model(), *[TWO_RANKS] * 3, edit=edit) == [[0], [0], [32]]


def test_the_operator_can_vouch_for_an_unknown_setting(serve):
    vouched = dataclasses.replace(TWO_RANKS, settings={"harmless_settings": ["cache_config.drop"]})
    assert serve(Model(), vouched, vouched, edit=unknown_setting(1)) == [[0], [32]]


def test_a_store_size_that_the_ranks_do_not_divide_stops_the_engine(serve):
    with pytest.raises(ConfigInvalid, match="store_tp_size is 3, which is not a multiple"):
        serve(Model(), dataclasses.replace(TWO_RANKS, settings={"store_tp_size": 3}))


@pytest.mark.parametrize("section", ACCOUNTED_FOR)
def test_every_setting_of_this_release_is_known(section):
    classes = {name.lower(): kind for name, kind in vars(vllm_config).items()}
    names = {it.name for it in dataclasses.fields(classes[section.replace("_", "")])}
    others = {f"{section}.{it}" for it in names - ACCOUNTED_FOR[section] if it[0] != "_"}
    assert len(names) > 10 and others <= {*FINGERPRINTED, *REFUSED}


def test_every_architecture_that_turns_off_the_prefix_cache_is_refused():
    source = Path(vllm.__file__).parent / "model_executor" / "models" / "config.py"
    body = ast.parse(source.read_text()).body
    classes = [it for it in body if isinstance(it, ast.ClassDef)]
    turn_off = {it.name for it in classes if "enable_prefix_caching = False" in ast.unparse(it)}
    (table,) = (it.value for it in body if ast.unparse(it).startswith("MODELS_CONFIG_MAP:"))
    hooks = zip(table.keys, table.values, strict=True)
    architectures = {name.value for name, hook in hooks if ast.unparse(hook) in turn_off}
    assert architectures and architectures <= set(NOT_CAUSAL)
