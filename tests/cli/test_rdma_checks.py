"""What `holdfast doctor` says of RDMA, from devices as the kernel shows them."""

from __future__ import annotations

from pathlib import Path

import pytest

from holdfast_cli.checks import Finding, Level, check_rdma

ADDRESS = "0000:0000:0000:0000:0000:ffff:0a08:0001"
NO_ADDRESS = ":".join(["0000"] * 8)


def make_device(root: Path, state: str = "4: ACTIVE", gid: str = ADDRESS) -> Path:
    """A card with one Ethernet port."""
    port = root / "sys/class/infiniband/mlx5_0/ports/1"
    (port / "gid_attrs/types").mkdir(parents=True)
    (port / "gids").mkdir()
    (port / "state").write_text(f"{state}\n")
    (port / "link_layer").write_text("Ethernet\n")
    (port / "gid_attrs/types/0").write_text("RoCE v2\n")
    (port / "gids/0").write_text(f"{gid}\n")
    return port


def first(root: Path) -> Finding:
    return check_rdma(root)[0]


def test_a_machine_without_a_device_needs_nothing(tmp_path: Path) -> None:
    (found,) = check_rdma(tmp_path)
    assert found.level is Level.NOTE
    assert "nothing to do" in found.advice


def test_an_active_port_with_an_address_is_fine(tmp_path: Path) -> None:
    make_device(tmp_path)
    assert first(tmp_path) == Finding(
        "RDMA", Level.FINE, "mlx5_0, port 1: ACTIVE; mlx5_0:1:0 is 10.8.0.1"
    )


def test_a_port_that_is_down_or_has_no_address_is_told_apart(tmp_path: Path) -> None:
    make_device(tmp_path / "down", state="1: DOWN")
    assert "check the cable" in first(tmp_path / "down").advice
    make_device(tmp_path / "bare", gid=NO_ADDRESS)
    assert "ip address add" in first(tmp_path / "bare").advice
    make_device(tmp_path / "link", gid="fe80::1")
    assert "ip address add" in first(tmp_path / "link").advice


def test_infiniband_needs_no_address(tmp_path: Path) -> None:
    port = make_device(tmp_path, gid=NO_ADDRESS)
    (port / "link_layer").write_text("InfiniBand\n")
    assert first(tmp_path).level is Level.FINE


def test_what_this_user_may_not_open_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_device(tmp_path)
    (tmp_path / "dev/infiniband").mkdir(parents=True)
    (tmp_path / "dev/infiniband/uverbs0").touch()
    assert not [one for one in check_rdma(tmp_path) if "uverbs0" in one.found]
    monkeypatch.setattr("os.access", lambda *_: False)  # root may open everything
    assert [one for one in check_rdma(tmp_path) if "uverbs0 may not be opened" in one.found]


def test_a_device_that_is_listed_and_cannot_be_opened_is_not_fine(tmp_path: Path) -> None:
    device = make_device(tmp_path).parents[1]
    device.rename(device.with_name("absent0"))
    assert "--device /dev/infiniband" in check_rdma(tmp_path)[1].advice
    (tmp_path / "dev/infiniband").mkdir(parents=True)
    (tmp_path / "dev/infiniband/uverbs0").touch()
    assert "absent0 cannot be opened" in check_rdma(tmp_path)[1].found
