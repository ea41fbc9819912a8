"""What the archived data folders of the releases with volumes contain, and how they are written.

    OLD_CHECKOUT/.venv/bin/python -m tests.upgrade.volume_folders COMMIT

Run this only with a build of that commit. The secrets in the archive belong to these throwaway
clusters alone.
"""

import hashlib
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.patience import PATIENT

COMMITS = ("9e920c5d", "b771c80f", "5eaaf4c0")
FORMS = ("plain", "encrypted")
BLOCK_BYTES = 3_001


def archive_of(commit):
    return Path(__file__).resolve().parent.parent / "golden" / f"data_folders_{commit}.tar.xz"


def content(name, size):
    return (hashlib.shake_128(name.encode()).digest(23) * size)[:size]


FILES = {f"d/{size}": content(str(size), size) for size in (0, 10, 5_000, 40_000)}
LATER = {"d/10": b"replaced", "d/5000": FILES["d/5000"], "e/moved": FILES["d/40000"]}
RECORDS = [content(f"record {number}", 3_000) for number in range(5)]


def layout(form):
    """The archives' records and uploads have expired by today's date. They must outlast the grace
    period after the start, as in any cluster that was off for long."""
    sizes = {"data_nodes": 4, "arena_mib": 64, "flash_mib": 128}
    return holdfast.LocalLayout(**sizes, encryption=form == "encrypted", gc_grace_s=3600)


def write(cluster):
    """Returns the token of an access key."""
    volume = cluster.volume("files", create=True, redundancy="ec:2+2", audit="writes")
    cluster.topic("events", create=True, partitions=1)
    cluster.triggers.create("puts", topic="events", volume="files", kinds=["put"])
    volume.batch.put(FILES)
    volume.snapshot("first").clone("copy")
    volume.put("d/10", LATER["d/10"])
    volume.rename("d/40000", "e/moved")
    volume.delete("d/0")
    volume.create_upload("unfinished").put_part(1, FILES["d/5000"])
    objects = cluster.volume("versions", create=True).objects
    objects.configure(versioning="enabled")
    for data in RECORDS[:2]:
        objects.put("key", data)
    topic = cluster.topic("log", create=True, partitions=1)
    topic.produce_many(map(holdfast.Record, RECORDS))
    consumer = topic.consumer(group="readers")
    assert len(consumer.poll(wait_s=30)) == len(RECORDS)
    consumer.commit()
    topic.produce(b"unread")
    index = cluster.vector_index("library", "books", create=True, dimension=2)
    index.put(["east", "north"], [[1, 0], [0, 1]], [{"year": 1965}, {"year": 1815}])
    durable = {"storage_class": "durable", "redundancy": "mirror:2"}
    space = cluster.space("kv", block_bytes=BLOCK_BYTES, create=True, **durable)
    with space.register(bytearray(content("block", BLOCK_BYTES))) as region:
        assert space.put([b"key"], region.blocks()).all_kept
    wait_for("the events", lambda: count_events(cluster) == len(FILES) + 2, 60)
    return cluster.keys.create(volumes=["copy"], actions=["read"]).token


def count_events(cluster):
    return len(list(cluster.topic("events").read(0)))


class ClusterWithoutSockets(holdfast.LocalCluster):
    """The metadata would keep the paths of Unix sockets."""

    def _daemon(self, name, module, config):
        config.write_text(re.sub(r"(?m)^unix_path = .*", "", config.read_text()))
        return super()._daemon(name, module, config)


def write_archive(root, commit):
    for form in FORMS:
        folder = root / form
        with (
            ClusterWithoutSockets(layout(form), folder) as local,
            local.connect(timeouts=PATIENT) as cluster,
        ):
            (folder / "reader.token").write_text(write(cluster))
            if commit != "9e920c5d":  # It had no backups.
                local.admin.backups.create(folder / "backup.hfb")
    pack(root, archive_of(commit))


def pack(root, archive):
    """Leaves out the configurations and logs, which name paths, and the id of this boot."""
    for boot in root.glob("**/BOOT"):
        boot.write_text("another boot")
    for flash in root.glob("**/data-*/flash"):
        subprocess.run(["fallocate", "--dig-holes", flash], check=True, timeout=120)
    options = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]
    options += [f"--exclude={name}" for name in ("config.toml", "cluster.json", "*.log")]
    names = sorted(it.name for it in root.iterdir())
    command = ["tar", "--create", "--use-compress-program=xz -9e", "--file", archive]
    subprocess.run([*command, *options, *names], cwd=root, check=True, timeout=300)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        write_archive(Path(temporary), sys.argv[1])
