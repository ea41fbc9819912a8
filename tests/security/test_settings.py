"""The settings of TLS and encryption, and the files and commands that they name."""

import base64
import codecs
import sys

import pytest

from holdfast.local_cluster.security import Authority
from holdfast_datanode.config import load_config
from holdfast_datanode.tls import NodeTls
from holdfast_kvstore.errors import ConfigInvalid, FailedPrecondition
from holdfast_kvstore.security.master_keys import EncryptionSection, load_master_keys

NODE = """data_directory = "state"
members = ["10.0.0.1:7300"]
members_ca_file = "ca.pem"
secret = "file:secret"
listen = "10.0.0.2:7400"
arena_mib = 16
"""
TLS = '[tls]\ncertificate = "node.pem"\nkey = "node.key"\n'
FIRST, SECOND = bytes(range(32)), b"\xff" * 32  # In base64, the second starts with "//".
KEYS = f"# 2026\n{FIRST.hex()}\n\n  {base64.b64encode(SECOND).decode()}"


@pytest.fixture
def load(tmp_path):
    def load(text):
        (tmp_path / "node.toml").write_text(NODE + text)
        return load_config(tmp_path / "node.toml")

    return load


def test_tls_needs_no_insecure_network_and_rules_out_rdma_unless_it_is_trusted(load):
    with pytest.raises(ConfigInvalid, match=r"add \[tls\]"):
        load("")
    assert not load(TLS).offers_rdma
    for asking in ("enabled = true", 'device = "mlx5_0"'):
        with pytest.raises(ConfigInvalid, match="does not encrypt RDMA"):
            load(f"{TLS}[rdma]\n{asking}")
    assert load(f"{TLS}[rdma]\ninsecure_network = true").offers_rdma


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_data_node_checks_its_certificate_at_start_up(load, tmp_path, encoding):
    paths = tmp_path / "node.pem", tmp_path / "node.key"
    authority = Authority(tmp_path / "ca.pem")
    authority.issue(*paths, ["10.0.0.2"])
    for path in (*paths, tmp_path / "ca.pem"):
        path.write_text(path.read_text(), encoding, newline="\r\n")
    assert NodeTls(load(TLS)).expiry_s
    authority.issue(*paths, ["10.0.0.3"])
    with pytest.raises(ConfigInvalid, match=r"node.pem at 10.0.0.2:7400 .*not valid for name"):
        NodeTls(load(TLS))
    Authority(tmp_path / "ca.pem")
    with pytest.raises(ConfigInvalid, match="was not signed by the CA in members_ca_file"):
        NodeTls(load(TLS))


@pytest.mark.parametrize(
    "content",
    [
        KEYS.encode(),
        codecs.BOM_UTF8 + KEYS.replace("\n", "\r\n").encode(),
        KEYS.replace("\n", "\r\n").encode("utf-16"),
    ],
    ids=["plain", "bom", "utf-16"],
)
def test_keys_come_from_a_file_or_a_command(load, tmp_path, content):
    (tmp_path / "keys").write_bytes(content)
    (tmp_path / "show").write_text('#!/bin/sh\ncat "$1"\n')
    (tmp_path / "show").chmod(0o700)
    for source in ('key_file = "keys"', f'key_command = ["./show", "{tmp_path}/keys"]'):
        keys = load_master_keys(load(f"{TLS}[encryption]\n{source}").encryption)
        assert [key.secret for key in keys] == [FIRST, SECOND]


@pytest.mark.parametrize(
    ("content", "complaint"),
    [
        (b"", "holds no key"),
        (b"# hunter2\n", "holds no key"),
        (b"hunter2 is a password", "line 1 of .* is not 32 bytes"),
        (FIRST.hex().encode() + b"\n" + b"hunter2\xff" * 8, "line 2 of .* is not 32 bytes"),
        (b"hunter2" * 10_000, "is larger than"),
        (None, "cannot be read"),
    ],
    ids=range(6),
)
def test_a_wrong_key_file_is_named_but_not_quoted(tmp_path, content, complaint):
    if content is not None:
        (tmp_path / "keys").write_bytes(content)
    with pytest.raises(ConfigInvalid, match=complaint) as raised:
        load_master_keys(EncryptionSection(key_file=tmp_path / "keys"))
    assert str(tmp_path) in str(raised.value) and "hunter2" not in str(raised.value)


def test_a_failing_key_command_is_reported_without_its_output(tmp_path, capfd):
    failing = [sys.executable, "-c", "print('hunter2'); exit('hunter2')"]
    with pytest.raises(FailedPrecondition, match="exited with status 1") as raised:
        load_master_keys(EncryptionSection(key_command=failing))
    assert "hunter2" not in str(raised.value) + "".join(capfd.readouterr())
    with pytest.raises(FailedPrecondition, match="did not finish within 1 s"):
        load_master_keys(EncryptionSection(key_command=["sleep", "60"], key_command_deadline_s=1))
    with pytest.raises(ConfigInvalid, match="cannot be run"):
        load_master_keys(EncryptionSection(key_command=[str(tmp_path / "none")]))


@pytest.mark.parametrize("text", ["", 'key_file = "a"\nkey_command = ["b"]'])
def test_encryption_needs_exactly_one_source_of_keys(load, text):
    with pytest.raises(ConfigInvalid, match="set either"):
        load(f"{TLS}[encryption]\n{text}")
