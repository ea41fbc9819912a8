"""What consecutive commands on files share, also across transactions."""

from __future__ import annotations

from holdfast_metanode.state.accounting.ledger import Ledger
from holdfast_metanode.state.hot_records import HotRecords
from holdfast_metanode.state.sessions import Sessions
from holdfast_metanode.state.view import MapCache, StateView
from holdfast_metanode.store.interface import Writer


class Workspace:
    """It only saves work: a new one gives the same results and rows."""

    def __init__(self, writer: Writer, maps: MapCache) -> None:
        self.writer = writer
        self.maps = maps
        self.ledger = Ledger(writer)
        self.hot = HotRecords(StateView(writer, maps))
        self.sessions = Sessions(self.ledger, self.hot)
