"""A leader whose log hangs or fails: it does not go on as if it led, and it ends in order."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from holdfast.local_cluster.layout import free_ports
from holdfast_kvstore.errors import HoldfastError, NotLeader
from holdfast_kvstore.security.secret import load_secret
from holdfast_metanode import daemon
from holdfast_metanode.config import parse_config
from holdfast_metanode.daemon import Metanode
from holdfast_metanode.data_key import open_log
from holdfast_native import RaftEffects, RaftLog
from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.member_processes import wait_until
from tests.support.metanode.metadata_client import MetadataClient

pytestmark = [pytest.mark.process, pytest.mark.slow]
DEADLINE_S = 40


class FaultyLog:
    """A member's log on a disk that may hang or fail."""

    def __init__(self, log: RaftLog) -> None:
        self._log = log
        self.flows = threading.Event()
        self.flows.set()
        self.fails = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._log, name)

    def persist(self, effects: RaftEffects) -> None:
        if effects.must_sync:
            self.flows.wait()
        if self.fails:
            raise OSError("the disk is gone")
        self._log.persist(effects)


class Trio:
    """Three members on one event loop."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        (folder / "secret").write_text("0123456789abcdef" * 2)
        self._folder = folder
        self._addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
        self._logs: dict[Path, FaultyLog] = {}
        self._nodes: dict[str, Metanode] = {}
        self.client = MetadataClient(self._addresses, load_secret(f"file:{folder / 'secret'}"))
        monkeypatch.setattr(daemon, "open_log", self._open_log)

    def _open_log(self, folder: Path, data_key: Any) -> FaultyLog:
        self._logs[folder] = FaultyLog(open_log(folder, data_key))
        return self._logs[folder]

    def _data(self, address: str) -> Path:
        return self._folder / f"data-{self._addresses.index(address) + 1}"

    def log_of(self, address: str) -> FaultyLog:
        return self._logs[self._data(address)]

    def _make(self, number: int, address: str) -> Metanode:
        members = [{"id": at, "address": found} for at, found in enumerate(self._addresses, 1)]
        values = {
            "member": {"id": number, "data": self._data(address), "listen": address},
            "cluster": {"secret": f"file:{self._folder / 'secret'}", "initial_members": members},
            "raft": {"tick_ms": 50},
        }
        return Metanode(parse_config(values, "of the test"))

    def run(self, body: Callable[[], None]) -> None:
        """Runs `body` on a thread of its own while the members run, then stops them."""
        asyncio.run(self._run(body))

    async def _run(self, body: Callable[[], None]) -> None:
        self._loop = asyncio.get_running_loop()
        for number, address in enumerate(self._addresses, 1):
            self._nodes[address] = self._make(number, address)
        try:
            for node in self._nodes.values():
                await node.start()
            await asyncio.to_thread(body)
        finally:
            self.client.close()
            for log in self._logs.values():
                log.flows.set()
            for node in self._nodes.values():
                await asyncio.wait_for(node.stop(), DEADLINE_S)

    def failure_of(self, address: str) -> BaseException | None:
        """Waits for what a member does not survive."""
        failed = asyncio.run_coroutine_threadsafe(self._nodes[address].failed(), self._loop)
        return failed.exception(DEADLINE_S)

    def leader(self, but: str = "") -> str:
        """Waits for a member other than `but` that says that it leads a founded cluster."""

        def find() -> str | None:
            for number, address in enumerate(self._addresses, 1):
                if address != but:
                    status = self.client.call_at(
                        address, "Admin", "Status", meta.StatusRequest(), timeout_s=2
                    )
                    if status.leader_id == number and status.cluster_id:
                        return address
            return None

        found: str = wait_until("a leader", find, DEADLINE_S)
        return found

    def takes_heartbeats(self, address: str) -> bool:
        request = meta.HeartbeatRequest(id=1, witness={}, incarnation=1)
        try:
            self.client.call_at(address, "Membership", "Heartbeat", request)
        except NotLeader:
            return False
        return True


@pytest.fixture
def trio(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Trio:
    return Trio(tmp_path, monkeypatch)


def test_leader_whose_log_hangs_sends_data_nodes_to_its_successor(trio: Trio) -> None:
    def body() -> None:
        stuck = trio.leader()
        trio.log_of(stuck).flows.clear()
        request = meta.CreateTenantRequest(name="needs-a-sync")
        with pytest.raises(HoldfastError):
            trio.client.call_at(stuck, "Admin", "CreateTenant", request, timeout_s=1)
        successor = trio.leader(but=stuck)
        wait_until("the old leader's refusal", lambda: not trio.takes_heartbeats(stuck))
        assert trio.takes_heartbeats(successor)

    trio.run(body)


def test_leader_whose_log_fails_ends_in_order(trio: Trio) -> None:
    def body() -> None:
        broken = trio.leader()
        trio.log_of(broken).fails = True
        assert isinstance(trio.failure_of(broken), OSError)
        assert not trio.takes_heartbeats(broken)

    trio.run(body)
