"""A client that writes files, snapshots and records with what the release 9e920c5d offers.

    python -m tests.upgrade.volume_load [--check STEPS] NAME KEY_FILE MEMBER...

It prints each step that was acknowledged, until its standard input ends. With `--check`, it reads
back all that so many steps have left.
"""

import hashlib
import itertools
import random
import select
import sys

import holdfast

SNAPSHOT_EVERY, SNAPSHOTS_MAX = 5, 60
IMAGE_BYTES, WRITE_BYTES, WRITES_PER_STEP = 4 << 20, 1_500, 16
PAUSE_S = 0.1


def content(step):
    return hashlib.shake_128(b"%d" % step).digest((100, 5_000, 70_000)[step % 3])


def writes(step):
    """Scattered ranges of one file, which gets thousands of extents."""
    draw = random.Random(step)
    return [
        (draw.randrange(IMAGE_BYTES - WRITE_BYTES), draw.randbytes(WRITE_BYTES))
        for _ in range(WRITES_PER_STEP)
    ]


def has_snapshot(step):
    return step % SNAPSHOT_EVERY == 0 and step < SNAPSHOT_EVERY * SNAPSHOTS_MAX


def run(cluster, name):
    volume = cluster.volume(name, create=True, redundancy="mirror:2")
    topic = cluster.topic(name, create=True, partitions=1, redundancy="mirror:2")
    volume.put("image", b"")
    volume.truncate("image", IMAGE_BYTES)
    image = holdfast.FileRef("image", volume.posix.stat(holdfast.FileRef("image")).inode)
    for step in itertools.count():
        volume.put(f"files/{step}", content(step), if_absent=True)
        volume.put("latest", b"%d" % step)
        volume.posix.update(image, writes=[holdfast.FileWrite(*it) for it in writes(step)]).close()
        topic.produce(content(step))
        if has_snapshot(step):
            volume.snapshot(f"step-{step}")
        assert volume.get("latest") == b"%d" % step
        print(step, flush=True)
        if select.select([sys.stdin], [], [], PAUSE_S)[0]:
            return


def check(cluster, name, steps):
    image = bytearray(IMAGE_BYTES)

    def check_tree(volume, step):
        assert {it.path for it in volume.list("files/")} == {f"files/{n}" for n in range(step + 1)}
        assert volume.get(f"files/{step // 2}") == content(step // 2)
        assert volume.get("latest") == b"%d" % step
        assert volume.get("image") == image

    for step in range(steps):
        for offset, data in writes(step):
            image[offset : offset + len(data)] = data
        if has_snapshot(step):
            check_tree(cluster.volume(f"{name}@step-{step}"), step)
    volume, contents = cluster.volume(name), list(map(content, range(steps)))
    check_tree(volume, steps - 1)
    assert [volume.get(f"files/{step}") for step in range(steps)] == contents
    assert [record.value for record in cluster.topic(name).read(0)] == contents


def main(arguments):
    steps = int(arguments[1]) if arguments[0] == "--check" else 0
    name, key_file, *members = arguments[2:] if steps else arguments
    timeouts = holdfast.Timeouts(metadata_s=60, put_s=60, get_s=60)
    key = f"file:{key_file}"
    with holdfast.connect(members, tenant="load", key=key, timeouts=timeouts) as cluster:
        check(cluster, name, steps) if steps else run(cluster, name)


if __name__ == "__main__":
    main(sys.argv[1:])
