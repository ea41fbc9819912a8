"""A setting works under its standard name and its older one, but not under both."""

import pytest
from typer.testing import CliRunner

import holdfast
from holdfast.engines.vllm.settings import VllmSettings
from holdfast_cli.app import app
from holdfast_datanode.config import load_config as load_data_node
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_metanode.config import load_config as load_metadata_node

DATA_NODE = 'data_directory = "d"\nmembers = ["127.0.0.1:1"]\nsecret = "env:S"\narena_mib = 16\n'
METADATA_NODE = (
    '[member]\nid = 1\ndata = "d"\n[cluster]\nsecret = "env:S"\njoin = ["127.0.0.1:1"]\n'
    '[tls]\ncertificate = "c"\nkey = "k"\n'
)


@pytest.mark.parametrize(
    ("load", "start", "new", "old", "value"),
    [
        (load_data_node, DATA_NODE, "members_ca_file", "members_authority", '"ca.pem"'),
        (
            load_data_node,
            DATA_NODE,
            "workers.orphan_gc_after_s",
            "workers.leftover_after_s",
            '"1h"',
        ),
        (
            load_data_node,
            DATA_NODE,
            "workers.durable_orphan_gc_after_s",
            "workers.torn_after_s",
            7200,
        ),
        (load_metadata_node, METADATA_NODE, "ca_file", "authority", '"ca.pem"'),
        (holdfast.Context.load, "", "ca_file", "authority", '"ca.pem"'),
    ],
)
def test_keys_of_files(tmp_path, load, start, new, old, value):
    def read(*names):
        path = tmp_path / "config.toml"
        path.write_text(start + "".join(f"{name} = {value}\n" for name in names))
        path.chmod(0o600)
        return load(path)

    assert read(new) == read(old)
    with pytest.raises(holdfast.ConfigInvalid, match="two names for the same setting"):
        read(new, old)


@pytest.mark.parametrize(
    ("new", "old", "value"),
    [
        ("connections_per_node", "lanes", 3),
        ("ca_file", "authority", "ca.pem"),
        ("load_policy", "offer", "always"),
    ],
)
def test_engine_settings(new, old, value):
    assert VllmSettings.of({new: value}) == VllmSettings.of({old: value}) != VllmSettings.of({})
    with pytest.raises(holdfast.ConfigInvalid, match=f"{new} and {old} are two names"):
        VllmSettings.of({new: value, old: value})


def test_arguments(tmp_path):
    assert holdfast.Tls(ca_file=tmp_path) == holdfast.Tls(authority=tmp_path)
    with pytest.raises(holdfast.ConfigInvalid, match="two names"):
        holdfast.Tls(tmp_path, ca_file=tmp_path)
    with pytest.raises(holdfast.InvalidArgument, match="connections_per_node is 17"):
        holdfast.connect("127.0.0.1:1", tenant="t", key="k", connections_per_node=17)
    with pytest.raises(holdfast.InvalidArgument, match="two names"):
        holdfast.connect("127.0.0.1:1", tenant="t", key="k", connections_per_node=2, lanes=2)


@pytest.mark.parametrize(
    "words",
    ["--ca-cert a status --authority=b", "bench kv --lanes 1 --connections-per-node 2"],
)
def test_an_option_under_both_names_is_refused(words):
    ended = CliRunner().invoke(app, words.split())
    assert ended.exit_code == 2
    assert "two names" in ended.output


@pytest.mark.process
def test_results_and_the_admin_client():
    assert holdfast.Survival is holdfast.FaultTolerance
    assert Redundancy.parse("ec:2+1").is_erasure_coded
    assert Redundancy.parse("ec:2+1").is_cut
    with holdfast.local() as local, local.connect(connections_per_node=1) as cluster:
        space = cluster.space("a", block_bytes=4096, create=True)
        assert space.fault_tolerance.is_whole
        assert space.survival is space.fault_tolerance
        assert cluster.stats()["rdma_requests"] == cluster.stats()["remote_requests"]
        assert cluster.describe_space("a").block_bytes == 4096
        with holdfast.AdminClient(local.address, f"file:{local.secret_path}") as admin:
            assert [info.name for info in admin.list_spaces(local.tenant)] == ["a"]
