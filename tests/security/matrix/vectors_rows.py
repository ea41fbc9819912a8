"""The operations of the vector gateway, which run in the tenant's worker process."""

import json

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from holdfast_gateways.vectors.operations import OPERATIONS
from tests.security.matrix.caller import Failed
from tests.security.matrix.framework import Protocol, Row

_INDEX = ".vectors/inside/"
_READ = f"read {_INDEX}; list {_INDEX}"
_WRITE = f"{_READ}; write {_INDEX}"
_VECTOR = {"float32": [1, 0]}
_ROWS = {}


def send(cell, name, **fields):
    body = json.dumps({"vectorBucketName": "lake", "indexName": "inside", **fields}).encode()
    request = AWSRequest("POST", f"http://{cell.caller.addresses['vectors']}/{name}", data=body)
    SigV4Auth(Credentials(cell.key.id, cell.key.secret), "s3vectors", "us-east-1").add_auth(request)
    reply = cell.caller.http("vectors", "POST", f"/{name}", body, dict(request.headers))
    if reply.status != 200:
        raise Failed(
            {403: "forbidden", 500: "internal"}.get(reply.status, reply.status), reply.body
        )
    return reply.body


def _row(name, needs, record, changes="", shows="", given=None, **fields):
    _ROWS[name] = Row(lambda cell: send(cell, name, **fields), needs, record, changes, shows, given)


def _without_index(cell):
    cell.tenant.lake.mkdir(".vectors", exist_ok=True)
    cell.tenant.lake.delete(_INDEX, recursive=True)
    cell.tenant.lake.mkdir(".vectors", exist_ok=True)


def _without_bucket(cell):
    cell.tenant.lake.delete(".vectors", recursive=True)


_SEEN = f"List {_INDEX}_versions/"
_row(
    "CreateVectorBucket",
    "read|list .vectors/; create .vectors/",
    "Mkdir .vectors/",
    ".vectors/",
    given=_without_bucket,
)
_row("GetVectorBucket", "read|list .vectors/", "Stat .vectors/")
_row("ListVectorBuckets", "", "*")
_row(
    "DeleteVectorBucket",
    "read|list .vectors/; delete-current .vectors/",
    "Delete .vectors/",
    ".vectors/",
    given=_without_index,
)
_row(
    "CreateIndex",
    f"read {_INDEX}; create {_INDEX}",
    f"Put {_INDEX}*",
    _INDEX,
    given=_without_index,
    dataType="float32",
    dimension=2,
    distanceMetric="cosine",
)
_row("GetIndex", _READ, _SEEN)
_row("ListIndexes", "list .vectors/; read .vectors/", "List .vectors/")
_row("DeleteIndex", f"delete-current {_INDEX}", f"Delete {_INDEX}", _INDEX)
_row(
    "UpdateMetadataConfiguration",
    _WRITE,
    f"Put {_INDEX}*",
    _INDEX,
    add={"textSearchConfigurations": [{"metadataKey": "text"}]},
)
_row("PutVectors", _WRITE, f"Put {_INDEX}*", _INDEX, vectors=[{"key": "new", "data": _VECTOR}])
_row(
    "DeleteVectors", f"{_WRITE}; delete {_INDEX}", f"Put {_INDEX}*", _INDEX, keys=["marked-vector"]
)
_row("GetVectors", _READ, _SEEN, shows="marked-vector", keys=["marked-vector"])
_row("ListVectors", _READ, _SEEN, shows="marked-vector")
_row("QueryVectors", _READ, _SEEN, shows="marked-vector", queryVector=_VECTOR, topK=1)

VECTORS = Protocol("vectors", list(OPERATIONS), _ROWS, takes_api_keys=False, pool="vectors")
