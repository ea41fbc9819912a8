"""The table of gateways, and what must agree with it."""

import sys
from importlib import import_module

import pytest
import yaml

import holdfast
from holdfast.errors import InvalidArgument
from holdfast.local_cluster.gateway_kinds import GATEWAYS, left_out
from tests.support.client.command_runner import run_with
from tests.support.source_files import ROOT

CHART = ROOT / "ops/helm/holdfast"


def test_the_chart_and_validate_know_every_gateway():
    assert yaml.safe_load((CHART / "files/gateways.yaml").read_text()) == {
        name: {"port": kind.port, "scheme": kind.scheme, "token": kind.token}
        for name, kind in GATEWAYS.items()
    }
    assert set(yaml.safe_load((CHART / "values.yaml").read_text())["gateways"]) == set(GATEWAYS)
    for name in GATEWAYS:
        assert callable(import_module(f"holdfast_gateways.{name}.check").check)


def test_without_extras_all_leaves_gateways_out_and_naming_one_fails(monkeypatch, tmp_path):
    for module in ("kio", "pyarrow"):
        monkeypatch.setitem(sys.modules, module, None)
    served = holdfast.LocalLayout(serve="all").serve
    assert {"grpc", "s3", "console"} <= set(served)
    assert not any(GATEWAYS[name].extra for name in served)
    for name, kind in GATEWAYS.items():
        if kind.extra:
            advice = f"the {name} gateway needs an extra: pip install '.[{kind.extra}]'"
            assert f"{advice} in a checkout" in left_out(["all"])
            with pytest.raises(InvalidArgument, match=f"the {name} gateway needs an extra"):
                holdfast.LocalLayout(serve=["all", name])
            refused = run_with({"XDG_CONFIG_HOME": str(tmp_path)}, "gateway", name, expect=2)
            assert f".[{kind.extra}]" in refused.output
