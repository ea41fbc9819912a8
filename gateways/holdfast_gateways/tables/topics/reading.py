"""Reads the records that a topic's table lacks."""

from __future__ import annotations

import time
from typing import NamedTuple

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
        first = dict(zip(*left.to_pydict().values(), strict=True))
        return [first.get(partition, it) for partition, it in enumerate(self.offsets)]


def read_records(
    cluster: Cluster, topic: TopicInfo, starts: list[int], bytes_max: int, rows_max: int
) -> Read:
    """Reads from the offsets `starts` until a limit or the end of the topic is reached."""
    offsets = [max(starts[it.partition], it.start_offset) for it in topic.ranges]
    gathered = RecordColumns(bytes_max, EXPANDED_BYTES_MAX, rows_max, keeps_bad_batches=True)
    problem = _gather(cluster, topic, offsets, gathered)
    return Read(records_of(topic.name, gathered.finish()), offsets, problem)


def _gather(
    cluster: Cluster, topic: TopicInfo, offsets: list[int], gathered: RecordColumns
) -> HoldfastError | None:
    """Gathers records and advances `offsets`. Returns the error of a partition that it skipped."""
    order = RANDOM.sample(topic.ranges, len(topic.ranges))
    ends, problem = {it.partition: it.end_offset for it in order}, None
    end_s = time.monotonic() + WORK_S
    while time.monotonic() < end_s and (behind := [it for it in ends if offsets[it] < ends[it]]):
        wanted = [(topic.name, it, offsets[it], _FETCH_BYTES) for it in behind]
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
