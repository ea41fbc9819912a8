"""The configuration is checked once, and each complaint names its field."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from holdfast_kvstore.errors import ConfigInvalid
from holdfast_metanode.config import load_config, parse_config

TLS = {"certificate": "/c", "key": "/k", "ca_file": "/a"}


def values(**cluster: Any) -> dict[str, Any]:
    return {
        "member": {"id": 1, "data": "/var/lib/holdfast"},
        "cluster": {
            "secret": "file:/etc/holdfast/secret",
            "initial_members": [{"id": 1, "address": "127.0.0.1:7400"}],
        }
        | cluster,
    }


def test_defaults() -> None:
    config = parse_config(values(), "test")
    assert config.cluster.group_count == 400
    assert config.nodes.down_after_ms == 3_000
    assert config.raft.tick_ms * config.raft.election_ticks == 1_000


def test_a_member_that_listens_everywhere_says_where_it_is_reached() -> None:
    member = {"id": 1, "data": "/d", "listen": "0.0.0.0:7300"}
    config = parse_config(values() | {"member": member, "tls": TLS}, "test")
    assert config.reached_at == "127.0.0.1:7400", "its own address among the founding members"
    member["advertise"] = "10.0.0.1:7300"
    config = parse_config(values() | {"member": member, "tls": TLS}, "test")
    assert config.reached_at == "10.0.0.1:7300"


@pytest.mark.parametrize(
    ("changed", "complaint"),
    [
        ({"member": {"id": 0, "data": "/d"}}, "member.id is 0, it must be at least 1"),
        ({"member": {"id": 2, "data": "/d"}}, "not among the initial_members"),
        ({"member": {"id": 1, "data": "/d", "listen": "0.0.0.0:1"}}, "requires \\[tls\\]"),
        *(
            (
                values(initial_members=[], join=["10.0.0.2:7300"])
                | {"member": {"id": 1, "data": "/d"} | addresses, "tls": TLS},
                "set member.advertise to",
            )
            for addresses in (
                {"listen": "0.0.0.0:7300"},
                {"listen": "[::]:7300"},
                {"advertise": "0.0.0.0:7300"},
            )
        ),
        (
            {"member": {"id": 1, "data": "/d", "listen": "nonsense"}},
            "member.listen is 'nonsense', it must be of the form host:port",
        ),
        (
            {"member": {"id": 1, "data": "/d", "advertise": "10.0.0.1:73000"}},
            "member.advertise: '10.0.0.1:73000' has port 73000, it must be at most 65535",
        ),
        (
            {"member": {"id": 1, "data": "/d", "advertise": "10.0.0.1:0"}},
            "member.advertise: '10.0.0.1:0' needs a port other than 0",
        ),
        (
            values(initial_members=[{"id": 1, "address": "a:65536"}]),
            "initial_members.0.address: 'a:65536' has port 65536",
        ),
        ({"colour": "red"}, "colour is not a known setting"),
        ({"metrics": {"listen": "0.0.0.0:9401"}}, "set metrics.insecure_network = true"),
        ({"raft": {"tick_ms": 1}}, "raft.tick_ms is 1, it must be at least 5"),
        ({"raft": {"heartbeat_ticks": 20}}, "heartbeat_ticks must be less"),
        ({"nodes": {"down_after_ms": 100}}, "must hold"),
        (values(initial_members=[]), "either initial_members"),
        (
            values(initial_members=[{"id": n, "address": "a:1"} for n in (1, 2)]),
            "must have 1, 3 or 5",
        ),
        (values(initial_members=[{"id": 1, "address": "a:1"}] * 3), "twice"),
    ],
)
def test_complaints_name_the_field(changed: dict[str, Any], complaint: str) -> None:
    with pytest.raises(ConfigInvalid, match=complaint):
        parse_config(values() | changed, "test")
    with pytest.raises(ConfigInvalid) as caught:
        parse_config(values() | changed, "test")
    assert "Value error" not in caught.value.message


def test_files_that_cannot_be_read(tmp_path: Path) -> None:
    with pytest.raises(ConfigInvalid, match="cannot be read"):
        load_config(tmp_path / "absent.toml")
    broken = tmp_path / "broken.toml"
    broken.write_text("[member")
    with pytest.raises(ConfigInvalid, match="is not TOML"):
        load_config(broken)


@pytest.mark.parametrize("endless", ["/dev/zero", "/dev/urandom"])
def test_what_may_never_end_is_not_read(endless: str) -> None:
    with pytest.raises(ConfigInvalid, match="not a regular file"):
        load_config(Path(endless))


@pytest.mark.parametrize(
    ("given", "meant"),
    [("file:secret", "file:{}/secret"), ("file:/a/b", "file:/a/b"), ("env:NAME", "env:NAME")],
)
def test_the_file_of_the_secret_lies_beside_the_configuration(
    tmp_path: Path, given: str, meant: str
) -> None:
    path = tmp_path / "member.toml"
    path.write_text(
        f'[member]\nid = 1\ndata = "/d"\n[cluster]\njoin = ["127.0.0.1:7300"]\nsecret = "{given}"\n'
    )
    assert load_config(path).cluster.secret == meant.format(tmp_path)
