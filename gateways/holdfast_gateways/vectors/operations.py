"""The operations of Amazon S3 Vectors. A vector bucket is a volume with a directory of indexes."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import islice
from threading import Lock
from typing import Any, TypeVar

from holdfast import Entry, Vector, VectorIndex, VectorIndexInfo, Volume
from holdfast.errors import AlreadyExists, InvalidArgument, NotEmpty, NotFound, PermissionDenied
from holdfast_gateways.runtime.client import Client
from holdfast_gateways.runtime.reachable import if_served
from holdfast_kvstore.checks import check_integer

Json = dict[str, Any]
Result = TypeVar("Result")
_ARN = re.compile(r"arn:aws[-a-z0-9]*:s3vectors:[^:]*:[0-9]{12}:bucket/([^/]+)(?:/index/([^/]+))?")
_NEW_BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_TYPES = {str: "a string", int: "an integer", bool: "a boolean", list: "a list", dict: "an object"}
_UNSUPPORTED = ("tags", "kmsKeyArn")
_MADE_FOR_VECTORS = {"created-by": "CreateVectorBucket"}
"""Marks the directory of a bucket whose volume was created for it. Deleting such a bucket also
deletes the volume."""
_PAGE_NUMBERS_MAX = 1 << 20
_LARGE_BODY_BYTES = 1 << 20
_PARSING_LARGE_BODY = Lock()
"""Lets only one large body be parsed at a time. Parsing can take 25 times a body's size, and
happens before the request is authorized."""


class Fields:
    """A JSON object in a request. Every method raises InvalidArgument for an invalid field."""

    def __init__(self, content: Any) -> None:
        if not isinstance(content, dict):
            raise InvalidArgument(f"the request has {type(content).__name__} in place of an object")
        self._content = content
        for name in _UNSUPPORTED:
            if content.get(name):
                raise InvalidArgument(f"Holdfast does not support {name}")

    def get(self, name: str, kind: type, default: Any = ...) -> Any:
        value = self._content.get(name)
        if value is None and default is not ...:
            return default
        if type(value) is not kind:
            raise InvalidArgument(f"{name} must be {_TYPES[kind]}")
        return value

    def items(self, name: str, most: int) -> list[Any]:
        """Returns a list that is not empty."""
        check_integer(f"the number of {name}", len(items := self.get(name, list)), 1, most)
        return list(items)

    def by_metadata_key(self, name: str, field: str, default: Any = ...) -> dict[str, Any]:
        """Returns one field of each object in an optional list, by its `metadataKey`."""
        entries = list(map(Fields, self.get(name, list, [])))
        found = {it.get("metadataKey", str): it.get(field, str, default) for it in entries}
        if len(found) < len(entries):
            raise InvalidArgument(f"{name} must not contain a metadataKey twice")
        return found

    def text_search(self) -> dict[str, str | None]:
        return self.by_metadata_key("textSearchConfigurations", "language", None)

    def floats(self, name: str) -> list[float]:
        numbers: list[float] = Fields(self.get(name, dict)).get("float32", list)
        if not set(map(type, numbers)) <= {int, float}:
            raise InvalidArgument(f"{name} must contain only numbers, and no NaN or infinity")
        return numbers


class Call(Fields):
    """An authenticated request."""

    def __init__(self, body: bytes, client: Client, region: str) -> None:
        try:
            super().__init__(json.loads(body or b"{}"))
        except (ValueError, RecursionError):
            raise InvalidArgument("the request's body is not valid JSON") from None
        self.client, self.cluster, self._region = client, client.cluster, region

    def arn(self, bucket: str, index: str = "") -> str:
        """Returns the ARN of a bucket or an index. The account id is all zeros, because the
        access key identifies the tenant."""
        path = f"{bucket}/index/{index}" if index else bucket
        return f"arn:aws:s3vectors:{self._region}:000000000000:bucket/{path}"

    def bucket(self) -> str:
        return self._names("vectorBucketArn", "vectorBucketName")[0]

    def index(self) -> list[str]:
        return self._names("indexArn", "vectorBucketName", "indexName")

    def _names(self, arn_field: str, *fields: str) -> list[str]:
        names = [self.get(field, str, "") for field in fields]
        if arn := self.get(arn_field, str, ""):
            found = None if any(names) else _ARN.fullmatch(arn)
            names = list(filter(None, found.groups())) if found else []
        if len(names) != len(fields) or not all(name and "/" not in name for name in names):
            raise InvalidArgument(f"give either a valid {arn_field}, or {' and '.join(fields)}")
        return names

    def on_index(self, action: Callable[[VectorIndex], Result]) -> Result:
        return self.client.vector_indexes.run("/".join(self.index()), action)

    def returned(self) -> Json:
        return {
            "with_data": self.get("returnData", bool, False),
            "with_metadata": self.get("returnMetadata", bool, False),
        }

    def page(self, field: str, names: Iterable[str], describe: Callable[[str], Json]) -> Json:
        """Returns one page of a listing of sorted names. `describe` may return nothing."""
        limit = self.get("maxResults", int, 500)
        check_integer("maxResults", limit, 1, 500)
        prefix, after = self.get("prefix", str, ""), self.get("nextToken", str, "")
        names = (name for name in names if name.startswith(prefix) and name > after)
        found = list(islice(((name, it) for name in names if (it := describe(name))), limit + 1))
        token = {"nextToken": found[limit - 1][0]} if len(found) > limit else {}
        return {field: [summary for _, summary in found[:limit]], **token}


def _directory(volume: Volume) -> Entry:
    try:
        return volume.stat(VectorIndex.DIRECTORY)
    except NotFound:
        raise NotFound(f"there is no vector bucket {volume.name!r}") from None


def _describe_bucket(call: Call, name: str) -> Json:
    volume = call.cluster.volume(name)
    created_ns = _directory(volume).atime_ns
    arn = call.arn(name)
    return {"vectorBucketName": name, "vectorBucketArn": arn, "creationTime": created_ns / 1e9}


def _describe_index(call: Call, bucket: str, name: str, info: VectorIndexInfo) -> Json:
    names = {"vectorBucketName": bucket, "indexName": name, "indexArn": call.arn(bucket, name)}
    return {**names, "creationTime": info.created_at_ms / 1000}


def _describe_vector(vector: Vector, **more: object) -> Json:
    data = None if vector.data is None else {"float32": vector.data.tolist()}
    return _present({"key": vector.key, "data": data, "metadata": vector.metadata, **more})


def _describe_scores(vector: Vector, is_hybrid: bool) -> Json:
    scores = [{"metadataKey": key, "score": it} for key, it in (vector.text_scores or {}).items()]
    fused = vector.score if is_hybrid else None
    fields = {"fused": fused, "bm25Scores": scores or None, "vectorDistance": vector.distance}
    return _present(fields)


def _present(fields: Json) -> Json:
    return {name: value for name, value in fields.items() if value is not None}


def _create_vector_bucket(call: Call) -> Json:
    name = call.get("vectorBucketName", str)
    Fields(call.get("encryptionConfiguration", dict, {}))
    if not _NEW_BUCKET.fullmatch(name):
        raise InvalidArgument(
            "vectorBucketName must have 3 to 63 lower-case letters, digits, dots or hyphens"
        )
    try:
        volume, metadata = call.cluster.volume(name), {}
    except NotFound:
        volume, metadata = call.cluster.volume(name, create=True), _MADE_FOR_VECTORS
    if volume.exists(VectorIndex.DIRECTORY):
        raise AlreadyExists(f"the vector bucket {name!r} exists")
    volume.mkdir(VectorIndex.DIRECTORY, metadata=metadata)
    return {"vectorBucketArn": call.arn(name)}


def _get_vector_bucket(call: Call) -> Json:
    bucket = _describe_bucket(call, call.bucket())
    return {"vectorBucket": bucket | {"defaultIndexMode": "ENHANCED"}}


def _list_vector_buckets(call: Call) -> Json:
    volumes = {volume.name: volume for volume in call.cluster.describe_volumes()}

    def describe(name: str) -> Json:
        with suppress(NotFound, PermissionDenied):
            return (
                if_served(call.cluster, volumes[name], lambda: _describe_bucket(call, name)) or {}
            )
        return {}

    return call.page("vectorBuckets", list(volumes), describe)


def _delete_vector_bucket(call: Call) -> Json:
    volume = call.cluster.volume(call.bucket())
    directory = _directory(volume)
    try:
        volume.delete(VectorIndex.DIRECTORY)
    except NotEmpty:
        raise NotEmpty(f"the vector bucket {volume.name!r} has indexes: delete them") from None
    if directory.metadata == _MADE_FOR_VECTORS:
        with suppress(NotEmpty, PermissionDenied):  # A volume with other files or snapshots stays.
            call.cluster.delete_volume(volume.name)
    return {}


def _create_index(call: Call) -> Json:
    bucket, name = call.bucket(), call.get("indexName", str)
    Fields(call.get("encryptionConfiguration", dict, {}))
    metadata = Fields(call.get("metadataConfiguration", dict, {}))
    if call.get("dataType", str) != "float32":
        raise InvalidArgument("dataType must be float32")
    call.cluster.volume(bucket)  # Raises for a missing bucket, which the next call would create.
    call.cluster.vector_index(
        bucket,
        name,
        create=True,
        exist_ok=False,
        dimension=call.get("dimension", int),
        metric=call.get("distanceMetric", str),
        non_filterable=metadata.get("nonFilterableMetadataKeys", list, []),
        text_search=metadata.text_search(),
    )
    return {"indexArn": call.arn(bucket, name)}


def _get_index(call: Call) -> Json:
    (bucket, name), info = call.index(), call.on_index(VectorIndex.info)
    index = _describe_index(call, bucket, name, info)
    index |= {"dataType": "float32", "dimension": info.dimension, "distanceMetric": info.metric}
    ready = call.on_index(VectorIndex.searchable_keys) if info.text_search else []
    texts = [
        _present({"metadataKey": key, "language": language})
        | {"status": "ACTIVE" if key in ready else "BUILDING"}
        for key, language in info.text_search.items()
    ]
    lists = {"nonFilterableMetadataKeys": info.non_filterable, "textSearchConfigurations": texts}
    if configuration := {field: items for field, items in lists.items() if items}:
        index["metadataConfiguration"] = configuration
    return {"index": index | {"indexMode": "ENHANCED"}}


def _update_metadata_configuration(call: Call) -> Json:
    added, deleted = call.get("add", dict, None), call.get("delete", dict, None)
    if (added is None) == (deleted is None):
        raise InvalidArgument("give either add or delete")
    if added is not None:
        call.on_index(lambda index: index.add_text_search(Fields(added).text_search()))
    else:
        call.on_index(lambda index: index.remove_text_search(list(Fields(deleted).text_search())))
    return {"indexArn": call.arn(*call.index())}


def _list_indexes(call: Call) -> Json:
    indexes = call.cluster.vector_indexes(bucket := call.bucket())
    return call.page("indexes", indexes, lambda it: _describe_index(call, bucket, it, indexes[it]))


def _delete_index(call: Call) -> Json:
    call.cluster.delete_vector_index(*call.index())
    return {}


def _put_vectors(call: Call) -> Json:
    vectors = list(map(Fields, call.items("vectors", 500)))
    keys = [vector.get("key", str) for vector in vectors]
    data = [vector.floats("data") for vector in vectors]
    metadata = [vector.get("metadata", dict, None) for vector in vectors]
    call.on_index(lambda index: index.put(keys, data, metadata))
    return {}


def _get_vectors(call: Call) -> Json:
    keys = call.items("keys", 100)
    found = call.on_index(lambda index: index.get(keys, **call.returned()))
    return {"vectors": list(map(_describe_vector, found))}


def _delete_vectors(call: Call) -> Json:
    keys = call.items("keys", 500)
    call.on_index(lambda index: index.delete(keys))
    return {}


def _list_vectors(call: Call) -> Json:
    limit, returned = call.get("maxResults", int, 500), call.returned()
    check_integer("maxResults", limit, 1, 1000)
    segments, segment = call.get("segmentCount", int, None), call.get("segmentIndex", int, None)
    if (segments is None) != (segment is None):
        raise InvalidArgument("segmentCount and segmentIndex go together: give both")
    if segments is not None:
        returned |= {"segments": segments, "segment": segment}
    if returned["with_data"]:
        limit = min(limit, _PAGE_NUMBERS_MAX // call.on_index(lambda index: index.dimension))
    after = call.get("nextToken", str, "")
    found = call.on_index(lambda index: index.list_page(after, limit, **returned))
    token = {"nextToken": found[-1].key} if len(found) == limit else {}
    return {"vectors": list(map(_describe_vector, found)), **token}


def _query_vectors(call: Call) -> Json:
    if call.get("queryMode", str, "ENHANCED") != "ENHANCED":
        raise InvalidArgument("queryMode must be ENHANCED, as every index is")
    if call.get("nextToken", str, ""):
        raise InvalidArgument("nextToken is not valid: a query returns all results at once")
    texts, top_k = call.by_metadata_key("queryTexts", "text") or None, call.get("topK", int)
    has_vector = call.get("queryVector", dict, None) is not None
    if not (has_vector or texts):
        raise InvalidArgument("give queryVector, queryTexts, or both")
    vector = call.floats("queryVector") if has_vector else None
    with_metadata = call.get("returnMetadata", bool, False)
    condition = call.get("filter", dict, None)
    options = {"text": texts, "filter": condition, "with_metadata": with_metadata}
    found, metric = call.on_index(lambda it: (it.query(vector, top_k, **options), it.metric))
    with_distance = call.get("returnDistance", bool, False)
    with_scores = call.get("returnScores", bool, False) and texts
    vectors = []
    for it in found:
        distance = it.distance if with_distance else None
        scores = _describe_scores(it, has_vector) if with_scores else None
        vectors.append(_describe_vector(it, distance=distance, scores=scores))
    return {"vectors": vectors, "distanceMetric": metric}


OPERATIONS: dict[str, Callable[[Call], Json]] = {
    "CreateVectorBucket": _create_vector_bucket,
    "GetVectorBucket": _get_vector_bucket,
    "ListVectorBuckets": _list_vector_buckets,
    "DeleteVectorBucket": _delete_vector_bucket,
    "CreateIndex": _create_index,
    "GetIndex": _get_index,
    "ListIndexes": _list_indexes,
    "DeleteIndex": _delete_index,
    "UpdateMetadataConfiguration": _update_metadata_configuration,
    "PutVectors": _put_vectors,
    "GetVectors": _get_vectors,
    "DeleteVectors": _delete_vectors,
    "ListVectors": _list_vectors,
    "QueryVectors": _query_vectors,
}


def handle(client: Client, facts: Json, body: bytes) -> tuple[Json, bytes]:
    """Runs a request in a worker. Large bodies are parsed and authorized one at a time."""
    if len(body) <= _LARGE_BODY_BYTES:
        call = Call(body, client, facts["region"])
    else:
        with _PARSING_LARGE_BODY:
            call = Call(body, client, facts["region"])
            client.volumes.run(call.index()[0], lambda _: None)
    return {}, json.dumps(OPERATIONS[facts["operation"]](call)).encode()
