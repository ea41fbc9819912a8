"""What the archived data folder with a topic's table of 0.4.0 contains, and how it is written.

    OLD_CHECKOUT/.venv/bin/python -m tests.upgrade.topic_table_folder

Run this only with a build of 5eaaf4c0. The secrets in the archive belong to this throwaway cluster.
"""

import json
import tempfile
from pathlib import Path

import holdfast
from holdfast_gateways.tables.topics.writer import write_table
from tests.support.patience import PATIENT
from tests.upgrade.volume_folders import ClusterWithoutSockets, pack

ARCHIVE = Path(__file__).resolve().parent.parent / "golden" / "topic_table_5eaaf4c0.tar.xz"
SIZES = {"data_nodes": 1, "arena_mib": 64, "flash_mib": 128, "gc_grace_s": 3600}
PASSES = [
    [{"price": 10, "messages": [{"content": "Hello"}]}],
    [
        {"price": 4.5, "messages": [{"content": "Tea?"}]},
        {"price": 1, "messages": [{"content": [{"text": "Look"}]}]},
        {"price": 2, "user": {"id": 7}},
    ],
]
"""That release left out all fields of the second and the third record."""


def write_archive(root):
    layout = holdfast.LocalLayout(**SIZES)
    with (
        ClusterWithoutSockets(layout, root / "cluster") as local,
        local.connect(timeouts=PATIENT) as cluster,
    ):
        cluster.volume("lake", create=True)
        settings = {"table": "lake.db.events", "table_interval_ms": 100, "retention_ms": -1}
        topic = cluster.topic("events", create=True, **settings)
        claim = topic.name, topic.describe().table_progress.access_key, 0
        for values in PASSES:
            topic.produce_many(holdfast.Record(json.dumps(it)) for it in values)
            assert write_table(2 << 30, cluster, claim)["rows"] == len(values)
    pack(root, ARCHIVE)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        write_archive(Path(temporary))
