"""Finds the segments that a fetch asks for, in bounded work."""

from __future__ import annotations

from bisect import bisect_left

from holdfast_kvstore.errors import HoldfastError, to_wire
from holdfast_kvstore.objects.access import Action
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.streams import topics
from holdfast_metanode.state.streams.log import out_of_range
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb

_SEGMENTS_MAX = 4096
_SEGMENTS_PER_ITEM_MAX = 1024
_INLINE_BYTES_MAX = 4 << 20
"""The most inline bytes in one reply, so that Raft's messages on the event loop do not wait."""


class FetchPass:
    """One pass over the items of a request."""

    def __init__(self, reader: Reader, caller: Caller, request: pb.FetchRequest) -> None:
        self._reader = reader
        self._caller = caller
        self._is_watch = request.is_watch
        self._bytes_left = max(1, request.max_bytes)
        self._inline_left = _INLINE_BYTES_MAX
        self._segments_left = _SEGMENTS_MAX
        self.topics: dict[str, pb.TopicRecord] = {}
        self.is_empty = True
        """Whether no item has records or an error."""
        self.reply = pb.FetchReply()
        for item in request.items:
            result = self.reply.items.add()
            try:
                self._run(item, result)
            except HoldfastError as error:
                code, message, details = to_wire(error)
                result.error.CopyFrom(
                    ns.OperationError(code=code, message=message, details=details)
                )
                self.is_empty = False

    def _run(self, item: pb.FetchRequest.Item, result: pb.FetchReply.Item) -> None:
        if item.topic not in self.topics:
            opened = topics.open_topic(self._reader, self._caller, item.topic, Action.READ)
            self.topics[item.topic] = opened
        topic = self.topics[item.topic]
        result.topic_id = topic.id
        partition = topics.partition_of(self._reader, topic, item.partition)
        result.start_offset, result.end_offset = partition.start_offset, partition.end_offset
        if item.HasField("timestamp"):
            self._search(topic, item, result)
        elif not partition.start_offset <= item.offset <= partition.end_offset:
            raise out_of_range(topic, item.partition, partition, item.offset)
        elif self._is_watch:
            self.is_empty &= item.offset == partition.end_offset
        elif item.offset < partition.end_offset:
            self._read(topic, item, result)
        if result.segments:
            result.spaces.extend(topic.spaces)
            self.is_empty = False

    def _read(
        self, topic: pb.TopicRecord, item: pb.FetchRequest.Item, result: pb.FetchReply.Item
    ) -> None:
        wanted = item.max_bytes
        for segment in topics.segments(self._reader, topic.id, item.partition, item.offset):
            # In the first segment, count only the bytes from `item.offset` on.
            unread = segment.end_offset - max(item.offset, segment.start_offset)
            nbytes = segment.bytes * unread // (segment.end_offset - segment.start_offset)
            is_full = len(result.segments) == _SEGMENTS_PER_ITEM_MAX or nbytes > wanted
            if (result.segments and is_full) or not self._has_room():
                return
            self._take(segment, result)
            wanted -= nbytes

    def _search(
        self, topic: pb.TopicRecord, item: pb.FetchRequest.Item, result: pb.FetchReply.Item
    ) -> None:
        def newest_up_to(offset: int) -> int:
            self._segments_left -= 1
            segment = next(topics.segments(self._reader, topic.id, item.partition, offset))
            return segment.timestamp_max_so_far

        offset = result.searched_offset = max(item.offset, result.start_offset)
        if offset >= result.end_offset or not self._has_room():
            return
        offset += bisect_left(range(offset, result.end_offset), item.timestamp, key=newest_up_to)
        result.searched_offset = offset
        # The search may have hit a segment too early, if the record that matched was deleted since.
        for segment in topics.segments(self._reader, topic.id, item.partition, offset):
            if not self._has_room():
                return
            self._segments_left -= 1
            result.searched_offset = segment.end_offset
            if segment.timestamp_max >= item.timestamp:
                self._take(segment, result)
                return

    def _has_room(self) -> bool:
        return self._bytes_left > 0 and self._inline_left > 0 and self._segments_left > 0

    def _take(self, segment: pb.Segment, result: pb.FetchReply.Item) -> None:
        result.segments.append(segment)
        self._bytes_left -= segment.bytes  # The client reads the whole segment.
        self._inline_left -= 0 if segment.extent else segment.bytes
        self._segments_left -= 1
