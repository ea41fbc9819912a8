"""Configuration, secret and PEM files as people write them, for both daemons and the client."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import pytest

import holdfast
from holdfast._context import Context
from holdfast_cli.exit_codes import ExitCode
from holdfast_datanode import load_config as load_data_node
from holdfast_metanode.config import load_config as load_metadata_node
from holdfast_metanode.raft.channels import TlsFiles
from tests.chaos.certificate import write_self_signed
from tests.support.metanode.member_processes import Members
from tests.support.patience import PATIENT
from tests.support.processes import run_command

DATA_NODE = """data_directory = "state"
members = ["127.0.0.1:7300"]
secret = "file:secret"
arena_mib = 32
"""
METADATA_NODE = """[member]
id = 1
data = "state"
[cluster]
secret = "file:secret"
initial_members = [{id = 1, address = "127.0.0.1:7300"}]
"""
TLS = '[tls]\ncertificate = "{}"\nkey = "{}"\nca_file = "{}"\n'
READERS: dict[str, tuple[str, Callable[[Path], Path]]] = {
    "data node": (DATA_NODE, lambda path: load_data_node(path).data_directory),
    "metadata node": (METADATA_NODE, lambda path: load_metadata_node(path).member.data),
    "context": ('ca_file = "state"\n', lambda path: Path(Context.load(path).ca_file)),
}
"""A file that names the path `state`, and a function that returns what was read for that path."""
every_reader = pytest.mark.parametrize(("text", "read"), READERS.values(), ids=READERS)


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A private file in `etc`, while the working directory and the home directory are others."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "user"))
    path = tmp_path / "etc" / "config.toml"
    path.parent.mkdir()
    path.touch(0o600)
    (path.parent / "secret").write_text("s" * 32)
    for name in ("ours", "other"):
        write_self_signed(["127.0.0.1"], path.parent / f"{name}.pem", path.parent / f"{name}.key")
    return path


@every_reader
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_paths_start_at_the_file_in_every_encoding(
    config: Path, text: str, read: Callable[[Path], Path], encoding: str
) -> None:
    config.write_text(f"# Zo\u00eb\n{text}", encoding, newline="\r\n")
    assert read(config) == config.parent / "state"
    config.write_text(text.replace('"state"', '"~/state"'), encoding)
    assert read(config) == Path.home() / "state"


@every_reader
def test_another_encoding_is_named_with_its_line(
    config: Path, text: str, read: Callable[[Path], Path]
) -> None:
    config.write_text(f"\n# Zo\u00eb\n{text}", "latin-1")
    with pytest.raises(holdfast.ConfigInvalid, match=r"config.toml is not UTF-8 \(at line 2\)"):
        read(config)


def test_log_levels_in_any_case_and_values_with_units(config: Path) -> None:
    more = '[log]\nlevel = "INFO"\n[workers]\nmove_mib_per_s = "1GiB/s"\nscrub_within_s = "7d"\n'
    config.write_text(DATA_NODE.replace("32", '"4GiB"') + more)
    node = load_data_node(config)
    assert (node.log.level, node.arena_mib) == ("info", 4096)
    assert (node.workers.move_mib_per_s, node.workers.scrub_within_s) == (1024, 604_800)
    config.write_text(f'log_level = "WARN"\n{METADATA_NODE}[nodes]\nout_after_ms = "5m"\n')
    member = load_metadata_node(config)
    assert (member.log_level, member.nodes.out_after_ms) == ("warning", 300_000)
    config.write_text(DATA_NODE.replace("32", '"1h"'))
    with pytest.raises(holdfast.ConfigInvalid, match="arena_mib: '1h' is not a size"):
        load_data_node(config)


@pytest.mark.parametrize(
    ("reader", "written", "former", "marker"),
    [
        ("metadata node", "state", "state", "member.json"),
        ("data node", "~/state", "etc/~/state", "identity.json"),
    ],
)
def test_data_at_the_former_location_is_not_abandoned(
    config: Path, reader: str, written: str, former: str, marker: str
) -> None:
    text, read = READERS[reader]
    config.write_text(text.replace('"state"', f'"{written}"'))
    meant, old = read(config), Path(former).absolute()
    old.mkdir(parents=True)
    assert read(config) == meant, "a directory without data does not count"
    (old / marker).touch()
    for _ in ("only there", "at both"):
        with pytest.raises(holdfast.ConfigInvalid, match=f"means {meant}, but .* data at {old},"):
            read(config)
        shutil.copytree(old, meant, dirs_exist_ok=True)


def test_flash_at_the_former_location_is_not_abandoned(config: Path) -> None:
    config.write_text(DATA_NODE + '[flash]\npath = "~/flash"\nsize_mib = 64\n')
    (config.parent / "~").mkdir()
    (config.parent / "~/flash").touch()
    with pytest.raises(holdfast.ConfigInvalid, match=r"user/flash, but .* data at .*etc/~/flash"):
        load_data_node(config)


@pytest.mark.parametrize(
    ("files", "complaint"),
    [
        (("none.pem", "ours.key", "ours.pem"), "tls.certificate .*none.pem cannot be read"),
        (("ours.key", "ours.key", "ours.pem"), "ours.key is not a PEM certificate: .* private key"),
        (("ours.pem", "ours.pem", "ours.pem"), "tls.key .*ours.pem is not a PEM private key"),
        (("ours.pem", "other.key", "ours.pem"), "other.key does not match .*ours.pem"),
        (("ours.pem", "ours.key", "secret"), "tls.ca_file .*secret is not a PEM certificate"),
        (("ours.pem", "ours.key", "other.pem"), "ours.pem was not signed by .*other.pem"),
    ],
)
def test_a_wrong_pem_file_is_named(config: Path, files: tuple[str, ...], complaint: str) -> None:
    config.write_text(METADATA_NODE + TLS.format(*files))
    section = load_metadata_node(config).tls
    assert section is not None
    with pytest.raises(holdfast.ConfigInvalid, match=complaint):
        TlsFiles.read(section)


def test_a_client_checks_its_pem_files(config: Path) -> None:
    ours, key = config.parent / "ours.pem", config.parent / "other.key"
    with pytest.raises(holdfast.ConfigInvalid, match=r"other\.key is not a PEM certificate"):
        holdfast.Tls(key).credentials()
    with pytest.raises(holdfast.ConfigInvalid, match=r"other\.key does not match"):
        holdfast.Tls(ours, ours, key).credentials()


def refusal(daemon: str, config: Path, text: str) -> str:
    config.write_text(text)
    return run_command(os.environ, daemon, "--config", str(config), status=ExitCode.USAGE)


@pytest.mark.process
def test_daemons_exit_with_status_2_before_they_create_anything(config: Path) -> None:
    text = METADATA_NODE + TLS.format("none.pem", "ours.key", "ours.pem")
    (line,) = refusal("metanode", config, text).splitlines()
    assert "none.pem" in line
    (line,) = refusal("datanode", config, f'{DATA_NODE}members_ca_file = "ours.key"').splitlines()
    assert "ours.key" in line
    assert not (config.parent / "state").exists()


@pytest.mark.process
def test_the_ca_of_another_cluster_is_named(config: Path, tmp_path: Path) -> None:
    etc = config.parent
    files = TLS.format(etc / "ours.pem", etc / "ours.key", etc / "ours.pem").removeprefix("[tls]\n")
    with Members(tmp_path, 1, tls=files) as members:
        address = members.members[0].address
        text = DATA_NODE.replace("127.0.0.1:7300", address) + 'members_ca_file = "other.pem"'
        assert "other.pem is not the CA" in refusal("datanode", config, text)
        options = ("--address", address, "--ca-cert", str(etc / "other.pem"), "--deadline", "1m")
        secret = ("--secret", f"file:{tmp_path / 'secret'}")
        said = run_command(os.environ, "status", *options, *secret, status=ExitCode.USAGE)
        assert "other.pem did not sign" in said
        tls = holdfast.Tls(etc / "other.pem")
        with (
            holdfast.connect(address, tenant="a", key="b", tls=tls, timeouts=PATIENT) as cluster,
            pytest.raises(holdfast.Unavailable, match=r"other\.pem did not sign"),
        ):
            cluster.spaces()


@pytest.mark.full
@pytest.mark.process
def test_a_cluster_in_a_non_ascii_directory_under_an_ascii_locale() -> None:
    script = """import holdfast, sys
