"""Remembers in which of several equivalent XML forms each lifecycle rule was sent.

S3 returns rules exactly as they were sent, and Terraform polls until it reads them back unchanged.
The forms are stored as a property of the bucket. They must not contain the rules' text, because an
access key is allowed to see only the rules for its own prefixes.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from enum import IntFlag
from typing import NamedTuple

from holdfast_gateways.s3.protocol.xml_reader import Node

_FORMS = "s3.lifecycle-forms"
_WITHOUT_FILTERS = "s3.lifecycle-without-filters"
"""The bucket property that earlier releases set if no lifecycle rule had a `Filter`."""
_FORM = re.compile(r"[0-9a-f][0-9]*")


class Shape(IntFlag):
    """Flags for the optional XML elements of a rule that do not affect its meaning."""

    WITHOUT_FILTER = 1
    WITH_PREFIX = 2
    WITH_AND = 4
    WITH_MARKERS = 8


class Form(NamedTuple):
    """A rule's XML form, stored as one hexadecimal digit for `shape`, then `tag_order`."""

    shape: Shape
    tag_order: str = ""
    """One digit for each tag in the order sent: the tag's index among the sorted keys."""

    def ordered(self, tags: Mapping[str, str]) -> list[tuple[str, str]]:
        pairs, order = sorted(tags.items()), list(map(int, self.tag_order))
        return [pairs[it] for it in order] if sorted(order) == [*range(len(pairs))] else pairs


def to_properties(rules: Iterable[Node]) -> dict[str, str | None]:
    """Returns the bucket properties that store these rules' forms. None removes a property."""
    forms = map(_form_of, rules)
    text = ",".join(f"{it.shape:x}{it.tag_order}" for it in forms)
    return {_FORMS: text or None, _WITHOUT_FILTERS: None}


def from_properties(properties: Mapping[str, str], count: int) -> list[Form]:
    """Returns the forms of `count` rules, or defaults if the stored forms no longer match."""
    texts = properties.get(_FORMS, "").split(",")
    if len(texts) == count and all(map(_FORM.fullmatch, texts)):
        return [Form(Shape(int(text[0], 16)), text[1:]) for text in texts]
    return [Form(Shape.WITHOUT_FILTER if _WITHOUT_FILTERS in properties else Shape(0))] * count


def _form_of(rule: Node) -> Form:
    shape, expiration = Shape(0), rule.find("Expiration")
    if expiration is not None and expiration.find("ExpiredObjectDeleteMarker") is not None:
        shape |= Shape.WITH_MARKERS
    if (selection := rule.find("Filter")) is None:
        return Form(shape | Shape.WITHOUT_FILTER)
    if (joined := selection.find("And")) is not None:
        shape, selection = shape | Shape.WITH_AND, joined
    if selection.find("Prefix") is not None:
        shape |= Shape.WITH_PREFIX
    keys = [tag.child("Key").text for tag in selection.all("Tag")]
    return Form(shape, "".join(str(sorted(keys).index(key)) for key in keys))
