"""A local cluster whose daemons serve metrics, and traffic for it."""

import json
import threading
import urllib.request
from collections.abc import Callable
from contextlib import contextmanager
from typing import Any

from prometheus_client.parser import text_string_to_metric_families

from holdfast import LocalCluster
from holdfast.local_cluster.layout import free_ports
from holdfast.local_cluster.waiting import wait_for

TOKEN = "a-token-for-the-metrics"
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def serve_metrics(local: LocalCluster) -> list[str]:
    """Restarts every daemon with a metrics port, and returns the addresses in order."""
    daemons = [*local.members, *local.data_nodes]
    addresses = [f"127.0.0.1:{port}" for port in free_ports(len(daemons))]
    for daemon, address in zip(daemons, addresses, strict=True):
        daemon.config_path.with_name("token").write_text(f"\ufeff{TOKEN}\r\n", encoding="utf-8")
        with daemon.config_path.open("a") as config:
            config.write(f'\n[metrics]\nlisten = {json.dumps(address)}\ntoken = "file:token"\n')
        daemon.restart()
    for address in addresses:
        wait_for(f"metrics at {address}", lambda address=address: _responds(address), 120)
    local.wait_for_nodes(len(local.data_nodes))
    return addresses


def _responds(address):
    try:
        return scrape_text(address)
    except OSError:
        return None


def scrape_text(address: str) -> str:
    headers = {"Authorization": f"Bearer {TOKEN}"}
    request = urllib.request.Request(f"http://{address}/metrics", headers=headers)
    with OPENER.open(request, timeout=60) as response:
        return str(response.read(), "utf-8")


def scrape(address: str) -> Callable[..., Any]:
    """Returns a function that adds up the samples of a name that have the given labels."""
    families = text_string_to_metric_families(scrape_text(address))
    samples = [sample for family in families for sample in family.samples]

    def total(name, **labels):
        found = [
            it.value for it in samples if it.name == name and labels.items() <= it.labels.items()
        ]
        return sum(found) if found else None

    return total


@contextmanager
def repeating(action, pause_s=0.1):
    """Calls `action` again and again in the background, and raises its error at the end."""
    stop, errors = threading.Event(), []

    def run():
        try:
            while not stop.wait(pause_s):
                action()
        except Exception as error:
            errors.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    if errors:
        raise errors[0]
