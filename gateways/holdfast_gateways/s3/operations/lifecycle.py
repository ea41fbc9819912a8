"""Converts a bucket's lifecycle rules, which the metadata leader carries out."""

from __future__ import annotations

import secrets
from dataclasses import replace

from holdfast import LifecycleRule
from holdfast_gateways.runtime.dates import iso_date, parse_date
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.objects import rule_forms, tags
from holdfast_gateways.s3.objects.rule_forms import Form, Shape
from holdfast_gateways.s3.protocol.errors import S3Error, invalid_argument
from holdfast_gateways.s3.protocol.xml_reader import Node, malformed
from holdfast_gateways.s3.protocol.xml_writer import document, element, fields
from holdfast_gateways.s3.routing import operation
from holdfast_kvstore.runtime.http import Response

_ROOT = "LifecycleConfiguration"
_MINIMUM_SIZE = "x-amz-transition-default-minimum-object-size"
"""This header has no effect here, but is stored because Terraform waits to read it back."""
_MINIMUM_SIZES = ("all_storage_classes_128K", "varies_by_storage_class")
_VARIES = "s3.lifecycle-minimum-size-varies"
"""A bucket property that is set if that header's value is `varies_by_storage_class`."""
_DAY_MS = 86_400_000
_ID_CHARACTERS_MAX = 255
_ACTIONS = ("Expiration", "NoncurrentVersionExpiration", "AbortIncompleteMultipartUpload")
_PREDICATES = ("Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan")


@operation("PutBucketLifecycleConfiguration", "PUT /bucket lifecycle", headers=[_MINIMUM_SIZE])
async def put_bucket_lifecycle(call: Call) -> Response:
    """Replaces the bucket's lifecycle rules."""
    nodes = (await call.xml(_ROOT)).allow("Rule").children
    rules = list(map(_parse_rule, nodes))
    if not rules:
        raise malformed("it has no rule")
    if len({rule.id for rule in rules}) < len(rules):
        raise S3Error("InvalidArgument", "each rule needs an ID of its own")
    if (size := call.headers.get(_MINIMUM_SIZE, _MINIMUM_SIZES[0])) not in _MINIMUM_SIZES:
        raise invalid_argument(_MINIMUM_SIZE, size, f"must be {' or '.join(_MINIMUM_SIZES)}")
    form = rule_forms.to_properties(nodes)
    form[_VARIES] = None if size == _MINIMUM_SIZES[0] else "true"
    await call.on_volume(lambda volume: volume.objects.configure(lifecycle=rules, properties=form))
    return Response(200, {_MINIMUM_SIZE: size})


@operation("GetBucketLifecycleConfiguration", "GET /bucket lifecycle")
async def get_bucket_lifecycle(call: Call) -> Response:
    """Returns the bucket's lifecycle rules."""
    settings = await call.on_volume(lambda volume: volume.objects.settings())
    if not settings.lifecycle:
        raise S3Error("NoSuchLifecycleConfiguration", "the bucket has no lifecycle rules")
    forms = rule_forms.from_properties(settings.properties, len(settings.lifecycle))
    headers = {_MINIMUM_SIZE: _MINIMUM_SIZES[_VARIES in settings.properties]}
    return document(_ROOT, *map(_rule_xml, settings.lifecycle, forms), headers=headers)


@operation("DeleteBucketLifecycle", "DELETE /bucket lifecycle")
async def delete_bucket_lifecycle(call: Call) -> Response:
    """Removes the bucket's lifecycle rules."""
    form = rule_forms.to_properties([]) | {_VARIES: None}
    await call.on_volume(lambda volume: volume.objects.configure(lifecycle=[], properties=form))
    return Response(204)


def _parse_rule(node: Node) -> LifecycleRule:
    node.allow("ID", "Status", "Prefix", "Filter", *_ACTIONS)
    name, status = node.text_of("ID") or secrets.token_hex(16), node.text_of("Status")
    if len(name) > _ID_CHARACTERS_MAX:
        raise S3Error("InvalidArgument", f"a rule's ID exceeds {_ID_CHARACTERS_MAX} characters")
    if status not in ("Enabled", "Disabled"):
        raise malformed("a rule's Status must be Enabled or Disabled")
    rule = replace(_parse_filter(node), id=name, disabled=status == "Disabled")
    expiration, noncurrent, abort = map(node.find, _ACTIONS)
    if expiration is None and noncurrent is None and abort is None:
        raise S3Error("InvalidRequest", f"a rule needs one of {', '.join(_ACTIONS)}")
    if expiration is not None:
        rule = _with_expiration(rule, expiration)
    if noncurrent is not None:
        noncurrent.allow("NoncurrentDays", "NewerNoncurrentVersions")
        kept = _number(noncurrent, "NewerNoncurrentVersions", 0) or 0
        after_ms = _days_ms(noncurrent, "NoncurrentDays")
        rule = replace(rule, noncurrent_after_ms=after_ms, noncurrent_kept=kept)
    if abort is not None:
        after_ms = _days_ms(abort.allow("DaysAfterInitiation"), "DaysAfterInitiation")
        rule = replace(rule, abort_uploads_after_ms=after_ms)
    if not _selects_by_prefix(rule) and (abort is not None or rule.expire_delete_markers):
        raise S3Error("InvalidRequest", "uploads and delete markers are selected only by prefix")
    return rule


