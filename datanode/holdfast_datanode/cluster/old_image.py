"""Keeps a node that starts from an old image of its flash from bringing deleted blocks back."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection

import numpy as np
import structlog

from holdfast_datanode.cluster.durable_survey import durable_survey
from holdfast_datanode.cluster.view import View
from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_kvstore.errors import Unavailable
from holdfast_native import Node
from holdfast_proto import meta_pb2

_log = structlog.get_logger(__name__)

_DEADLINE_MS = 5_000
_RETRY_S = 2.0


class OldImage:
    """Drops deleted blocks from an old flash image, before the node sends heartbeats or serves.

    Chunks of files and topics are not checked. Nothing refers to a deleted chunk, so it is never
    read, and the scan for unused chunks removes it later.
    """

    def __init__(
        self,
        node: Node,
        view: View,
        fetch_ticket: Callable[[], meta_pb2.Ticket],
        joined: meta_pb2.JoinReply,
    ) -> None:
        self._node, self._view, self._fetch_ticket, self._joined = node, view, fetch_ticket, joined
        self._is_settled = False
        self._retry_at_s = 0.0
        self._why = "the cluster map has not been received yet"
        view.withhold_ticket_keys()

    def _possible_loss(self, map_: ClusterMap, spaces: Collection[int]) -> str:
        """Says why other nodes may lack blocks of `spaces` that nobody deleted, or returns ""."""
        joined, terms, quorums = self._joined, self._view.spaces, self._view.durable
        has_failed = any(not node.takes_durable for node in map_.nodes)
        if joined.others_were_replaced or (joined.flash_was_replaced and has_failed):
            return "other nodes may have lost their flash"
        if joined.others_had_corruption:
            return "other nodes may have lost blocks to corruption"
        # The only owner of a `single` block is never overruled.
        is_alone = any(quorums[it] == 1 and terms[it][4] > 1 for it in spaces)
        return "it may have taken writes alone" if joined.flash_was_replaced and is_alone else ""

    def settle(self) -> None:
        """Drops the blocks that the cluster has deleted. Raises Unavailable if it needs a retry."""
        if self._is_settled:
            return
        if (map_ := self._view.map) is None or time.monotonic() < self._retry_at_s:
            raise Unavailable(self._why)
        spaces, joined = self._view.durable_kv_spaces, self._joined
        held = self._node.stats().get("spaces", {}).keys() & spaces.keys()
        if held and (loss := self._possible_loss(map_, held)):
            raise Unavailable(
                f"the flash is an old image, and {loss}. So it may have "
                "the last copies of lost blocks, and also deleted ones: set flash.accept_old_image "
                "to keep them all, or see docs/operations/backup.md"
            )
        groups = np.ones(map_.group_count, np.bool_)
        survey = durable_survey(self._node, self._view, map_, groups, 0, _DEADLINE_MS, only=spaces)
        dropped, unconfirmed, undecided = survey.purge_old_image(self._fetch_ticket().bytes)
        if dropped:
            _log.info("dropped blocks that were deleted after the image was taken", blocks=dropped)
        mark = max(joined.flash_mark, self._node.flash_mark() or 0) + 1
        if undecided or not self._node.raise_flash_mark(mark, _DEADLINE_MS):
            self._retry_at_s = time.monotonic() + _RETRY_S
            self._why = (
                f"the flash is an old image, and {undecided} of its blocks need the confirmation "
                "of data nodes that do not respond: start them, or set flash.accept_old_image"
            )
            raise Unavailable(self._why)
        if unconfirmed:
            _log.warning("keeping blocks that no other node can confirm", blocks=unconfirmed)
        self._is_settled = True
        self._view.accept_tickets()
