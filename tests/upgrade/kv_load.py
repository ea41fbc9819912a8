"""Puts and reads blocks until its standard input ends. It runs with the release or this build.

    python -m tests.upgrade.kv_load NAME KEY_FILE ADDRESS...

It prints the key of each round that every space acknowledged, and fails on a wrong read.
"""

from __future__ import annotations

import itertools
import select
import sys
from random import Random

import holdfast
from tests.support.patience import PATIENT
from tests.upgrade import folder_contents as contents
from tests.upgrade.folder_contents import StoredSpace

SPACES = (
    StoredSpace("load", "cache", "mirror:2"),
    StoredSpace("load", "durable", "mirror:3"),
    StoredSpace("load", "durable", "ec:2+1"),
)
_PAUSE_S = 0.1


def open_spaces(cluster: holdfast.Cluster) -> dict[StoredSpace, holdfast.Space]:
    return {
        stored: cluster.space(
            stored.name,
            block_bytes=contents.BLOCK_BYTES,
            redundancy=stored.redundancy,
            storage_class=stored.storage_class,
            create=True,
        )
        for stored in SPACES
    }


def check_read(space: holdfast.Space, stored: StoredSpace, key: str) -> None:
    """A read may fail while a node restarts, but only a cache may miss."""
    found = contents.get(space, [key])[key]
    if isinstance(found, bytes):
        assert found == stored.block(key, 0), f"wrong bytes for {key} in {stored.name}"
    elif stored.storage_class == "durable":
        assert found not in ("MISS", "CORRUPT"), f"{found} for {key} in {stored.name}"


def main(name: str, key_file: str, *addresses: str) -> None:
    random, acknowledged = Random(name), []
    key = f"file:{key_file}"
    with holdfast.connect(list(addresses), tenant="load", key=key, timeouts=PATIENT) as cluster:
        spaces = open_spaces(cluster)
        for number in itertools.count():
            if select.select([sys.stdin], [], [], _PAUSE_S)[0]:
                return
            key, statuses = f"{name}-{number}", set()
            for stored, space in spaces.items():
                statuses |= contents.put(space, stored, {key: 0}, deadline_s=5)
                if acknowledged:
                    check_read(space, stored, random.choice(acknowledged))
            if statuses <= {"STORED", "PRESENT"}:
                acknowledged.append(key)
                print(key, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
