"""A client that uses much of what the release 9e920c5d offers, from several threads.

    python -m tests.upgrade.mixed_load NAME KEY_FILE MEMBER...

It prints each step that was acknowledged, until it is killed. A step changes nothing that an
earlier one has left, so `check` needs to know nothing of the steps that were cut off.
"""

import itertools
import os
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor, as_completed

import holdfast
from tests.support.patience import PATIENT
from tests.upgrade.volume_folders import content

THREADS = 3
_BLOCK_BYTES = 3_001


def data_of(step):
    return content(str(step), (100, 5_000, 40_000)[step % 3])


def run(cluster, name):
    volume = cluster.volume(name, create=True, redundancy="mirror:3", audit="writes")
    versioned = cluster.volume(f"{name}-versions", create=True, redundancy="mirror:2").objects
    versioned.configure(versioning="enabled")
    topic = cluster.topic(name, create=True, partitions=1, redundancy="mirror:2")
    consumer = topic.consumer(group=name)
    durable = {"storage_class": "durable", "redundancy": "mirror:2"}
    space = cluster.space(name, block_bytes=_BLOCK_BYTES, create=True, **durable)
    for step in itertools.count():
        change_files(volume, step)
        for data in (b"first", data_of(step)):
            versioned.put(f"key-{step}", data)
        topic.produce(data_of(step))
        consumer.poll(wait_s=30)
        consumer.commit()
        with space.register(bytearray(content(str(step), _BLOCK_BYTES))) as region:
            assert space.put([b"%d" % step], region.blocks()).all_kept
        if step % 4 == 0:
            clone = volume.snapshot(f"step-{step}").clone(f"{name}-{step}")
            clone.put("kept", data_of(step))
            clone.snapshot("before")
            clone.delete(f"{step}/", recursive=True)
            clone.rollback("before")
            cluster.keys.revoke(cluster.keys.create(volumes=[name], actions=["read"]).id)
        os.write(1, f"{name} {step}\n".encode())


def change_files(volume, step):
    volume.put(f"new-{step}/a", data_of(step), if_absent=True)
    volume.rename(f"new-{step}/a", f"new-{step}/file")
    volume.link(f"new-{step}/file", f"new-{step}/hard")
    volume.symlink("file", f"new-{step}/soft")
    volume.put(f"new-{step}/gone", b"gone")
    volume.truncate(f"new-{step}/gone", 2)
    volume.delete(f"new-{step}/gone")
    volume.rename(f"new-{step}/", f"{step}/")


def check(cluster, name, steps):
    """Reads back all that so many steps of a thread have left."""
    volume, versioned = cluster.volume(name), cluster.volume(f"{name}-versions").objects
    space, block = cluster.space(name), bytearray(_BLOCK_BYTES)
    for step in range(steps):
        trees = [volume]
        if step % 4 == 0:
            trees += [cluster.volume(f"{name}@step-{step}"), cluster.volume(f"{name}-{step}")]
            assert trees[-1].get("kept") == data_of(step)
        for tree in trees:
            paths = [f"{step}/{it}" for it in ("file", "hard", "soft")]
            assert [it.path for it in tree.list(f"{step}/")] == paths
            assert tree.batch.get(paths[:2]) == [data_of(step)] * 2
        with space.register(block) as region:
            assert all(space.get([b"%d" % step], region.blocks()).hit_mask)
        assert block == content(str(step), _BLOCK_BYTES)
    versions = versioned.list_page(versions=True).objects
    for step in range(steps):
        found = []
        for version in (it.version for it in versions if it.key == f"key-{step}"):
            with versioned.open(f"key-{step}", version) as file:
                found.append(file.read())
        assert found == [data_of(step), b"first"]
    records = [record.value for record in cluster.topic(name).read(0)]
    assert records[:steps] == list(map(data_of, range(steps)))
    assert len(records) <= steps + 1


def main(name, key_file, *members):
    key = f"file:{key_file}"
    with (
        holdfast.connect(list(members), tenant="load", key=key, timeouts=PATIENT) as cluster,
        ThreadPoolExecutor(THREADS) as pool,
    ):
        threads = [pool.submit(run, cluster, f"{name}{it}") for it in range(THREADS)]
        traceback.print_exception(next(as_completed(threads)).exception())
        os._exit(1)


if __name__ == "__main__":
    main(*sys.argv[1:])
