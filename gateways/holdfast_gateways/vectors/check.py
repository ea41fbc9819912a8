"""The check that `holdfast validate` runs against the vector gateway."""

from __future__ import annotations

import json
import os

from holdfast_gateways.runtime.checks import GatewayTarget, expect_equal, http_call, signed_headers


def check(target: GatewayTarget) -> str:
    """Creates a vector index, stores a vector, finds it and deletes the index."""
    key = target.cluster.keys.create(description="holdfast validate")

    def call(operation: str, **fields: object) -> bytes:
        path, body = f"/{operation}", json.dumps(fields).encode()
        headers = signed_headers(key, "POST", target.address, path, body, "s3vectors")
        return http_call(target, "POST", path, body, headers)[0]

    call("ListVectorBuckets")
    if (volume := target.volume) is None:
        return "authentication works"
    name, data = os.urandom(8).hex(), {"float32": [1.0, 2.0]}
    index = {"vectorBucketName": volume.name, "indexName": name}
    call("CreateIndex", **index, dataType="float32", dimension=2, distanceMetric="cosine")
    expect_equal("the list of indexes", name in target.cluster.vector_indexes(volume.name), True)
    call("PutVectors", **index, vectors=[{"key": name, "data": data}])
    found = call("QueryVectors", **index, topK=1, queryVector=data)
    expect_equal("the nearest vector", name.encode() in found, True)
    call("DeleteIndex", **index)
    return "put and query work"
