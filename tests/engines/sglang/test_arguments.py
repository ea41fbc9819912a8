"""SGLang's settings are sorted by their effect on KV."""

from __future__ import annotations

from typing import Any

import pytest

from holdfast.engines.sglang.arguments import FINGERPRINTED, REFUSED, unproven_settings
from holdfast.engines.sglang.engine import Engine
from holdfast.engines.sglang.known_arguments import KNOWN

HARMLESS = {
    "tp_size": 8,
    "port": 1234,
    "cp_strategy": "zigzag",
    "mm_process_config": {"image": {"max_pixels": 1024}},
    "speculative_algorithm": "eagle3",
    "model_loader_extra_config": '{"enable_multithread_load": true}',
    "_max_running_requests_explicitly_set": True,
}


def test_no_argument_is_in_two_lists() -> None:
    assert len(KNOWN | FINGERPRINTED | set(REFUSED)) == sum(
        map(len, (KNOWN, FINGERPRINTED, REFUSED))
    )


def test_harmless_settings_keep_offloading_and_the_names_of_spaces() -> None:
    assert unproven_settings(HARMLESS, {"tp_rank": 1, "dp_rank": 2}) == []
    engine = Engine({}, arguments=HARMLESS, environment={"SGLANG_LOG_MS": "1"})
    assert engine.fields == Engine({}).fields
    assert engine.fields.keys() == {"engine_settings"}


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ({"enable_precise_embedding_interpolation": True}, {}),
        (
            {"speculative_draft_kv_cache_dtype": "fp8_e4m3"},
            {"speculative_draft_kv_cache_dtype": "e"},
        ),
        ({"cp_kv_layout": "sharded", "cp_strategy": "zigzag"}, {"cp_kv_layout": "sharded"}),
        ({"model_loader_extra_config": '{"presharded_path": "secret"}'}, {}),
    ],
)
def test_arguments_that_change_kv_change_the_fingerprint(
    one: dict[str, Any], other: dict[str, Any]
) -> None:
    fields = Engine({}, arguments=one).fields
    assert fields != Engine({}, arguments=other).fields
    assert "secret" not in str(fields)
    assert unproven_settings(one, {}) == []


@pytest.mark.parametrize(
    ("arguments", "storage", "named"),
    [
        ({"rotate_keys": True}, {}, "--rotate-keys"),
        ({"dllm_algorithm": "LowConfidence"}, {}, "--dllm-algorithm"),
        ({"speculative_algorithm": "MINE"}, {}, "--speculative-algorithm MINE"),
        ({}, {"expert_rank": 1}, "expert_rank"),
    ],
)
def test_an_unproven_setting_is_named(
    arguments: dict[str, Any], storage: dict[str, Any], named: str
) -> None:
    (reason,) = unproven_settings({**HARMLESS, **arguments}, storage)
    assert named in reason


def test_an_operator_can_vouch_for_unknown_settings_but_not_for_refused_ones():
    harmless = ("--rotate-keys", "expert_rank", "--dllm-algorithm")
    assert unproven_settings({"rotate_keys": True}, {"expert_rank": 1}, harmless) == []
    assert len(unproven_settings({"dllm_algorithm": "LowConfidence"}, {}, harmless)) == 1
