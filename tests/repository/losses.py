"""Finds the items of the released surface that are gone without a line in the changelog."""

from __future__ import annotations

import re
from collections.abc import Collection

_CONTEXT = {"holdfast", "datanode", "metanode", "engines", "context", "gateway", "v1"}
"""The words that say where an item belongs. A line need not repeat them."""
_NOTATION = re.compile(
    r"=\d+(:\w+)?$"  # The number and the type of a protobuf field, or the value of a constant.
    r"|\(\w+\):\w+$"  # The messages of an RPC.
    r"| (counter|gauge|histogram)$"
    r"|(?<=\()\d+:"  # The position of an argument.
)


def announced(changelog: str, version: str) -> list[set[str]]:
    """Returns the words in backticks in the first cell of each row under a heading "Removed" of
    the releases after `version`. The other cells name what stays, so they do not count."""
    newer, heading, _ = changelog.partition(f"\n## {version}\n")
    assert heading, f"the changelog has no section for {version}"
    sections = [it for it in re.split(r"^#+ ", newer, flags=re.MULTILINE) if it[:7] == "Removed"]
    cells = re.findall(r"^\|(.*?)\|", "".join(sections), re.MULTILINE)
    return [_words(" ".join(re.findall(r"`(.*?)`", cell))) for cell in cells]


def unannounced(lost: Collection[str], rows: list[set[str]]) -> list[str]:
    """Returns the lost items that no row names. A row that names a lost class, function, command
    or metric also covers its members, arguments, flags and labels."""
    named = [it for it in lost if any(_words(_NOTATION.sub("", it)) <= row for row in rows)]
    parts = tuple(item + separator for item in named for separator in ".( {")
    return sorted(it for it in lost if it not in named and not it.startswith(parts))


def _words(text: str) -> set[str]:
    """A metric counts without its daemon's prefix and without `_total`."""
    words = {re.sub(r"^holdfast_\w+?node_|_total$", "", it) for it in re.findall(r"[\w-]+", text)}
    return words - _CONTEXT or words
