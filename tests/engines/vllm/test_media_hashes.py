"""How far a request with media can be cached."""

import sys
from types import SimpleNamespace

import pytest

from holdfast.engines.vllm.scheduler.record import Hashing


@pytest.mark.parametrize(("prefix", "hashes"), [("sql-lora:", sys.maxsize), ("uuid:", 1)])
def test_only_the_name_of_its_own_adapter_may_precede_an_items_hash(prefix, hashes):
    item = SimpleNamespace(identifier=prefix + "ab" * 32, mm_position=SimpleNamespace(offset=20))
    lora = SimpleNamespace(lora_name="sql-lora")
    assert Hashing(16).hashes_max(SimpleNamespace(mm_features=[item], lora_request=lora)) == hashes
