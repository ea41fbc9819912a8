"""The tags of objects and buckets, in XML and in headers."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from holdfast_gateways.s3.protocol.errors import S3Error
from holdfast_gateways.s3.protocol.request import query_pairs
from holdfast_gateways.s3.protocol.xml_reader import Node
from holdfast_gateways.s3.protocol.xml_writer import element, fields

OBJECT_TAGS_MAX = 10
BUCKET_TAGS_MAX = 50
BUCKET_PROPERTY = "s3.tags"
_KEY_CHARACTERS_MAX = 128
_VALUE_CHARACTERS_MAX = 256


def from_header(text: str) -> dict[str, str]:
    """Returns the tags of `x-amz-tagging`. Raises InvalidTag."""
    return _checked(query_pairs(text), OBJECT_TAGS_MAX)


def from_xml(tags: Iterable[Node], count_max: int) -> dict[str, str]:
    """Returns the tags of `Tag` elements. Raises InvalidTag."""
    nodes = [tag.allow("Key", "Value") for tag in tags]
    return _checked([(it.child("Key").text, it.child("Value").text) for it in nodes], count_max)


def from_set(tag_set: Node, count_max: int) -> dict[str, str]:
    """Returns the tags of an element that holds only `Tag` elements. Raises InvalidTag."""
    return from_xml(tag_set.allow("Tag").children, count_max)


def to_set(tags: Mapping[str, str]) -> str:
    """Returns a `TagSet` element."""
    return element("TagSet", to_xml(sorted(tags.items())))


def to_xml(tags: Iterable[tuple[str, str]]) -> str:
    """Returns a `Tag` element for each tag."""
    return "".join(element("Tag", fields(Key=key, Value=value)) for key, value in tags)


def _checked(pairs: list[tuple[str, str]], count_max: int) -> dict[str, str]:
    tags = dict(pairs)
    if len(tags) < len(pairs) or len(tags) > count_max:
        raise S3Error("InvalidTag", f"there may be {count_max} tags, with different keys")
    for key, value in pairs:
        if not 0 < len(key) <= _KEY_CHARACTERS_MAX or len(value) > _VALUE_CHARACTERS_MAX:
            raise S3Error(
                "InvalidTag",
                f"a tag's key has 1 to {_KEY_CHARACTERS_MAX} characters, and its value at most "
                f"{_VALUE_CHARACTERS_MAX}",
                TagKey=key,
            )
    return tags