def _parse_filter(rule: Node) -> LifecycleRule:
    if (node := rule.find("Filter")) is None:
        return LifecycleRule(prefix=rule.text_of("Prefix") or "")
    if len(node.allow("And", *_PREDICATES).children) > 1 or rule.find("Prefix") is not None:
        raise malformed("a rule has one Prefix or Filter, and a Filter joins conditions with And")
    node = (node.find("And") or node).allow(*_PREDICATES)
    return LifecycleRule(
        prefix=node.text_of("Prefix") or "",
        tags=tags.from_xml(node.all("Tag"), tags.OBJECT_TAGS_MAX),
        larger_than=_number(node, "ObjectSizeGreaterThan", 0),
        smaller_than=_number(node, "ObjectSizeLessThan", 1),
    )


def _with_expiration(rule: LifecycleRule, node: Node) -> LifecycleRule:
    node.allow("Days", "Date", "ExpiredObjectDeleteMarker")
    markers, date = node.is_true("ExpiredObjectDeleteMarker"), node.text_of("Date")
    has_days = node.find("Days") is not None
    if not node.children or markers + has_days + (date is not None) > 1:
        raise malformed("Expiration needs one of Days, Date and ExpiredObjectDeleteMarker")
    if date is None:
        after_ms = _days_ms(node, "Days") if has_days else 0
        return replace(rule, expire_after_ms=after_ms, expire_delete_markers=markers)
    at_ms = 1000 * (parse_date(date) or 0)
    if at_ms <= 0 or at_ms % _DAY_MS:
        raise S3Error("InvalidArgument", "Date must be midnight UTC of a day after 1 January 1970")
    return replace(rule, expire_at_ms=at_ms)


def _number(node: Node, name: str, minimum: int) -> int | None:
    if (value := node.integer_of(name)) is not None and value < minimum:
        raise invalid_argument(name, value, f"must be at least {minimum}")
    return value


def _days_ms(node: Node, name: str) -> int:
    if (days := _number(node, name, 1)) is None:
        raise malformed(f"{node.name} has no {name}")
    return days * _DAY_MS


def _selects_by_prefix(rule: LifecycleRule) -> bool:
    return not rule.tags and rule.larger_than is None and rule.smaller_than is None


def _rule_xml(rule: LifecycleRule, form: Form) -> str:
    selection = fields(Prefix=rule.prefix)
    if not (Shape.WITHOUT_FILTER in form.shape and _selects_by_prefix(rule)):
        given = {
            "Prefix": rule.prefix or ("" if Shape.WITH_PREFIX in form.shape else None),
            "ObjectSizeGreaterThan": rule.larger_than,
            "ObjectSizeLessThan": rule.smaller_than,
        }
        selection = fields(**given) + tags.to_xml(form.ordered(rule.tags))
        predicates = len(rule.tags) + sum(value is not None for value in given.values())
        is_joined = predicates > 1 or Shape.WITH_AND in form.shape
        selection = element("Filter", element("And", selection) if is_joined else selection)
    actions = (
        fields(
            Days=_days(rule.expire_after_ms),
            Date=iso_date(rule.expire_at_ms // 1000) if rule.expire_at_ms else None,
            ExpiredObjectDeleteMarker=rule.expire_delete_markers
            or (False if Shape.WITH_MARKERS in form.shape else None),
        ),
        fields(
            NoncurrentDays=_days(rule.noncurrent_after_ms),
            NewerNoncurrentVersions=rule.noncurrent_kept or None,
        ),
        fields(DaysAfterInitiation=_days(rule.abort_uploads_after_ms)),
    )
    return element(
        "Rule",
        fields(ID=rule.id, Status="Disabled" if rule.disabled else "Enabled"),
        selection,
        *(element(name, action) for name, action in zip(_ACTIONS, actions, strict=True) if action),
    )


def _days(duration_ms: int) -> int | None:
    """Rounds a duration up to whole days, because the Python API can set any duration."""
    return -(-duration_ms // _DAY_MS) or None
