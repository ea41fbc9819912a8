"""Requests that produce and fetch records."""

from datetime import timedelta

from kio.schema.fetch.v11.request import FetchPartition, FetchRequest, FetchTopic
from kio.schema.metadata.v8.request import MetadataRequest
from kio.schema.produce.v7.request import PartitionProduceData, ProduceRequest, TopicProduceData

import holdfast

ALL_TOPICS = MetadataRequest(
    topics=None,
    include_cluster_authorized_operations=False,
    include_topic_authorized_operations=False,
)


def batch(value=b"x", **producer):
    return bytes(holdfast.encode_batch([holdfast.Record(value)], **producer))


def produce_request(topic, data, partition=0, acks=-1):
    partitions = (PartitionProduceData(index=partition, records=data),)
    topics = (TopicProduceData(name=topic, partition_data=partitions),)
    return ProduceRequest(acks=acks, timeout=timedelta(seconds=30), topic_data=topics)


def produce(wire, *arguments):
    return wire.call(produce_request(*arguments)).responses[0].partition_responses[0]


def fetch_request(topic, offset=0):
    partitions = (FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1 << 20),)
    return FetchRequest(
        max_wait=timedelta(0),
        min_bytes=1,
        topics=(FetchTopic(topic=topic, partitions=partitions),),
        forgotten_topics_data=(),
    )
