"""What runs in a guest: makes its RDMA device, then runs scenarios or serves a cluster.

    python3 -m ops.soft_roce.guest_side FOLDER

The host hands over the guest's part on the kernel's command line, as RIG_PART and RIG_LIMIT_S.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import traceback
from pathlib import Path

from ops.soft_roce.device import PING_BYTES, TRAFFIC_CLASS, RdmaDevice, make_rxe
from ops.soft_roce.exchange import Exchange
from ops.soft_roce.here import makers_here
from ops.soft_roce.scenarios import Handed, Makers, Scenario, choose, find_scenarios, run_scenario

PLACES = {
    "alone": [("rxe0", "veth", "10.8.0.1")],
    "cluster": [("rxe0", "eth0", "10.8.0.1"), ("rxe1", "eth1", "10.9.0.1")],
    "client": [("rxe0", "eth0", "10.8.0.2"), ("rxe1", "eth1", "10.9.0.2")],
}
"""The devices of each part: name, interface and address."""


def main() -> None:
    """Plays the part that this guest was given."""
    exchange = Exchange(Path(sys.argv[1]))
    part = os.environ["RIG_PART"]
    if part == "cluster":
        try:
            serve(exchange, make_devices(part), float(os.environ["RIG_LIMIT_S"]))
        except Exception:
            exchange.publish(traceback.format_exc())
            raise
    else:
        run_ordered(exchange, make_devices(part)[0])


def make_devices(part: str) -> list[RdmaDevice]:
    """Those of this guest; scenarios are handed the first."""
    return [make_rxe(*place) for place in PLACES[part]]


def serve(exchange: Exchange, devices: list[RdmaDevice], limit_s: float) -> None:
    """A cluster for the other guest, and an answer to its rping, until that has ended."""
    device, rails = devices[0], [further.address for further in devices[1:]]
    answer = ("rping", "-s", "-P", "-a", device.address, "-S", str(PING_BYTES))
    answering = subprocess.Popen(answer)
    try:
        exchange.publish_peer(device.address)
        with contextlib.ExitStack() as stack:
            if any("remote_cluster" in scenario.needs for scenario in ordered(exchange)):
                from ops.soft_roce.cluster import serving_cluster  # slow: it brings `holdfast`

                cluster = stack.enter_context(
                    serving_cluster(
                        device.address, exchange.logs, rails, traffic_class=TRAFFIC_CLASS
                    )
                )
                exchange.publish(cluster.access)
            exchange.wait_until_finished(limit_s)
    finally:
        answering.kill()
        answering.wait()


def ordered(exchange: Exchange) -> list[Scenario]:
    """What the host wants to be run."""
    return choose(find_scenarios(), exchange.ordered(), None)


def run_ordered(exchange: Exchange, device: RdmaDevice) -> None:
    """The scenarios that the host names, one after another."""

    makers: Makers = {
        **makers_here(device, exchange.logs),
        "peer": lambda: contextlib.nullcontext(exchange.peer()),
        "remote_cluster": lambda: contextlib.nullcontext(exchange.other_cluster()),
    }
    with Handed(makers) as handed:
        for scenario in ordered(exchange):
            print(f"rig: {scenario.name}", flush=True)
            exchange.tell(run_scenario(scenario, handed))


if __name__ == "__main__":
    main()
