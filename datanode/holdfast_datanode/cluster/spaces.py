"""The cluster's spaces as a data node needs them, kept up to date from views and their deltas."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cached_property, lru_cache

import structlog

from holdfast_datanode.native.interface import SpaceTerms
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.cluster.spaces import DURABLE
from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.policies import LIMITS
from holdfast_proto import meta_pb2

_log = structlog.get_logger(__name__)
_parse = lru_cache(maxsize=512)(Redundancy.parse)


@dataclass(frozen=True)
class Spaces:
    """Every mapping is by space number, and is never modified once other threads can see it."""

    redundancies: dict[int, str] = field(default_factory=dict)
    """Of all spaces. The other mappings leave out those whose redundancy this version lacks."""
    terms: dict[int, SpaceTerms] = field(default_factory=dict)
    cut: dict[int, int] = field(default_factory=dict)
    """The number of data shards of each erasure-coded space."""
    durable: dict[int, int] = field(default_factory=dict)
    """The write quorum of each durable space."""
    pooled: set[int] = field(default_factory=set)
    """The spaces that hold the chunks of files and topics."""

    def updated(self, view: meta_pb2.NodeView) -> Spaces:
        """Returns the spaces after a view, which may be a delta from the present ones."""
        if view.base_version and not view.spaces and not view.spaces_deleted:
            return self
        old = self if view.base_version else Spaces()
        new = Spaces(dict(old.redundancies), dict(old.terms), dict(old.cut), dict(old.durable))
        new.pooled.update(old.pooled.difference(view.spaces_deleted))
        for number in view.spaces_deleted:
            for mapping in (new.redundancies, new.terms, new.cut, new.durable):
                mapping.pop(number, None)
        for info in view.spaces:
            new._add(info)
        return new

    @cached_property
    def number_max(self) -> int:
        """The highest number of a space; 0 without spaces."""
        return max(self.redundancies, default=0)

    @cached_property
    def places(self) -> tuple[int, frozenset[int]]:
        """The most owners that a space has, and the owner counts of the erasure-coded ones."""
        known = [_parse(text) for text in {self.redundancies[number] for number in self.terms}]
        has_unknown = len(self.terms) < len(self.redundancies)
        most = LIMITS.owners_max if has_unknown else max((it.owners for it in known), default=1)
        return most, frozenset(each.owners for each in known if each.is_erasure_coded)

    def _add(self, info: meta_pb2.SpaceInfo) -> None:
        number = info.number
        self.redundancies[number] = info.redundancy
        try:
            redundancy = _parse(info.redundancy)
        except InvalidArgument as error:
            # Of a newer version: served as the tickets say, but not taken over from other nodes.
            _log.warning(
                "a space uses a redundancy that this version does not support",
                space=number,
                error=error.message,
            )
            return
        stored_bytes = redundancy.chunk_bytes(info.block_bytes)
        durable = info.storage_class == DURABLE
        self.terms[number] = (
            info.tenant_number, stored_bytes, info.ttl_s, info.priority, redundancy.owners, durable,
        )  # fmt: skip
        if redundancy.is_erasure_coded:
            self.cut[number] = redundancy.data
        if durable:
            self.durable[number] = info.write_quorum or redundancy.owners
        if info.holds_slices:
            self.pooled.add(number)
