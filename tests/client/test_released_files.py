"""The files that a release wrote itself still load. A removed name gets an error that helps."""

import tomllib
from pathlib import Path

import pytest

import holdfast
from holdfast.engines.vllm.settings import VllmSettings
from holdfast_cli.deploy.inventory import read_inventory
from holdfast_datanode.config import load_config as load_data_node
from holdfast_metanode.config import load_config as load_metadata_node

RELEASED = tomllib.loads(Path(__file__).with_name("released_files.toml").read_text())
LOADERS = {
    "context": holdfast.Context.load,
    "datanode": load_data_node,
    "inventory": read_inventory,
    "metanode": load_metadata_node,
}


def loaded(folder, kind, text):
    path = folder / f"{kind}.toml"
    path.write_text(text)
    path.chmod(0o600)
    return LOADERS[kind](path)


@pytest.mark.parametrize(
    ("writer", "kind"), [(writer, kind) for writer, files in RELEASED.items() for kind in files]
)
def test_a_file_that_a_release_wrote_loads(tmp_path, writer, kind):
    text = RELEASED[writer][kind]
    found, written = loaded(tmp_path, kind, text), tomllib.loads(text)
    if kind == "context":
        assert found.address == written["address"]
        assert found.ca_file == (str(tmp_path / "ca.pem") if "ca_file" in written else "")
    elif kind == "datanode":
        assert found.data_directory == Path(written["data_directory"])
    elif kind == "metanode":
        assert found.member.data == Path(written["member"]["data"])


def test_a_context_that_up_has_put_back_keeps_its_ca(tmp_path):
    """When it stopped, `holdfast up` wrote the context that it had replaced with this name."""
    assert loaded(tmp_path, "context", 'authority = "/etc/ca.pem"').ca_file == "/etc/ca.pem"


@pytest.mark.parametrize(
    ("kind", "present", "removed"),
    [
        ("datanode", "members_ca_file", "members_authority"),
        ("metanode", "ca_file", "authority"),
    ],
)
def test_a_removed_name_in_a_file_is_refused_with_the_present_one(tmp_path, kind, present, removed):
    text = RELEASED["0.4.0 init"][kind].replace(f"\n{present} =", f"\n{removed} =")
    with pytest.raises(holdfast.ConfigInvalid, match=f"{removed} is not a .*: write {present}"):
        loaded(tmp_path, kind, text)


@pytest.mark.parametrize(
    ("present", "removed"),
    [("connections_per_node", "lanes"), ("ca_file", "authority"), ("load_policy", "offer")],
)
def test_a_removed_engine_setting_is_refused_with_the_present_one(present, removed):
    with pytest.raises(holdfast.ConfigInvalid, match=f"{removed} is not a .*: write {present}"):
        VllmSettings.of({removed: "1"})
