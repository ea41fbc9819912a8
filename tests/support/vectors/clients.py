"""boto3 clients of the vector gateway, and a gateway in this process."""

import contextlib
from functools import cache, partial

import boto3
from botocore.config import Config

from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from holdfast_gateways.runtime.key_lookup import token_from_secret
from holdfast_gateways.vectors.daemon import WORKER_MEMORY_BYTES, VectorGateway
from tests.support.s3.clients import WAIT_S

_session = cache(boto3.Session)


def boto(url, key, verify=None):
    """Returns a client that neither retries nor validates, so that the gateway is tested."""
    config = Config(
        retries={"total_max_attempts": 1},
        read_timeout=WAIT_S,
        proxies={},
        parameter_validation=False,
    )
    credentials = {"aws_access_key_id": key.id, "aws_secret_access_key": key.secret}
    return contextlib.closing(
        _session().client(
            "s3vectors", "us-east-1", endpoint_url=url, verify=verify, config=config, **credentials
        )
    )


@contextlib.contextmanager
def own_gateway(cluster, memory_bytes=WORKER_MEMORY_BYTES, **tls):
    token = token_from_secret(f"file:{cluster.secret_path}")
    upstream = Upstream(cluster.address, metadata_s=60, token=token)
    gateway = VectorGateway(GatewayConfig(upstream, Listener("127.0.0.1:0", **tls)), memory_bytes)
    gateway.url = f"{'https' if tls else 'http'}://{gateway.start()}"
    try:
        yield gateway
    finally:
        gateway.stop()


class Index:
    """A boto3 client whose calls are for one index."""

    def __init__(self, client, bucket, name="books"):
        self.client, self.bucket, self.name = client, bucket, name

    def __getattr__(self, name):
        call = getattr(self.client, name)
        return partial(call, vectorBucketName=self.bucket, indexName=self.name)

    def create(self, dimension=2, metric="euclidean", **options):
        self.create_index(dataType="float32", dimension=dimension, distanceMetric=metric, **options)
        return self

    def put(self, key, data=(1, 2), metadata=None):
        vector = {"key": key, "data": {"float32": list(data)}}
        self.put_vectors(vectors=[vector if metadata is None else {**vector, "metadata": metadata}])

    def query(self, data=(0, 0), **options):
        options = {"topK": 100, "queryVector": {"float32": list(data)}, **options}
        return self.query_vectors(**options)["vectors"]

    def keys(self, **options):
        return [vector["key"] for vector in self.query(**options)]
