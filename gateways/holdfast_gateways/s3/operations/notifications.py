"""Converts a bucket's notification settings to triggers, one for each configuration."""

from __future__ import annotations

import hashlib
import json
import secrets
from dataclasses import dataclass

from holdfast import Cluster, Trigger
from holdfast.errors import NotFound
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.protocol.errors import S3Error, not_implemented
from holdfast_gateways.s3.protocol.xml_reader import Node, malformed
from holdfast_gateways.s3.protocol.xml_writer import document, element, fields
from holdfast_gateways.s3.routing import operation
from holdfast_kvstore.objects.limits import PATH_BYTES_MAX
from holdfast_kvstore.runtime.http import Response
from holdfast_kvstore.triggers import DESCRIPTION_CHARACTERS_MAX, VOLUME_TRIGGERS_MAX

_ROOT = "NotificationConfiguration"
_DESTINATIONS = {"TopicConfiguration": "Topic", "QueueConfiguration": "Queue"}
_KINDS = {
    "s3:ObjectCreated:*": ("put", "write"),
    "s3:ObjectCreated:Put": ("put",),
    "s3:ObjectCreated:Post": ("put",),
    "s3:ObjectCreated:Copy": ("put",),
    "s3:ObjectCreated:CompleteMultipartUpload": ("put",),
    "s3:ObjectRemoved:*": ("delete",),
    "s3:ObjectRemoved:Delete": ("delete",),
    "s3:ObjectRemoved:DeleteMarkerCreated": ("delete",),
    "s3:ObjectTagging:*": ("attributes",),
    "s3:ObjectTagging:Put": ("attributes",),
    "s3:ObjectTagging:Delete": ("attributes",),
}
"""The kinds of change for each S3 event. The change log cannot tell Put, Post and Copy apart."""


@dataclass(frozen=True, slots=True)
class _Rule:
    topic: str
    prefix: str
    suffix: str
    kinds: list[str]
    description: str
    """The trigger's description: JSON with the S3 id, element name, ARN and events."""


@operation(
    "PutBucketNotificationConfiguration",
    "PUT /bucket notification",
    headers=["x-amz-skip-destination-validation"],
)
async def put_bucket_notification(call: Call) -> Response:
    """Replaces the bucket's S3 triggers. Those that remain keep their position in the log."""
    nodes = (await call.xml(_ROOT)).allow(*_DESTINATIONS).children
    rules = dict(_parse(node, call.bucket) for node in nodes)
    if len(rules) < len(nodes) or len(nodes) > VOLUME_TRIGGERS_MAX:
        raise S3Error(
            "InvalidArgument",
            f"there can be {VOLUME_TRIGGERS_MAX} configurations, each with an Id of its own",
        )
    # An empty change checks that the access key has the action `manage`.
    await call.on_volume(lambda volume: volume.objects.configure())
    await call.on_client(lambda client: _replace(client.cluster, call.bucket, rules))
    return Response()


@operation("GetBucketNotificationConfiguration", "GET /bucket notification")
async def get_bucket_notification(call: Call) -> Response:
    """Returns the configurations whose triggers the access key may see."""
    await call.on_volume(lambda volume: volume.info())
    triggers = await call.on_client(lambda client: _triggers_of(client.cluster, call.bucket))
    return document(_ROOT, *map(_xml, triggers))


def _parse(node: Node, bucket: str) -> tuple[str, _Rule]:
    destination = _DESTINATIONS[node.name]
    node.allow("Id", "Event", "Filter", destination)
    name, arn = node.text_of("Id") or secrets.token_hex(8), node.child(destination).text.strip()
    events = [event.text.strip() for event in node.all("Event")]
    if not events:
        raise malformed(f"{node.name} has no Event")
    if unknown := set(events) - set(_KINDS):
        raise not_implemented(f"the event {min(unknown)}")
    filters: dict[str, str] = {}
    key = (found := node.find("Filter")) and found.allow("S3Key").find("S3Key")
    for rule in key.allow("FilterRule").children if key else ():
        which, text = (rule.text_of("Name") or "").lower(), rule.text_of("Value") or ""
        if which not in ("prefix", "suffix") or which in filters:
            raise S3Error("InvalidArgument", "a filter has at most one prefix and one suffix")
        filters[which] = text
    description = json.dumps([name, node.name, arn, events], ensure_ascii=False)
    is_long = any(len(text.encode()) > PATH_BYTES_MAX for text in filters.values())
    if is_long or len(description) > DESCRIPTION_CHARACTERS_MAX:
        raise S3Error("InvalidArgument", "the Id, the ARN or a filter is too long")
    kinds = [kind for event in events for kind in _KINDS[event]]
    prefix, suffix = filters.get("prefix", ""), filters.get("suffix", "")
    return _name(bucket, name), _Rule(arn.rpartition(":")[2], prefix, suffix, kinds, description)


def _name(bucket: str, configuration_id: str) -> str:
    return f"s3.{bucket}.{hashlib.sha256(configuration_id.encode()).hexdigest()[:16]}"


def _replace(cluster: Cluster, bucket: str, rules: dict[str, _Rule]) -> None:
    for rule in rules.values():
        try:
            cluster.topic(rule.topic)
        except NotFound as error:
            raise S3Error("InvalidArgument", f"unable to validate a destination: {error}") from None
    old = _triggers_of(cluster, bucket)
    for name, rule in rules.items():
        cluster.triggers.create(
            name,
            topic=rule.topic,
            volume=bucket,
            prefix=rule.prefix,
            suffix=rule.suffix,
            kinds=rule.kinds,
            description=rule.description,
            replace=True,
        )
    for trigger in old:
        if trigger.name not in rules:
            cluster.triggers.delete(trigger.name)


def _triggers_of(cluster: Cluster, bucket: str) -> list[Trigger]:
    return [it for it in cluster.triggers.list() if it.volume == bucket and _xml(it)]


def _xml(trigger: Trigger) -> str:
    """Returns a trigger's configuration as XML, or "" if it was not created through S3."""
    try:
        name, kind, arn, events = json.loads(trigger.description)
        if trigger.name != _name(trigger.volume, name):
            return ""
        target = fields(Id=name, **{_DESTINATIONS[kind]: arn})
        target += "".join(fields(Event=event) for event in events)
    except (AttributeError, LookupError, RecursionError, TypeError, ValueError):
        return ""
    filters = {"prefix": trigger.prefix, "suffix": trigger.suffix}
    rules = [element("FilterRule", fields(Name=k, Value=v)) for k, v in filters.items() if v]
    return element(kind, target, element("Filter", element("S3Key", *rules)) if rules else "")
