"""Reads the records that a topic's table lacks."""

from __future__ import annotations

import time
from typing import NamedTuple

import numpy as np
import pyarrow as pa

from holdfast import Cluster, TopicInfo
from holdfast.errors import HoldfastError
from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.columns import records_of
from holdfast_gateways.tables.topics.commits import WORK_S
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.randomness import RANDOM
from holdfast_kvstore.streams.limits import EXPANDED_BYTES_MAX
from holdfast_native import RecordColumns

_FETCH_BYTES = 4 << 20


class Read(NamedTuple):
    """Some records, in the order of their offsets within each partition."""

    records: pa.Table
    offsets: list[int]
    """The offset of each partition that follows them."""
    problem: HoldfastError | None
    """The error of a partition that was skipped."""

    def offsets_after(self, count: int) -> list[int]:
        """Returns the offsets that follow the first `count` records."""
        left = self.records[count:].group_by(marks.PARTITION).aggregate([(marks.OFFSET, "min")])
        first = {it[marks.PARTITION]: it[f"{marks.OFFSET}_min"] for it in left.to_pylist()}
        return [first.get(partition, it) for partition, it in enumerate(self.offsets)]


def read_records(
    cluster: Cluster, topic: TopicInfo, starts: list[int], bytes_max: int, rows_max: int
) -> Read:
    """Reads from the offsets `starts` until a limit or the end of the topic is reached."""
    offsets = [max(starts[it.partition], it.start_offset) for it in topic.ranges]
    ends = {it.partition: it.end_offset for it in RANDOM.sample(topic.ranges, topic.partitions)}
    ends = {partition: end for partition, end in ends.items() if offsets[partition] < end}
    is_ordered = topic.table_mode == "upsert" and len(ends) > 1
    groups = [{it: end} for it, end in ends.items()] if is_ordered else [dict(ends)]
    parts, problem, count = [], None, len(groups)
    for group in groups:
        limits = bytes_max // count, EXPANDED_BYTES_MAX, rows_max // count
        gathered = RecordColumns(*limits, keeps_bad_batches=True)
        problem = _gather(cluster, topic, group, offsets, gathered, count) or problem
        parts.append(records_of(topic.name, gathered.finish()))
    read = Read(pa.concat_tables(parts), offsets, problem)
    return _in_time_order(read, parts, ends) if is_ordered else read


def _in_time_order(read: Read, parts: list[pa.Table], ends: dict[int, int]) -> Read:
    """Merges the records of partitions by time, and leaves out those that an unread one precedes.

    A key moves when partitions are added, and a truncation is in only one of them. An upserted
    table does not remember deletes, so it must not get one before an earlier record.
    """
    times = [
        np.maximum.accumulate(it[marks.TIMESTAMP].cast(pa.int64()).fill_null(0).to_numpy())
        for it in parts
    ]
    pairs = zip(ends.items(), times, strict=True)
    unfinished = [
        it.max(initial=-1) for (partition, end), it in pairs if read.offsets[partition] < end
    ]
    merged = np.concatenate(times)
    count = int((merged <= min(unfinished, default=np.inf)).sum())
    read = read._replace(records=read.records.take(np.argsort(merged, kind="stable")))
    return Read(read.records[:count], read.offsets_after(count), read.problem)


def _gather(
    cluster: Cluster,
    topic: TopicInfo,
    ends: dict[int, int],
    offsets: list[int],
    gathered: RecordColumns,
    shares: int,
) -> HoldfastError | None:
    """Gathers records and advances `offsets`. Returns the error of a partition that it skipped.

    `ends` has the partitions to read. They get one of `shares` equal parts of a pass's time.
    """
    problem, end_s = None, time.monotonic() + WORK_S / shares
    while time.monotonic() < end_s and (behind := [it for it in ends if offsets[it] < ends[it]]):
        wanted = [(topic.name, it, offsets[it], _FETCH_BYTES // shares) for it in behind]
        for partition, fetched in zip(behind, cluster.streams.fetch(wanted), strict=True):
            if isinstance(fetched, HoldfastError):
                del ends[partition]
                # Deleted records are no error: the next pass starts after them.
                problem = problem if fetched.reason is Reason.OFFSET_OUT_OF_RANGE else fetched
            elif fetched.topic_id != topic.id:
                return None
            elif fetched.data:
                ends[partition] = ends.pop(partition)  # Moves the partition to the end.
                start, end = offsets[partition], fetched.next_offset
                first_left = gathered.add(fetched.data, partition, start, end)
                offsets[partition] = end if first_left is None else first_left
                if first_left is not None:
                    return problem
    return problem