with holdfast.local(arena_mib=16, flash_mib=64, directory=sys.argv[1]) as local:
    print(len(local.admin.list_nodes().nodes))"""
    ascii_only = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    # The path is short enough for the data node's socket to lie in it.
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, "-c", script, os.fsdecode(f"{folder}/Zo\u00eb".encode())]
        done = subprocess.run(
            command, env=os.environ | ascii_only, capture_output=True, timeout=120
        )
    assert done.stdout == b"1\n", done.stderr.decode(errors="replace")


def test_overlong_text_is_an_invalid_argument(local: holdfast.LocalCluster) -> None:
    long = "\u00e9" * 100_000
    with local.connect(timeouts=PATIENT) as cluster:
        calls: list[Callable[[], object]] = [
            lambda: cluster.space(long),
            lambda: cluster.delete_space(long),
            lambda: cluster.space("long", block_bytes=1, create=True, redundancy=long),
            lambda: cluster.space("long", block_bytes=1, create=True, storage_class=long),
            lambda: cluster.space("long", block_bytes=1, create=True, fingerprint=long),
            lambda: local.admin.create_tenant(long),
            lambda: local.admin.rotate_key(long),
        ]
        for call in calls:
            with pytest.raises(holdfast.InvalidArgument) as raised:
                call()
            assert len(raised.value.message) < 4000
