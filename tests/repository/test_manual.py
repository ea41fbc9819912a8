"""The manual and the messages agree with the code, and never send pip to an index for Holdfast."""

import re

import holdfast
from holdfast.local_cluster.gateway_kinds import GATEWAYS
from holdfast_datanode.config import DataNodeConfig
from holdfast_metanode.config import MemberSection
from ops.docs.hooks import documented_names
from tests.support.source_files import ROOT, files_with_suffix

BY_NAME = re.compile(r"""holdfast\[[\w{…]|pip3? install (?:-\S+ )*['"]?holdfast(?![\w./*-])""")


def test_nothing_advises_installing_holdfast_by_name() -> None:
    """That name on a package index is not this project."""
    for advice in ("pip install 'holdfast[all]'", "pip install -U holdfast", "holdfast[{extra}]"):
        assert BY_NAME.search(advice)
    for advice in ("pip install '.[all]'", "pip install holdfast-*.whl", "[bold]holdfast[/]"):
        assert not BY_NAME.search(advice)
    found = [
        f"{path}: {line.strip()}"
        for path in files_with_suffix(".md", ".py", ".rs", ".sh", ".js", ".yaml", ".txt")
        if path.parts[0] != "tests"
        for line in (ROOT / path).read_text().splitlines()
        if BY_NAME.search(line)
    ]
    assert found == []


def test_the_table_of_ports_has_every_daemon_with_its_default() -> None:
    page = (ROOT / "docs/reference/ports.md").read_text()
    listed = {
        name: int(port) for port, name in re.findall(r"^\| (\d+) \| `(.+?)`", page, re.MULTILINE)
    }
    nodes = {"metanode": MemberSection, "datanode": DataNodeConfig}
    defaults = {name: config.model_fields["listen"].default for name, config in nodes.items()}
    assert listed == {
        **{name: int(address.split(":")[1]) for name, address in defaults.items()},
        **{f"gateway {name}": kind.port for name, kind in GATEWAYS.items()},
    }


def test_the_api_reference_has_every_exported_name_once_except_those_for_gateways() -> None:
    sections = documented_names()
    assert all(sections.values())
    documented = [name for names in sections.values() for name in names]
    stub = (ROOT / "client/holdfast/__init__.pyi").read_text()
    for_gateways = re.findall(r" as (\w+)", stub.partition("These exist for the gateways")[2])
    assert sorted(documented + for_gateways) == sorted(holdfast.__all__)
    assert {"Entry", "Upload"} <= set(documented)
    assert {"FileStat", "ObjectInfo", "ObjectUploads", "Posix"} <= set(for_gateways)
