"""Lists the metrics of running daemons, in the notation of `surface.py`."""

from __future__ import annotations

import urllib.request
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.datanode.process_rig import ProcessRig
from tests.support.metanode.certificates import make_certificate
from tests.support.metanode.member_processes import Members, wait_until
from tests.support.patience import PATIENT


def metrics(folder: Path, expected: Collection[str] = ()) -> Iterator[str]:
    """The metrics and labels that running daemons serve, and the keys of `Cluster.stats()`.

    Some appear only after a background job has run, so it waits for those that are `expected`.
    """
    make_certificate(folder)
    pem, key = folder / "tls.pem", folder / "tls.key"
    files = f'certificate = "{pem}"\nkey = "{key}"\nca_file = "{pem}"'
    with Members(folder, 1, tls=files, metrics=True) as members:
        (member,) = members.members
        wait_until("the member to serve", member.ready.exists)
        wait_until("it to lead", lambda: "holdfast_metanode_is_leader 1.0" in member.figures())
        yield from _awaited(member.figures, "holdfast_metanode", expected)
    more = '[flash]\npath = "flash"\nsize_mib = 64\n[metrics]\nlisten = "127.0.0.1:0"\n'
    with holdfast.local(data_nodes=0) as local, local.connect(timeouts=PATIENT) as cluster:
        rig = ProcessRig(local)
        address = rig.ready(rig.add_node("watched", more))["metrics_address"]
        local.wait_for_nodes(1)
        space = cluster.space("counted", block_bytes=4096, create=True)
        with space.allocate(4096) as region:
            assert space.put([b"key"], region.blocks()).stored == 1
        yield from (f"Cluster.stats() {name}" for name in cluster.stats())

        def scrape():
            with urllib.request.urlopen(f"http://{address}/", timeout=60) as response:
                return response.read().decode()

        yield from _awaited(scrape, "holdfast_datanode", expected)


def _awaited(scrape, prefix, expected):
    wanted = {name for name in expected if name.startswith(prefix)}
    with suppress(holdfast.DeadlineExceeded):
        wait_for("all metrics", lambda: wanted <= set(_samples(scrape())), 30)
    return _samples(scrape())


def _samples(text: str) -> Iterator[str]:
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            yield sample.name
            yield from (f"{sample.name}{{{label}}}" for label in sample.labels)
