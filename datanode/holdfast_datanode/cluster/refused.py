"""Which tickets a data node refuses before they expire."""

from __future__ import annotations

from holdfast_proto import meta_pb2
from holdfast_proto.accounts_pb2 import TENANT_STATE_ACTIVE


class Refused:
    """The revoked ticket holders and the refused tenants, as the views tell them."""

    def __init__(self) -> None:
        self._holders: set[int] = set()
        self._inactive: set[int] = set()
        self._seen: set[int] = set()
        """Every tenant of any view. A restore may have lost some whose tickets are still valid."""

    def apply(self, view: meta_pb2.NodeView) -> tuple[list[int], list[int]]:
        """Returns the holders and the tenants to refuse from this view on."""
        if not view.is_recovering:  # Otherwise the metadata may have forgotten revocations.
            self._holders = (
                self._holders - set(view.revoked_no_more) if view.base_version else set()
            )
        self._holders.update(view.revoked)
        listed = {it.number for it in view.tenants}
        kept = self._inactive.difference(view.tenants_deleted, listed) if view.base_version else ()
        self._inactive = {it.number for it in view.tenants if it.state != TENANT_STATE_ACTIVE}
        self._inactive.update(kept)
        self._seen.difference_update(view.tenants_deleted)
        self._seen |= listed
        return sorted(self._holders), sorted(self._seen if view.are_keys_off else self._inactive)
