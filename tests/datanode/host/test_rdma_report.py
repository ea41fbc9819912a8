"""A device that opens is not taken for one that works."""

from __future__ import annotations

import pytest
from structlog.testing import capture_logs

from holdfast_datanode.host.machine_limits import log_rdma_ports


def test_a_named_port_that_is_not_there_is_warned_of() -> None:
    with capture_logs() as said:
        log_rdma_ports([("card0", None), ("card1", "no rights")], "card0:2,card1", "0.0.0.0")
    reasons = {it["device"]: it["why"] for it in said if "device" in it}
    assert "no active port" in reasons["card0"]
    assert reasons["card1"] == "no rights"


@pytest.mark.parametrize(("host", "address"), [("127.0.0.1",) * 2, ("fe80::1%1", "fe80::1")])
def test_an_address_to_listen_at_that_no_port_has_is_warned_of(host: str, address: str) -> None:
    with capture_logs() as said:
        log_rdma_ports([("card0", None)], "", host)
    assert [it["log_level"] for it in said if address in it["why"]] == ["warning"]
